//! Places the uploaded files that lie inside a workspace's kept directory.
//!
//! A container normally gets its job's files as the lower layer of an overlay, and a save sees only
//! the upper layer. The files inside the kept directory are therefore taken out of the lower layer,
//! and copied into the upper one before the task starts.

use crate::run::array::programs::{
    dirs::{Owner, set_link_owner},
    pack::Unpacked,
};
use std::{
    fs,
    io::{self, ErrorKind},
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

/// Moves the kept directory out of a job's unpacked files, and returns its new path, or `None` if
/// the job has no such files. They are still removed with the other files.
pub(in crate::run::array::programs) fn set_aside(
    files: &Unpacked,
    kept: &str,
) -> io::Result<Option<PathBuf>> {
    let (source, target) = (files.root.join(kept), files.root.with_file_name("kept"));
    if !fs::symlink_metadata(&source).is_ok_and(|found| found.is_dir()) {
        return Ok(None);
    }
    fs::rename(source, &target)?;
    Ok(Some(target))
}

/// Copies the entries of `source` that `target` lacks, because a restored file is newer than an
/// uploaded one. No symlink is followed, and no program may have access to either directory.
pub(in crate::run::array::programs::checkpoint) fn copy_missing(
    source: &Path,
    target: &Path,
    owner: Owner,
) -> io::Result<()> {
    for entry in fs::read_dir(source)? {
        let entry = entry?;
        let (from, to, kind) = (entry.path(), target.join(entry.file_name()), entry.file_type()?);
        match fs::symlink_metadata(&to) {
            Ok(found) if found.is_dir() => {}
            Ok(_) => continue,
            Err(error) if error.kind() == ErrorKind::NotFound => {
                if kind.is_dir() {
                    fs::create_dir(&to)?;
                } else if kind.is_symlink() {
                    symlink(fs::read_link(&from)?, &to)?;
                } else {
                    fs::copy(&from, &to)?;
                }
                set_link_owner(&to, owner)?;
            }
            Err(error) => return Err(error),
        }
        if kind.is_dir() {
            copy_missing(&from, &to, owner)?;
        }
    }
    Ok(())
}
