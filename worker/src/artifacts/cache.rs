//! The local artifact cache, keyed by hash, with least-recently-used eviction. Everything can be
//! downloaded again, so nothing is synced. Files are hashed on every read, and a corrupt file
//! counts as missing. A file is never written after it has got its name, so it can be mapped into
//! memory.
//!
//! A tenant's artifacts are stored under tenant-specific names, because hashes are not secret and
//! another tenant's job could request them.

use crate::identity::{IdentityError, create_private_dir, parse_hash};
use matrixai_files::{ORDINARY, Survives};
use matrixai_platform::fs::{is_in_use, rename};
use matrixai_protocol::{Hash, sha256};
use std::{
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
    io::{self, ErrorKind, Read as _},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, SystemTime},
};

/// The directory of incomplete downloads.
const PARTIAL: &str = "partial";
/// An incomplete download is deleted if it has not been resumed for this long.
const PARTIAL_MAX_AGE: Duration = Duration::from_secs(24 * 3600);

/// The number of leading bytes of a cache file name that identify its tenant.
const TENANT_BYTES: usize = 8;

/// An artifact's hash and the name under which it is cached.
#[derive(Debug, Clone, Copy)]
pub(super) struct CacheKey {
    pub(super) hash: Hash,
    pub(super) name: Hash,
}

impl CacheKey {
    /// Creates a cache key. `tenant` is an account or a training job, or `None` for a public
    /// artifact.
    pub(super) fn new(hash: Hash, tenant: Option<&[u8; 20]>) -> Self {
        let Some(tenant) = tenant else { return Self { hash, name: hash } };
        let mut name = sha256(&[tenant, &hash]);
        name[..TENANT_BYTES].copy_from_slice(&tenant[..TENANT_BYTES]);
        Self { hash, name }
    }
}

#[derive(Debug)]
pub(crate) struct Cache {
    root: PathBuf,
    bytes_max: u64,
    index: Mutex<Index>,
}

#[derive(Debug, Default)]
struct Index {
    files: BTreeMap<Hash, Entry>,
    bytes: u64,
    /// A logical clock that increases with every access to the cache, for least-recently-used
    /// eviction.
    uses: u64,
}

#[derive(Debug)]
struct Entry {
    size: u64,
    used: u64,
}

impl Cache {
    /// Opens the cache directory and indexes its contents.
    pub(crate) fn open(root: &Path, bytes_max: u64) -> Result<Self, IdentityError> {
        create_private_dir(root)?;
        let partial = root.join(PARTIAL);
        fs::create_dir_all(&partial).map_err(IdentityError::io("create directory", &partial))?;
        drop_stale(&partial)?;
        let mut found = Vec::new();
        for dir in entries(root)?.into_iter().filter(|path| path.is_dir() && *path != partial) {
            for path in entries(&dir)? {
                let meta = fs::metadata(&path)
                    .map_err(IdentityError::io("read the metadata of", &path))?;
                match path.file_name().and_then(|name| name.to_str()).and_then(parse_hash) {
                    Some(hash) => found.push((
                        meta.modified().unwrap_or(SystemTime::UNIX_EPOCH),
                        hash,
                        meta.len(),
                    )),
                    // The file is left over from an interrupted write.
                    None => fs::remove_file(&path).map_err(IdentityError::io("remove", &path))?,
                }
            }
        }
        found.sort_unstable();
        let cache = Self { root: root.to_owned(), bytes_max, index: Mutex::default() };
        for (_, hash, size) in found {
            cache.record_access(hash, size);
        }
        cache.evict(None)?;
        Ok(cache)
    }

    /// Returns an artifact's bytes, as `open` provides them, if they are cached and match their
    /// hash.
    pub(super) fn read<T: AsRef<[u8]>>(
        &self,
        CacheKey { hash, name }: &CacheKey,
        open: fn(&Path) -> io::Result<T>,
    ) -> Result<Option<T>, IdentityError> {
        let path = self.path(name);
        let bytes = match open(&path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(IdentityError::io("read", &path)(error)),
        };
        if sha256(&[bytes.as_ref()]) != *hash {
            tracing::warn!(path = %path.display(), "a cached artifact is corrupt; downloading it \
                again");
            // Windows may refuse to remove a file while it is mapped.
            drop(bytes);
            self.remove(name)?;
            return Ok(None);
        }
        self.record_access(*name, bytes.as_ref().len() as u64);
        // Update the modification time so that the eviction order survives a restart.
        if let Ok(file) = OpenOptions::new().write(true).open(&path) {
            file.set_modified(SystemTime::now()).ok();
        }
        Ok(Some(bytes))
    }

