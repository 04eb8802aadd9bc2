//! A cache of drilling rows, keyed by their work unit's header. Each unit has one file, so that a
//! restarted worker can still answer challenges. Rows can be recomputed, so nothing is synced,
//! corrupt files count as missing, and the oldest are evicted. The newest are also held in memory,
//! and many more of them while the disk is full or broken.

use crate::identity::{IdentityError, create_private_dir, parse_hash};
use matrixai_files::{ORDINARY, Replacement, Survives};
use matrixai_protocol::{Hash, drilling::Workload, sha256};
use std::{
    collections::VecDeque,
    fs,
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::SystemTime,
};

/// The maximum size in bytes of all rows on disk, which holds about 2,000 work units of class S.
/// Coordinators challenge only the last 512 units of the whole network.
const DISK_BYTES_MAX: u64 = 256 << 20;
/// The maximum number of benchmark row digests that are cached in memory, which take 32 MiB.
const MEMORY_ROWS_MAX: usize = 4 << 20;
/// The same limit while the disk works, which is 2 MiB.
const STORED_ROWS_MAX: usize = 256 << 10;
/// The name of a cache file that is still being written.
const PARTIAL: &str = "partial";
/// The length of the checksum at the start of each file, which is the hash of the rest.
const HASH_BYTES: usize = size_of::<Hash>();

/// A cache of the row digests of recent benchmark work units.
#[derive(Debug)]
pub(crate) struct RowCache {
    dir: PathBuf,
    bytes_max: u64,
    index: Mutex<RowIndex>,
}

/// The cache index. Both lists are ordered oldest first, and a unit is identified by the hash of
/// its header.
#[derive(Debug, Default)]
struct RowIndex {
    files: VecDeque<(Hash, u64)>,
    bytes: u64,
    newest: VecDeque<(Hash, Arc<[u64]>)>,
    rows: usize,
}

impl RowCache {
    /// Opens the cache and indexes the files of an earlier worker. If the directory is unusable,
    /// only memory is used.
    pub(crate) fn open(dir: &Path) -> Self {
        Self::with_capacity(dir, DISK_BYTES_MAX)
    }

    fn with_capacity(dir: &Path, bytes_max: u64) -> Self {
        let files = create_private_dir(dir).and_then(|()| files(dir)).unwrap_or_else(|error| {
            tracing::warn!(%error, "the rows directory is unusable; keeping drilling rows only in \
                memory");
            VecDeque::new()
        });
        let bytes = files.iter().map(|(_, bytes)| bytes).sum();
        let cache = Self { dir: dir.to_owned(), bytes_max, index: Mutex::default() };
        {
            let index = &mut *cache.index.lock().unwrap_or_else(PoisonError::into_inner);
            (index.files, index.bytes) = (files, bytes);
            cache.evict(index, 0);
        }
        cache
    }

    /// Stores the row digests of a benchmark work unit, evicting those of the oldest units if
    /// necessary.
    pub(super) fn insert(&self, workload: &Workload, seed: &[u8; 32], rows: Arc<[u64]>) {
        let name = sha256(&[&workload.header(seed)]);
        let index = &mut *self.index.lock().unwrap_or_else(PoisonError::into_inner);
        index.remember(name, Arc::clone(&rows));
        let bytes = (rows.len() * size_of::<u64>() + HASH_BYTES) as u64;
        if bytes > self.bytes_max || index.files.iter().any(|(other, _)| *other == name) {
            return;
        }
        self.evict(index, bytes);
        match self.write(&name, &rows) {
            Ok(()) => {
                index.files.push_back((name, bytes));
                index.bytes += bytes;
                index.forget_beyond(STORED_ROWS_MAX);
            }
            Err(error) => {
                tracing::warn!(%error, "failed to write a work unit's rows to disk; keeping them \
                    only in memory")
            }
        }
    }

