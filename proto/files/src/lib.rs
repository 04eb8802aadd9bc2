//! Atomic file replacement. The new contents are written to a temporary file, which is then renamed,
//! so a reader sees either the old file or the complete new one.
//!
//! A symbolic link at the destination is replaced and never followed. A failure leaves no temporary
//! file, and only the end of the process can leave one behind.
//!
//! A `mode` holds the Unix permission bits with which the temporary file is created, less the umask.
//! [`matrixai_platform::fs`] says what it means on Windows.

#[cfg(test)]
mod tests;

use matrixai_platform::fs::{open, rename, sync_directory};
use std::{
    fs::{self, File},
    hash::{BuildHasher as _, RandomState},
    io::{self, ErrorKind, Write},
    path::{Path, PathBuf},
    process,
};

/// The mode of a file whose readers are limited only by the umask.
pub const ORDINARY: u32 = 0o666;
/// The mode of a file that only its owner can read and write.
pub const PRIVATE: u32 = 0o600;
/// The ending of the temporary names that this crate chooses.
pub const TEMPORARY_SUFFIX: &str = ".part";
const TEMPORARY_PREFIX: &str = ".matrixai-";

/// The failures that a write survives once it has returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Survives {
    /// The end of the process, which costs no waiting for the disk. After a power loss, the file may
    /// be old, empty or incomplete.
    Kill,
    /// A power loss too, because the file and its directory are synced.
    PowerLoss,
}

/// A file that is being written, and that replaces its destination when it is committed. Dropping it
/// removes the temporary file and leaves the destination unchanged.
#[derive(Debug)]
pub struct Replacement {
    // The file is declared first, so that it is closed before it is removed.
    file: File,
    temporary: TemporaryName,
    destination: PathBuf,
}

/// A path that is removed when this value is dropped, unless it has been renamed.
#[derive(Debug)]
struct TemporaryName {
    path: PathBuf,
    is_renamed: bool,
}

/// Replaces or creates the file at `path`, whose directory must exist. Concurrent writers do not
/// disturb each other, and the last one wins.
///
/// # Errors
/// Fails like [`Replacement::new`] and [`Replacement::commit`], or if the bytes cannot be written.
pub fn replace(path: &Path, bytes: &[u8], mode: u32, survives: Survives) -> io::Result<()> {
    Replacement::new(path, mode)?.commit_bytes(bytes, survives).map(drop)
}

/// Replaces `path` with the entry that `create` makes at the temporary path that it receives, such as
/// a symbolic link. Nothing is synced.
///
/// # Errors
/// Fails if `create` or the rename fails.
pub fn replace_entry(path: &Path, create: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    let temporary = TemporaryName::new(unique_path(path, TEMPORARY_PREFIX));
    create(&temporary.path)?;
    temporary.rename(path)
}

/// Syncs the directory that contains `path`, so that a new or renamed entry survives a power loss.
///
/// # Errors
/// Fails if the sync fails. It is not an error that a directory cannot be synced at all, which is so
/// on Windows, on some network file systems, and without the permission to read the directory.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    use ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    match sync_directory(parent.unwrap_or(Path::new("."))) {
        Err(error) if matches!(error.kind(), PermissionDenied | InvalidInput | Unsupported) => {
            Ok(())
        }
        synced => synced,
    }
}

impl Replacement {
    /// Begins to replace `destination` through a hidden file beside it. The temporary name is unique,
    /// so concurrent writers do not disturb each other.
    ///
    /// # Errors
    /// Fails if the temporary file cannot be created.
    pub fn new(destination: &Path, mode: u32) -> io::Result<Self> {
        Self::with_prefix(destination, TEMPORARY_PREFIX, mode)
    }

    /// Works like [`Self::new`], with a temporary name that begins with `prefix` and ends with
    /// [`TEMPORARY_SUFFIX`].
    ///
    /// # Errors
    /// Fails if the temporary file cannot be created.
    pub fn with_prefix(destination: &Path, prefix: &str, mode: u32) -> io::Result<Self> {
        Self::create(destination, unique_path(destination, prefix), mode)
    }

    /// Begins to replace `destination` through the path `temporary`, which must be on the same file
    /// system and have one writer at a time. With a fixed name, each write removes the file that a
    /// crash has left behind.
    ///
    /// # Errors
    /// Fails if that file cannot be removed, or if the new one cannot be created.
    pub fn through(destination: &Path, temporary: PathBuf, mode: u32) -> io::Result<Self> {
        // A leftover must not be reused, because it may have other permissions or be a link.
        match fs::remove_file(&temporary) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Self::create(destination, temporary, mode),
        }
    }

    /// Returns the temporary file, for example to set its owner or its exact permissions.
    #[must_use]
    pub const fn file(&self) -> &File {
        &self.file
    }

    /// Returns the path of the temporary file, for example to verify it before it is committed.
    #[must_use]
    pub fn temporary_path(&self) -> &Path {
        &self.temporary.path
    }

    /// Renames the temporary file to its destination, and returns it open for further writes.
    ///
    /// # Errors
    /// Fails if a sync or the rename fails. The destination is then unchanged, unless only the final
    /// sync of the directory has failed.
    pub fn commit(self, survives: Survives) -> io::Result<File> {
        // Without this sync, the new name could reach the disk before the contents.
        if survives == Survives::PowerLoss {
            self.file.sync_all()?;
        }
        self.temporary.rename(&self.destination)?;
        if survives == Survives::PowerLoss {
            sync_parent(&self.destination)?;
        }
        Ok(self.file)
    }

    /// Writes `bytes` and commits the file.
    ///
    /// # Errors
    /// Fails like [`Self::commit`], or if the bytes cannot be written.
    pub fn commit_bytes(mut self, bytes: &[u8], survives: Survives) -> io::Result<File> {
        self.file.write_all(bytes)?;
        self.commit(survives)
    }

    fn create(destination: &Path, temporary: PathBuf, mode: u32) -> io::Result<Self> {
        // The mode is set at creation, because a later change would not affect a reader that has
        // opened the file in between.
        let file = open(File::options().write(true).create_new(true), &temporary, mode)?;
        let temporary = TemporaryName::new(temporary);
        Ok(Self { file, temporary, destination: destination.to_owned() })
    }
}

impl Write for Replacement {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl TemporaryName {
    const fn new(path: PathBuf) -> Self {
        Self { path, is_renamed: false }
    }

    fn rename(mut self, destination: &Path) -> io::Result<()> {
        rename(&self.path, destination)?;
        self.is_renamed = true;
        Ok(())
    }
}

impl Drop for TemporaryName {
    fn drop(&mut self) {
        if !self.is_renamed {
            // The caller reports the failure that has ended the write, which matters more.
            fs::remove_file(&self.path).ok();
        }
    }
}

/// Returns a random path beside `destination`. A process id would not be unique, because containers
/// and hosts may share a directory. The name omits the destination's, which may have the maximum
/// length already.
fn unique_path(destination: &Path, prefix: &str) -> PathBuf {
    let random = RandomState::new().hash_one(process::id());
    destination.with_file_name(format!("{prefix}{random:016x}{TEMPORARY_SUFFIX}"))
}
