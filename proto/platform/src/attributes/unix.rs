//! Attributes on Linux and macOS.

use rustix::fs::{Access, access};
use std::{fs::File, io, path::Path};

pub(super) fn check_readable(path: &Path, is_directory: bool) -> io::Result<()> {
    let needed = if is_directory { Access::READ_OK | Access::EXEC_OK } else { Access::READ_OK };
    Ok(access(path, needed)?)
}

pub(super) fn open_for_times(path: &Path) -> io::Result<File> {
    File::open(path)
}
