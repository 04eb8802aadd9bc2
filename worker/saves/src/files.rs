//! Opens files and directories that an untrusted program owns, without following symlinks.

use rustix::{fs::OFlags, io::Errno};
use std::{
    ffi::OsStr,
    fs::{File, Metadata, OpenOptions},
    io::{self, ErrorKind},
    os::{
        fd::AsRawFd as _,
        unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    },
    path::Path,
};

/// The UID and GID of the user `nobody`, as whom a worker that is root runs programs.
pub const NOBODY: u32 = 65_534;
/// The maximum depth of subdirectories in a directory that is saved.
pub const DEPTH_MAX: usize = 64;

/// Opens a directory within a task's directory without following symlinks.
pub fn open(task: &Path, dir: &str) -> io::Result<File> {
    dir.split('/').try_fold(open_nofollow(task)?, |parent, name| {
        open_in(Path::new(&format!("/proc/self/fd/{}", parent.as_raw_fd())), OsStr::new(name))
    })
}

/// Opens a directory, unless the path ends in a symlink.
pub fn open_nofollow(dir: &Path) -> io::Result<File> {
    let flags = OFlags::NOFOLLOW | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let flags = i32::try_from(flags.bits()).unwrap_or(0);
    let opened = OpenOptions::new().read(true).custom_flags(flags).open(dir);
    // Treat a symlink or a regular file as a missing directory.
    opened.map_err(|error| match Errno::from_io_error(&error) {
        Some(Errno::LOOP | Errno::NOTDIR) => ErrorKind::NotFound.into(),
        _ => error,
    })
}

pub fn open_in(parent: &Path, name: &OsStr) -> io::Result<File> {
    open_nofollow(&parent.join(name))
}

/// Opens a regular file that a program left. Symlinks, which could point to other users' files, and
/// FIFOs, which could block, are refused.
pub fn open_regular(path: &Path) -> io::Result<File> {
    let flags = i32::try_from((OFlags::NOFOLLOW | OFlags::NONBLOCK).bits()).unwrap_or(0);
    let file = OpenOptions::new().read(true).custom_flags(flags).open(path)?;
    if file.metadata()?.is_file() { Ok(file) } else { Err(io::Error::other("not a regular file")) }
}

/// Opens a file that a task or its launcher created. If programs run as `nobody`, the file must
/// belong to that user, so that a program cannot make the worker read another user's file.
pub fn open_task_file(path: &Path, as_nobody: bool) -> io::Result<(File, Metadata)> {
    let file = open_regular(path)?;
    let found = file.metadata()?;
    if as_nobody && found.uid() != NOBODY {
        return Err(io::Error::other("the file was not created by the program"));
    }
    Ok((file, found))
}
