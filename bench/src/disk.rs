//! Gives each coordinator a small disk that can be filled without harming the host. Each disk is an
//! ext4 image file mounted through a loop device. This needs root and loop devices, and without
//! them the run reports the fault as skipped.

use crate::{Result, with_context};
use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// The size of a disk in bytes. The image is sparse and large enough for the log, archive and
/// snapshots of a long run.
const DISK_BYTES: u64 = 8 << 30;
/// The sizes of the ballast files that fill a disk, from largest to smallest.
const PIECES: [&str; 5] = ["256MiB", "16MiB", "1MiB", "64KiB", "4KiB"];
/// The maximum number of ballast files of each size, which is more than can fit.
const PIECES_MAX: usize = 64;

/// A mounted disk image, which is unmounted on drop.
#[derive(Debug)]
pub struct Disk {
    directory: PathBuf,
}

impl Disk {
    /// Creates a disk image next to the given directory and mounts it there.
    ///
    /// # Errors
    /// Fails if the system does not permit loop mounts.
    pub fn mount(directory: &Path) -> Result<Self> {
        fs::create_dir_all(directory).map_err(with_context("create a directory"))?;
        let image = directory.with_extension("img");
        let file = fs::File::create(&image).map_err(with_context("make a disk's image"))?;
        file.set_len(DISK_BYTES).map_err(with_context("make a disk's image"))?;
        call("mkfs.ext4", &["-q".as_ref(), "-m".as_ref(), "0".as_ref(), image.as_ref()])?;
        call("mount", &["-o".as_ref(), "loop".as_ref(), image.as_ref(), directory.as_ref()])?;
        Ok(Self { directory: directory.to_owned() })
    }

    /// Fills the disk until no block is free.
    ///
    /// # Errors
    /// Fails if the ballast directory cannot be created.
    pub fn fill(&self) -> Result<()> {
        let ballast = self.ballast();
        fs::create_dir_all(&ballast).map_err(with_context("fill a disk"))?;
        for size in PIECES {
            for number in 0..PIECES_MAX {
                let piece = ballast.join(format!("{size}-{number}"));
                if call("fallocate", &["--length".as_ref(), size.as_ref(), piece.as_ref()]).is_err()
                {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Frees the space by deleting the ballast files.
    ///
    /// # Errors
    /// Fails if the files cannot be deleted.
    pub fn free(&self) -> Result<()> {
        fs::remove_dir_all(self.ballast()).map_err(with_context("free space on a disk"))
    }

    fn ballast(&self) -> PathBuf {
        self.directory.join("ballast")
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // A lazy unmount succeeds even if a process that uses the disk is still exiting.
        let _ = call("umount", &["--lazy".as_ref(), self.directory.as_ref()]);
    }
}

fn call(program: &str, arguments: &[&std::ffi::OsStr]) -> Result<()> {
    let output = Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .map_err(with_context(program))?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("{program}: {}", String::from_utf8_lossy(&output.stderr).trim()))
}
