//! Attributes on Windows.

use std::{fs::File, io, os::windows::fs::OpenOptionsExt as _, path::Path};
use windows_sys::Win32::Storage::FileSystem::{FILE_FLAG_BACKUP_SEMANTICS, FILE_WRITE_ATTRIBUTES};

/// Only an attempt tells, because another program may have opened the file exclusively.
pub(super) fn check_readable(path: &Path, is_directory: bool) -> io::Result<()> {
    if is_directory { path.read_dir().map(drop) } else { File::open(path).map(drop) }
}

pub(super) fn open_for_times(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.access_mode(FILE_WRITE_ATTRIBUTES).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(path)
}