    /// Returns the row digests of a benchmark work unit if they are still cached.
    pub(super) fn get(&self, workload: &Workload, seed: &[u8; 32]) -> Option<Arc<[u64]>> {
        let name = sha256(&[&workload.header(seed)]);
        let index = &mut *self.index.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, rows)) = index.newest.iter().find(|(other, _)| *other == name) {
            return Some(Arc::clone(rows));
        }
        let position = index.files.iter().position(|(other, _)| *other == name)?;
        let rows = fs::read(self.path(&name)).ok().and_then(|bytes| decode_verified(&bytes));
        if rows.is_none() {
            tracing::warn!("the cached rows of a work unit are corrupt or missing");
            self.remove(index, position);
        }
        rows
    }

    fn write(&self, name: &Hash, rows: &[u64]) -> io::Result<()> {
        let bytes: Vec<u8> = rows.iter().flat_map(|row| row.to_le_bytes()).collect();
        let mut file = Replacement::through(&self.path(name), self.dir.join(PARTIAL), ORDINARY)?;
        file.write_all(&sha256(&[&bytes]))?;
        file.commit_bytes(&bytes, Survives::Kill).map(drop)
    }

    /// Evicts the oldest cache files until `bytes` more bytes fit.
    fn evict(&self, index: &mut RowIndex, bytes: u64) {
        while index.bytes + bytes > self.bytes_max && !index.files.is_empty() {
            self.remove(index, 0);
        }
    }

    fn remove(&self, index: &mut RowIndex, position: usize) {
        if let Some((name, bytes)) = index.files.remove(position) {
            index.bytes -= bytes;
            // A file that cannot be removed is counted again at the next start.
            fs::remove_file(self.path(&name)).ok();
        }
    }

    fn path(&self, name: &Hash) -> PathBuf {
        self.dir.join(hex::encode(name))
    }
}

impl RowIndex {
    /// Adds a benchmark work unit's row digests to the in-memory cache, evicting the oldest if
    /// necessary.
    fn remember(&mut self, name: Hash, rows: Arc<[u64]>) {
        self.rows += rows.len();
        self.newest.push_back((name, rows));
        self.forget_beyond(MEMORY_ROWS_MAX);
    }

    /// Evicts the oldest units from memory until at most `rows_max` row digests remain there.
    fn forget_beyond(&mut self, rows_max: usize) {
        while self.rows > rows_max {
            let Some((_, oldest)) = self.newest.pop_front() else { return };
            self.rows -= oldest.len();
        }
    }
}

/// Lists the row files in a directory with their sizes, oldest first, and removes leftovers of
/// interrupted writes.
fn files(dir: &Path) -> Result<VecDeque<(Hash, u64)>, IdentityError> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).map_err(IdentityError::io("list", dir))? {
        let path = entry.map_err(IdentityError::io("list", dir))?.path();
        let meta = fs::metadata(&path).map_err(IdentityError::io("read the metadata of", &path))?;
        match path.file_name().and_then(|name| name.to_str()).and_then(parse_hash) {
            Some(name) => {
                found.push((meta.modified().unwrap_or(SystemTime::UNIX_EPOCH), name, meta.len()))
            }
            None => fs::remove_file(&path).map_err(IdentityError::io("remove", &path))?,
        }
    }
    found.sort_unstable();
    Ok(found.into_iter().map(|(_, name, bytes)| (name, bytes)).collect())
}

