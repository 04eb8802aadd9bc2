//! Opens files and directories that an untrusted program owns, without following symlinks.
//!
//! Only Linux runs such programs. There, each directory is opened relative to its parent, so a program
//! cannot redirect the worker by replacing one. Other systems read only their own user's directories
//! and the results of programs that have ended, so they use paths.

#[cfg_attr(target_os = "linux", path = "files/linux.rs")]
#[cfg_attr(not(target_os = "linux"), path = "files/portable.rs")]
mod system;

pub use system::{Directory, open_nofollow, open_regular};
pub(crate) use system::{changed_s, fingerprint, is_nobodys, modified_ns, path_of, special_kind};

use std::{
    ffi::OsStr,
    fs::{File, Metadata},
    io,
    path::Path,
};

/// The UID and GID of the user `nobody`, as whom a worker that is root runs programs.
pub const NOBODY: u32 = 65_534;
/// The maximum depth of subdirectories in a directory that is saved.
pub const DEPTH_MAX: usize = 64;

/// Opens a directory within a task's directory without following symlinks.
pub fn open(task: &Path, dir: &str) -> io::Result<Directory> {
    dir.split('/')
        .try_fold(open_nofollow(task)?, |parent, name| open_in(&path_of(&parent), OsStr::new(name)))
}

pub fn open_in(parent: &Path, name: &OsStr) -> io::Result<Directory> {
    open_nofollow(&parent.join(name))
}

/// Opens a file that a task or its launcher created. If programs run as `nobody`, the file must
/// belong to that user, so that a program cannot make the worker read another user's file.
pub fn open_task_file(path: &Path, as_nobody: bool) -> io::Result<(File, Metadata)> {
    let file = open_regular(path)?;
    let found = file.metadata()?;
    if as_nobody && !is_nobodys(&found) {
        return Err(io::Error::other("the file was not created by the program"));
    }
    Ok((file, found))
}

/// Converts a path of a manifest.
pub(crate) fn local_path(path: &[u8]) -> io::Result<&Path> {
    system::local_path(path).ok_or_else(|| io::Error::other("the name is not valid Unicode"))
}
