//! Directories that are removed when they are dropped, and the ownership of the files in them.

use matrixai_container::remove;
use std::{
    fs, io,
    os::unix::fs::{chown, lchown},
    path::{Path, PathBuf},
};
use tokio::runtime::Handle;

/// The UID and GID that own a program's files, or `None` if the worker's own user does.
pub(super) type Owner = Option<(u32, u32)>;

pub(super) fn set_owner(path: &Path, owner: Owner) -> io::Result<()> {
    owner.map_or(Ok(()), |(uid, gid)| chown(path, Some(uid), Some(gid)))
}

/// Works like [`set_owner`], but changes a symlink itself instead of its target.
pub(super) fn set_link_owner(path: &Path, owner: Owner) -> io::Result<()> {
    owner.map_or(Ok(()), |(uid, gid)| lchown(path, Some(uid), Some(gid)))
}

/// Creates the missing components of a directory path, under a root that no program can reach yet.
pub(super) fn create_dirs(root: &Path, dirs: &Path, owner: Owner) -> io::Result<()> {
    let mut at = root.to_owned();
    for name in dirs {
        at.push(name);
        if !at.is_dir() {
            fs::create_dir(&at)?;
            set_owner(&at, owner)?;
        }
    }
    Ok(())
}

/// A task's directory, which is removed recursively when this is dropped.
#[derive(Debug)]
pub(super) struct OwnedDir(pub(super) PathBuf);

impl Drop for OwnedDir {
    fn drop(&mut self) {
        // Try the cheap non-recursive removal first, because most task directories are empty and
        // some have been renamed.
        if fs::remove_dir(&self.0).err().is_none_or(|error| error.kind() == io::ErrorKind::NotFound)
        {
            return;
        }
        let dir = std::mem::take(&mut self.0);
        let empty = move || {
            if let Err(error) = remove(&dir) {
                tracing::warn!(%error, folder = %dir.display(), "failed to remove a task's \
                    directory");
            }
        };
        // Removing a program's files may take long, so do it off the async thread.
        match Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn_blocking(empty)),
            Err(_) => empty(),
        }
    }
}
