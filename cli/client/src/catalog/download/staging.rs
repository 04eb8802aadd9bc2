//! The directory that holds a listing's files until its download is complete.

use matrixai_platform::locks::DirectoryLock;
use std::{
    fs, io,
    path::{Path, PathBuf},
};

const PREFIX: &str = ".matrixai-listing-";

/// A hidden directory that is removed when it is dropped. If its process is killed instead, the
/// next download into the same parent directory removes it.
pub(super) struct StagingDir {
    pub(super) path: PathBuf,
    /// The lock that tells other processes that the download is still running.
    _lock: Option<DirectoryLock>,
}

impl StagingDir {
    /// Creates a directory next to `destination`, whose name ends with the unique text `id`.
    pub(super) fn beside(destination: &Path, id: &str) -> io::Result<Self> {
        let path = std::path::absolute(destination)?.with_file_name(format!("{PREFIX}{id}"));
        for entry in path.parent().into_iter().flat_map(fs::read_dir).flatten().flatten() {
            if entry.file_name().to_string_lossy().starts_with(PREFIX) {
                remove_if_abandoned(&entry.path()).ok();
            }
        }
        fs::create_dir_all(&path)?;
        // On a file system without locks, no other process can take the lock either.
        let lock = DirectoryLock::try_acquire(&path).ok().flatten();
        Ok(Self { path, _lock: lock })
    }
}

impl Drop for StagingDir {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.path).ok();
    }
}

fn remove_if_abandoned(path: &Path) -> io::Result<()> {
    // An empty directory may be so new that its owner has not locked it yet.
    if fs::read_dir(path)?.next().is_some() && DirectoryLock::try_acquire(path)?.is_some() {
        fs::remove_dir_all(path)?;
    }
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn only_the_files_of_a_killed_download_are_removed() {
        let home = tempfile::tempdir().unwrap();
        let running = StagingDir::beside(&home.path().join("a"), "1").unwrap();
        let (killed, other) = (home.path().join(format!("{PREFIX}2")), home.path().join("other"));
        for directory in [&running.path, &killed, &other] {
            fs::create_dir_all(directory.join("model")).unwrap();
        }
        let finished = StagingDir::beside(&home.path().join("b"), "3").unwrap().path.clone();
        assert!(running.path.exists() && other.exists());
        assert!(!killed.exists() && !finished.exists());
    }
}
