//! Holds coded blocks in memory while a budget allows, and otherwise in unlinked temporary files,
//! which the operating system reclaims even after a crash.

use std::{
    fs::{self, File, OpenOptions},
    io,
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The maximum size of the blocks that all jobs together, and one job, hold in memory.
pub(super) const MEMORY_BYTES_MAX: usize = 1 << 30;
const JOB_MEMORY_BYTES_MAX: usize = 1 << 29;
/// The free disk space that gradients never use, so that they cannot stop the Raft log.
const DISK_RESERVE_BYTES: u64 = 1 << 29;

/// The memory budgets and the place for temporary files.
#[derive(Debug, Clone)]
pub(super) struct Storage {
    /// The name of a temporary file until it is unlinked. The lock makes its use exclusive.
    path: Arc<Mutex<PathBuf>>,
    /// The unused memory of all jobs and of this job, in bytes.
    budgets: [Arc<Semaphore>; 2],
}

/// An append-only temporary file. It is created on first use, and freed with its last block.
#[derive(Debug)]
pub(super) struct SpillFile {
    storage: Storage,
    /// The file and its length.
    file: Mutex<Option<(Arc<File>, u64)>>,
}

/// A coded block in memory or on disk.
#[derive(Debug)]
pub(super) struct StoredBlock {
    place: Mutex<Arc<Place>>,
    pub(super) bytes: usize,
}

#[derive(Debug)]
enum Place {
    Memory { data: Vec<u8>, _reserved: [OwnedSemaphorePermit; 2] },
    Disk { file: Arc<File>, offset: u64 },
}

impl Storage {
    pub(super) fn new(path: PathBuf, memory_bytes: usize) -> Self {
        let budget = |bytes| Arc::new(Semaphore::new(bytes));
        Self { path: Arc::new(Mutex::new(path)), budgets: [memory_bytes, 0].map(budget) }
    }

    /// Returns the storage of a new job, which has a budget of its own within the shared one.
    pub(super) fn for_job(&self) -> Self {
        let own = Arc::new(Semaphore::new(JOB_MEMORY_BYTES_MAX));
        Self { path: Arc::clone(&self.path), budgets: [Arc::clone(&self.budgets[0]), own] }
    }

    pub(super) fn spill_file(&self) -> Arc<SpillFile> {
        Arc::new(SpillFile { storage: self.clone(), file: Mutex::default() })
    }

    fn reserve(&self, bytes: usize) -> Option<[OwnedSemaphorePermit; 2]> {
        let bytes = u32::try_from(bytes).ok()?;
        let [shared, own] = self.budgets.clone().map(|of| of.try_acquire_many_owned(bytes).ok());
        Some([shared?, own?])
    }

    fn create_unlinked(&self) -> io::Result<File> {
        let path = locked(&self.path);
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create(true).truncate(true).mode(0o600);
        let file = file.open(&*path)?;
        fs::remove_file(&*path)?;
        Ok(file)
    }
}

impl SpillFile {
    /// Stores a block in memory, or in this file if the budget is used up. The call may block.
    pub(super) fn store(&self, data: Vec<u8>) -> io::Result<StoredBlock> {
        let bytes = data.len();
        let place = match self.storage.reserve(data.capacity()) {
            Some(reserved) => Place::Memory { data, _reserved: reserved },
            None => self.append(&data)?,
        };
        Ok(StoredBlock { place: Mutex::new(Arc::new(place)), bytes })
    }

    /// Moves a block from memory to this file. The call blocks, and a failure changes nothing.
    pub(super) fn evict(&self, block: &StoredBlock) -> io::Result<()> {
        if let Place::Memory { data, .. } = &*block.place() {
            let place = Arc::new(self.append(data)?);
            *locked(&block.place) = place;
        }
        Ok(())
    }

    fn append(&self, data: &[u8]) -> io::Result<Place> {
        let mut slot = locked(&self.file);
        let (file, length) = match &mut *slot {
            Some(open) => open,
            empty => empty.insert((Arc::new(self.storage.create_unlinked()?), 0)),
        };
        let disk = rustix::fs::fstatvfs(&**file)?;
        if disk.f_bavail.saturating_mul(disk.f_frsize) < DISK_RESERVE_BYTES {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let offset = *length;
        file.write_all_at(data, offset)?;
        *length += data.len() as u64;
        Ok(Place::Disk { file: Arc::clone(file), offset })
    }
}

impl StoredBlock {
    /// Returns a copy of the block if it is in memory.
    pub(super) fn cached(&self) -> Option<Vec<u8>> {
        match &*self.place() {
            Place::Memory { data, .. } => Some(data.clone()),
            Place::Disk { .. } => None,
        }
    }

    /// Returns a copy of the block. The call may block.
    pub(super) fn read(&self) -> io::Result<Vec<u8>> {
        match &*self.place() {
            Place::Memory { data, .. } => Ok(data.clone()),
            Place::Disk { file, offset } => {
                let mut data = vec![0; self.bytes];
                file.read_exact_at(&mut data, *offset).map(|()| data)
            }
        }
    }

    fn place(&self) -> Arc<Place> {
        Arc::clone(&locked(&self.place))
    }
}

/// Locks a mutex. None of the aggregator's critical sections can leave its data inconsistent.
pub(super) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn blocks_beyond_the_budget_go_to_a_file_without_a_name() {
        let directory = tempfile::tempdir().unwrap();
        let file = Storage::new(directory.path().join("spill"), 5).for_job().spill_file();
        let blocks = [1, 2].map(|byte| file.store(vec![byte; 3]).unwrap());
        assert_eq!(blocks.each_ref().map(StoredBlock::cached), [Some(vec![1; 3]), None]);
        file.evict(&blocks[0]).unwrap();
        assert_eq!(blocks.each_ref().map(|block| block.read().unwrap()), [[1; 3], [2; 3]]);
        assert!(file.store(vec![3; 5]).unwrap().cached().is_some());
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    }

    #[test]
    fn a_block_stays_in_memory_if_the_disk_fails() {
        let directory = tempfile::tempdir().unwrap();
        let file = Storage::new(directory.path().join("missing/spill"), 5).for_job().spill_file();
        let block = file.store(vec![1; 3]).unwrap();
        assert!(file.evict(&block).is_err() && file.store(vec![2; 3]).is_err());
        assert_eq!(block.read().unwrap(), [1; 3]);
    }
}