/// Decodes a cache file of row digests if its checksum matches.
fn decode_verified(bytes: &[u8]) -> Option<Arc<[u64]>> {
    let (hash, rows) = bytes.split_first_chunk::<HASH_BYTES>()?;
    let (words, _) = rows.as_chunks::<{ size_of::<u64>() }>();
    (sha256(&[rows]) == *hash).then(|| words.iter().map(|word| u64::from_le_bytes(*word)).collect())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use matrixai_protocol::drilling::Kernel;

    /// The size in bytes of a cache file with one row digest.
    const ONE: u64 = (HASH_BYTES + size_of::<u64>()) as u64;

    fn workload() -> Workload {
        Workload::new(Kernel::Igemm, [1, 1, 1, 1, 0, 0, 0, 0]).unwrap()
    }

    fn insert(cache: &RowCache, seed: u8) {
        cache.insert(&workload(), &[seed; 32], vec![u64::from(seed)].into());
    }

    /// Returns which of these benchmark work units have cached row digests, and checks their
    /// contents.
    fn cached<const N: usize>(cache: &RowCache, seeds: [u8; N]) -> [bool; N] {
        seeds.map(|seed| {
            let rows = cache.get(&workload(), &[seed; 32]);
            assert!(rows.as_deref().is_none_or(|rows| *rows == [u64::from(seed)]));
            rows.is_some()
        })
    }

    #[test]
    fn the_oldest_rows_are_evicted_from_memory() {
        let mut index = RowIndex::default();
        let half: Arc<[u64]> = vec![7; MEMORY_ROWS_MAX / 2].into();
        (1..=3).for_each(|name| index.remember([name; 32], Arc::clone(&half)));
        assert_eq!(index.newest.iter().map(|(name, _)| name[0]).collect::<Vec<_>>(), [2, 3]);
    }

    #[test]
    fn memory_holds_many_rows_only_while_the_disk_fails() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("rows");
        let cache = RowCache::open(&dir);
        let rows_in_memory_after = |seeds: [u8; 3]| {
            for seed in seeds {
                cache.insert(&workload(), &[seed; 32], vec![7; STORED_ROWS_MAX].into());
            }
            cache.index.lock().unwrap().rows
        };
        assert_eq!(rows_in_memory_after([1, 2, 3]), STORED_ROWS_MAX);
        assert!(cache.get(&workload(), &[1; 32]).is_some());
        fs::remove_dir_all(&dir).unwrap();
        assert_eq!(rows_in_memory_after([4, 5, 6]), 4 * STORED_ROWS_MAX);
    }

    #[test]
    fn the_newest_rows_survive_a_crash() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("rows");
        let cache = RowCache::with_capacity(&dir, 3 * ONE);
        for seed in 1..=4 {
            insert(&cache, seed);
            let file = fs::File::options()
                .write(true)
                .open(cache.path(&cache.index.lock().unwrap().newest[seed as usize - 1].0));
            file.unwrap()
                .set_modified(SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(seed.into()))
                .unwrap();
        }
        // The killed worker was in the middle of writing another file.
        fs::write(dir.join(PARTIAL), [1; 9]).unwrap();
        let cache = RowCache::with_capacity(&dir, 2 * ONE);
        assert_eq!(cached(&cache, [1, 2, 3, 4]), [false, false, true, true]);
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 2);
        insert(&cache, 5);
        let cache = RowCache::with_capacity(&dir, 2 * ONE);
        assert_eq!(cached(&cache, [3, 4, 5]), [false, true, true]);
    }

    #[test]
    fn corrupt_rows_are_not_returned() {
        let temp = tempfile::tempdir().unwrap();
        insert(&RowCache::open(temp.path()), 1);
        let file = fs::read_dir(temp.path()).unwrap().next().unwrap().unwrap().path();
        let mut bytes = fs::read(&file).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        fs::write(&file, bytes).unwrap();
        let cache = RowCache::open(temp.path());
        assert_eq!(cached(&cache, [1]), [false]);
        insert(&cache, 1);
        assert_eq!(cached(&RowCache::open(temp.path()), [1]), [true]);
    }

    #[test]
    fn rows_are_cached_in_memory_without_a_disk() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("rows");
        let cache = RowCache::open(&dir);
        insert(&cache, 1);
        fs::remove_dir_all(&dir).unwrap();
        insert(&cache, 2);
        assert_eq!(cached(&cache, [1, 2]), [true, true]);
        fs::write(&dir, "no folder").unwrap();
        let cache = RowCache::open(&dir);
        insert(&cache, 3);
        assert_eq!(cached(&cache, [1, 2, 3]), [false, false, true]);
    }
}
