//! Access through paths, with the metadata that every system has.

use std::{
    fs::{self, File, Metadata},
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

const NS_PER_S: i64 = 1_000_000_000;

/// The path of a directory that is not a symlink.
pub type Directory = PathBuf;

/// Opens a directory, unless the path ends in a symlink.
pub fn open_nofollow(dir: &Path) -> io::Result<Directory> {
    // Treat a symlink or a regular file as a missing directory.
    if !fs::symlink_metadata(dir)?.is_dir() {
        return Err(ErrorKind::NotFound.into());
    }
    fs::read_dir(dir).map(|_| dir.to_owned())
}

/// Opens a regular file. Symlinks and all other entries are refused.
pub fn open_regular(path: &Path) -> io::Result<File> {
    if !fs::symlink_metadata(path)?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    matrixai_platform::fs::no_follow(File::options().read(true)).open(path)
}

pub(crate) fn path_of(dir: &Directory) -> PathBuf {
    dir.clone()
}

pub(super) fn local_path(path: &[u8]) -> Option<&Path> {
    str::from_utf8(path).ok().map(Path::new)
}

/// Only Linux runs programs as `nobody`.
pub(crate) const fn is_nobodys(_: &Metadata) -> bool {
    false
}

/// Returns the reason why an entry that is no file, directory or link is left out of a save.
pub(crate) const fn special_kind(_: &Metadata) -> Option<&'static str> {
    Some("it is a socket, a named pipe or a device")
}

/// Returns the values of which one changes when a file is written.
pub(crate) fn fingerprint(file: &Metadata) -> impl Iterator<Item = u64> {
    [file.len(), modified_ns(file).cast_unsigned()].into_iter()
}

/// Returns the time of a file's last write, in seconds since 1970.
pub(crate) fn changed_s(file: &Metadata) -> i64 {
    modified_ns(file).div_euclid(NS_PER_S)
}

pub(crate) fn modified_ns(file: &Metadata) -> i64 {
    let ns = |time: Duration| i64::try_from(time.as_nanos()).unwrap_or(i64::MAX);
    let since_1970 = file.modified().unwrap_or(UNIX_EPOCH).duration_since(UNIX_EPOCH);
    since_1970.map_or_else(|before| -ns(before.duration()), ns)
}
