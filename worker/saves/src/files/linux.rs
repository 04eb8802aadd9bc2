//! Access through the descriptors of directories, with the metadata of stat(2).

use super::NOBODY;
use rustix::{fs::OFlags, io::Errno};
use std::{
    ffi::OsStr,
    fs::{File, Metadata, OpenOptions},
    io::{self, ErrorKind},
    os::{
        fd::AsRawFd as _,
        unix::{
            ffi::OsStrExt as _,
            fs::{FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _},
        },
    },
    path::{Path, PathBuf},
};

const NS_PER_S: i64 = 1_000_000_000;

/// An open directory.
pub type Directory = File;

/// Opens a directory, unless the path ends in a symlink.
pub fn open_nofollow(dir: &Path) -> io::Result<Directory> {
    let flags = OFlags::NOFOLLOW | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let flags = i32::try_from(flags.bits()).unwrap_or(0);
    let opened = OpenOptions::new().read(true).custom_flags(flags).open(dir);
    // Treat a symlink or a regular file as a missing directory.
    opened.map_err(|error| match Errno::from_io_error(&error) {
        Some(Errno::LOOP | Errno::NOTDIR) => ErrorKind::NotFound.into(),
        _ => error,
    })
}

/// Opens a regular file that a program left. Symlinks, which could point to other users' files, and
/// FIFOs, which could block, are refused.
pub fn open_regular(path: &Path) -> io::Result<File> {
    let flags = i32::try_from((OFlags::NOFOLLOW | OFlags::NONBLOCK).bits()).unwrap_or(0);
    let file = OpenOptions::new().read(true).custom_flags(flags).open(path)?;
    if file.metadata()?.is_file() { Ok(file) } else { Err(io::Error::other("not a regular file")) }
}

/// Returns a path that leads to an open directory even if it has been renamed.
pub(crate) fn path_of(dir: &Directory) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", dir.as_raw_fd()))
}

pub(super) fn local_path(path: &[u8]) -> Option<&Path> {
    Some(Path::new(OsStr::from_bytes(path)))
}

pub(crate) fn is_nobodys(file: &Metadata) -> bool {
    file.uid() == NOBODY
}

/// Returns the reason why an entry that is no file, directory or link is left out of a save.
pub(crate) fn special_kind(entry: &Metadata) -> Option<&'static str> {
    if entry.file_type().is_socket() {
        Some("it is a socket")
    } else if entry.file_type().is_fifo() {
        Some("it is a named pipe")
    } else {
        // The device 0 is not the user's: it is the whiteout of a deleted file in an overlay.
        (entry.rdev() != 0).then_some("it is a device")
    }
}

/// Returns the values of which one changes when a file does.
pub(crate) fn fingerprint(file: &Metadata) -> impl Iterator<Item = u64> {
    let times = [file.mtime(), file.mtime_nsec(), file.ctime(), file.ctime_nsec()];
    [file.ino(), file.len(), file.mode().into()].into_iter().chain(times.map(i64::cast_unsigned))
}

/// Returns the time of a file's last change, in seconds since 1970.
pub(crate) fn changed_s(file: &Metadata) -> i64 {
    file.ctime()
}

pub(crate) fn modified_ns(file: &Metadata) -> i64 {
    file.mtime().saturating_mul(NS_PER_S).saturating_add(file.mtime_nsec())
}