    /// Caches bytes under their hash, which the caller has computed.
    pub(super) fn write(
        &self,
        CacheKey { name, .. }: &CacheKey,
        bytes: &[u8],
    ) -> Result<(), IdentityError> {
        let path = self.path(name);
        if path.exists() {
            return Ok(());
        }
        // Two tasks may cache the same bytes concurrently, which `replace` allows. Windows refuses if
        // the other task already uses its file, which is just as good.
        fs::create_dir_all(path.parent().unwrap_or(&path))
            .and_then(|()| matrixai_files::replace(&path, bytes, ORDINARY, Survives::Kill))
            .or_else(|error| if is_in_use(&error) && path.exists() { Ok(()) } else { Err(error) })
            .map_err(IdentityError::io("write", &path))?;
        self.record_access(*name, bytes.len() as u64);
        self.evict(Some(name))
    }

    /// Moves a complete, verified download into the cache.
    pub(super) fn adopt(&self, key: &CacheKey, size: u64) -> Result<(), IdentityError> {
        let path = self.path(&key.name);
        let moved = fs::create_dir_all(path.parent().unwrap_or(&path))
            .and_then(|()| rename(&self.partial(key), &path));
        moved.map_err(IdentityError::io("write", &path))?;
        self.record_access(key.name, size);
        self.evict(Some(&key.name))
    }

    /// Removes all cached artifacts of a tenant.
    pub(crate) fn forget(&self, tenant: &[u8; 20]) -> Result<(), IdentityError> {
        let belongs_to_tenant = |name: &Hash| name[..TENANT_BYTES] == tenant[..TENANT_BYTES];
        let tenant_files: Vec<Hash> = self
            .index
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .files
            .keys()
            .copied()
            .filter(belongs_to_tenant)
            .collect();
        tenant_files.iter().try_for_each(|name| self.remove(name))?;
        for path in entries(&self.root.join(PARTIAL))? {
            if path
                .file_name()
                .and_then(|name| parse_hash(name.to_str()?))
                .is_some_and(|name| belongs_to_tenant(&name))
            {
                fs::remove_file(&path).map_err(IdentityError::io("remove", &path))?;
            }
        }
        Ok(())
    }

    /// Returns the path of an artifact's incomplete download.
    pub(super) fn partial(&self, key: &CacheKey) -> PathBuf {
        self.root.join(PARTIAL).join(hex::encode(key.name))
    }

    fn path(&self, hash: &Hash) -> PathBuf {
        let name = hex::encode(hash);
        self.root.join(&name[..2]).join(&name)
    }

    /// Adds a file to the index, or records another access to it.
    fn record_access(&self, hash: Hash, size: u64) {
        let index = &mut *self.index.lock().unwrap_or_else(PoisonError::into_inner);
        index.uses += 1;
        if let Some(before) = index.files.insert(hash, Entry { size, used: index.uses }) {
            index.bytes = index.bytes.saturating_sub(before.size);
        }
        index.bytes = index.bytes.saturating_add(size);
    }

    /// Evicts the least recently used files until the cache fits its limit. `spared` stays even if
    /// it alone exceeds the limit. So does a file that Windows refuses to remove because it is in use,
    /// until a later eviction.
    fn evict(&self, spared: Option<&Hash>) -> Result<(), IdentityError> {
        let mut spared = Vec::from_iter(spared.copied());
        loop {
            let victim = {
                let index = self.index.lock().unwrap_or_else(PoisonError::into_inner);
                if index.bytes <= self.bytes_max {
                    return Ok(());
                }
                let others = index.files.iter().filter(|(hash, _)| !spared.contains(hash));
                others.min_by_key(|(_, entry)| entry.used).map(|(hash, _)| *hash)
            };
            let Some(victim) = victim else { return Ok(()) };
            match self.remove(&victim) {
                Err(IdentityError::Io { source, .. }) if is_in_use(&source) => spared.push(victim),
                removed => removed?,
            }
        }
    }

    fn remove(&self, hash: &Hash) -> Result<(), IdentityError> {
        let path = self.path(hash);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(IdentityError::io("remove", &path)(error));
            }
            _ => {}
        }
        let index = &mut *self.index.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(entry) = index.files.remove(hash) {
            index.bytes = index.bytes.saturating_sub(entry.size);
        }
        Ok(())
    }
}

/// Reads a file directly into shared memory, so that its contents are never held twice.
pub(super) fn read_shared(path: &Path) -> io::Result<Arc<[u8]>> {
    let mut file = File::open(path)?;
    let size = usize::try_from(file.metadata()?.len()).map_err(io::Error::other)?;
    // Collecting from an iterator would take several calls for each byte in an unoptimised build.
    let mut bytes: Arc<[u8]> = vec![0; size].into();
    file.read_exact(Arc::make_mut(&mut bytes))?;
    Ok(bytes)
}

