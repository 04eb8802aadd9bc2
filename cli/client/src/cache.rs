//! The location of disposable cached data, such as which coordinator answered last.

use crate::{Error, Result};
use matrixai_platform::{
    attributes::touch, dirs, fs::create_private_dir_all, locks::DirectoryLock,
};
use matrixai_protocol::Hash;
use std::{fs, path::PathBuf, time::Duration};

/// Returns the user's cache directory for `matrixai`.
pub(crate) fn cache_dir() -> Option<PathBuf> {
    Some(dirs::cache().filter(|path| path.is_absolute())?.join("matrixai"))
}

/// The time after its last use at which a large cache entry is deleted.
const UNUSED_MAX: Duration = Duration::from_secs(7 * 86_400);

/// A private directory for large cached data, which no other process uses while this value lives.
#[derive(Debug)]
pub(crate) struct CacheEntry {
    pub(crate) path: PathBuf,
    _lock: DirectoryLock,
}

impl CacheEntry {
    /// Opens the entry `key` among those of one `kind`, and waits while another process has it.
    pub(crate) fn open(kind: &str, key: &Hash) -> Result<Self> {
        let parent = cache_dir()
            .ok_or_else(|| Error::local("find a cache directory", "set HOME or XDG_CACHE_HOME"))?
            .join(kind);
        let path = parent.join(hex::encode(key));
        let opened = create_private_dir_all(&path)
            .and_then(|()| DirectoryLock::acquire(&path))
            .and_then(|lock| touch(&path).map(|()| lock));
        Ok(Self {
            _lock: opened
                .map_err(|error| Error::local(&format!("create {}", path.display()), error))?,
            path,
        })
    }

    /// Deletes the entries of one kind that have not been used for a week.
    pub(crate) fn prune(kind: &str) {
        for entry in cache_dir()
            .and_then(|dir| fs::read_dir(dir.join(kind)).ok())
            .into_iter()
            .flatten()
            .flatten()
        {
            let age =
                entry.metadata().and_then(|of| of.modified()).ok().and_then(|at| at.elapsed().ok());
            if age.is_some_and(|age| age > UNUSED_MAX) {
                fs::remove_dir_all(entry.path()).ok();
            }
        }
    }
}
