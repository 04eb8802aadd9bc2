//! Locks on directories.

#[cfg_attr(unix, path = "locks/unix.rs")]
#[cfg_attr(windows, path = "locks/windows.rs")]
mod system;

use std::{io, path::Path};

/// An advisory, exclusive lock on a directory. It adds no file to the directory, and ends when this
/// value is dropped or its process dies. On Windows it excludes only processes of the same computer.
#[derive(Debug)]
pub struct DirectoryLock {
    _held: system::Held,
}

impl DirectoryLock {
    /// Locks a directory, or returns `None` if it is locked already.
    ///
    /// # Errors
    /// Fails if the directory cannot be opened, or if its file system has no locks.
    pub fn try_acquire(directory: &Path) -> io::Result<Option<Self>> {
        Ok(system::try_acquire(directory)?.map(|held| Self { _held: held }))
    }

    /// Locks a directory, and waits while it is locked.
    ///
    /// # Errors
    /// Fails like [`Self::try_acquire`].
    pub fn acquire(directory: &Path) -> io::Result<Self> {
        system::acquire(directory).map(|held| Self { _held: held })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_has_one_holder_under_any_of_its_paths() {
        let [one, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let is_free = |path: &Path| DirectoryLock::try_acquire(path).unwrap().is_some();
        let _lock = DirectoryLock::acquire(one.path()).unwrap();
        assert!(!is_free(one.path()) && !is_free(&one.path().join(".")) && is_free(other.path()));
        assert_eq!(one.path().read_dir().unwrap().count(), 0);
        assert!(DirectoryLock::try_acquire(&one.path().join("missing")).is_err());
    }
}