fn entries(dir: &Path) -> Result<Vec<PathBuf>, IdentityError> {
    let read = fs::read_dir(dir).map_err(IdentityError::io("list", dir))?;
    read.map(|entry| entry.map(|entry| entry.path()).map_err(IdentityError::io("list", dir)))
        .collect()
}

fn drop_stale(partial: &Path) -> Result<(), IdentityError> {
    for path in entries(partial)? {
        let modified = fs::metadata(&path).and_then(|meta| meta.modified());
        if modified.ok().and_then(|at| at.elapsed().ok()).is_none_or(|age| age > PARTIAL_MAX_AGE) {
            fs::remove_file(&path).map_err(IdentityError::io("remove", &path))?;
        }
    }
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn keep(cache: &Cache, bytes: &[u8]) -> CacheKey {
        let hash = CacheKey::new(sha256(&[bytes]), None);
        cache.write(&hash, bytes).unwrap();
        hash
    }

    #[test]
    fn the_least_recently_used_artifact_is_evicted() {
        let temp = tempfile::tempdir().unwrap();
        let cache = Cache::open(temp.path(), 30).unwrap();
        let (a, b, c) = (keep(&cache, &[1; 10]), keep(&cache, &[2; 10]), keep(&cache, &[3; 10]));
        assert_eq!(cache.read(&a, read_shared).unwrap().as_deref(), Some(&[1; 10][..]));
        let d = keep(&cache, &[4; 10]);
        assert_eq!(cache.read(&b, read_shared).unwrap(), None);
        for hash in [a, c, d] {
            assert!(cache.read(&hash, read_shared).unwrap().is_some());
        }
        // An artifact larger than the limit evicts all others and is kept.
        let large = keep(&cache, &[5; 40]);
        assert!(cache.read(&large, read_shared).unwrap().is_some());
        assert_eq!(cache.read(&a, read_shared).unwrap(), None);
    }

    #[test]
    fn a_restart_reindexes_the_cache_and_applies_a_smaller_limit() {
        let temp = tempfile::tempdir().unwrap();
        let cache = Cache::open(temp.path(), 100).unwrap();
        let (a, b) = (keep(&cache, &[1; 10]), keep(&cache, &[2; 10]));
        let old = File::options().write(true).open(cache.path(&b.name)).unwrap();
        old.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(1)).unwrap();
        drop(cache);
        let cache = Cache::open(temp.path(), 15).unwrap();
        assert!(cache.read(&a, read_shared).unwrap().is_some());
        assert_eq!(cache.read(&b, read_shared).unwrap(), None);
    }

    #[test]
    fn tenant_artifacts_are_isolated_and_removed_with_the_tenant() {
        let temp = tempfile::tempdir().unwrap();
        let cache = Cache::open(temp.path(), 100).unwrap();
        let [one, other, anybody] = [Some(&[1; 20]), Some(&[2; 20]), None]
            .map(|tenant| CacheKey::new(sha256(&[b"model"]), tenant));
        cache.write(&one, b"model").unwrap();
        let has = |cache: &Cache| {
            [one, other, anybody].map(|key| cache.read(&key, read_shared).unwrap().is_some())
        };
        assert_eq!(has(&cache), [true, false, false]);
        cache.write(&other, b"model").unwrap();
        fs::write(cache.partial(&one), "mo").unwrap();
        let cache = Cache::open(temp.path(), 100).unwrap();
        cache.forget(&[1; 20]).unwrap();
        assert_eq!((has(&cache), cache.partial(&one).exists()), ([false, true, false], false));
    }

    #[test]
    fn a_mapped_artifact_is_verified_and_outlives_its_eviction() {
        let temp = tempfile::tempdir().unwrap();
        let cache = Cache::open(temp.path(), 15).unwrap();
        let map = |key| cache.read(key, matrixai_model::WeightFile::map).unwrap();
        let first = keep(&cache, &[1; 10]);
        let mapped = map(&first).unwrap();
        let second = keep(&cache, &[2; 10]);
        assert!(map(&first).is_none());
        assert_eq!(mapped.bytes(), [1; 10]);
        fs::write(cache.path(&second.name), [9; 10]).unwrap();
        assert!(map(&second).is_none());
    }

    #[test]
    fn damage_is_noticed() {
        let temp = tempfile::tempdir().unwrap();
        let cache = Cache::open(temp.path(), 100).unwrap();
        let hash = keep(&cache, &[1; 10]);
        fs::write(cache.path(&hash.name), [9; 10]).unwrap();
        assert_eq!(cache.read(&hash, read_shared).unwrap(), None);
        assert!(!cache.path(&hash.name).exists());
        cache.write(&hash, &[1; 10]).unwrap();
        assert!(cache.read(&hash, read_shared).unwrap().is_some());
    }
}
