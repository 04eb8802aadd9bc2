//! A test file system that can be made to run out of space or to fail writes.

use super::{AppendFile, Files, FilesError, OsFiles};
use std::{
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU32, Ordering},
    },
};

/// A test file system with a budget of free bytes and a number of writes that will fail.
#[derive(Debug, Clone)]
pub(crate) struct FaultyFiles(Arc<AtomicI64>, Arc<AtomicU32>);

impl Default for FaultyFiles {
    fn default() -> Self {
        Self(Arc::new(AtomicI64::new(i64::MAX)), Arc::default())
    }
}

impl FaultyFiles {
    /// Sets the number of bytes that can still be written.
    pub(crate) fn set_free_bytes(&self, bytes: i64) {
        self.0.store(bytes, Ordering::SeqCst);
    }

    /// Makes the next `writes` writes fail with an I/O error other than a full disk.
    pub(crate) fn fail_writes(&self, writes: u32) {
        self.1.store(writes, Ordering::SeqCst);
    }

    /// Returns the number of injected write failures that remain.
    pub(crate) fn failures_left(&self) -> u32 {
        self.1.load(Ordering::SeqCst)
    }
}

#[derive(Debug)]
struct FaultyFile(FaultyFiles, Box<dyn AppendFile>, PathBuf);

impl AppendFile for FaultyFile {
    fn append(&mut self, bytes: &[u8]) -> Result<(), FilesError> {
        if self
            .0
            .1
            .try_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1))
            .is_ok()
        {
            let detail = "input/output error".to_owned();
            return Err(FilesError::Io { action: "append", path: self.2.clone(), detail });
        }
        if self.0.0.fetch_sub(bytes.len() as i64, Ordering::SeqCst) < bytes.len() as i64 {
            return Err(FilesError::NoSpace { path: self.2.clone(), needed: bytes.len() as u64 });
        }
        self.1.append(bytes)
    }

    fn sync(&mut self) -> Result<(), FilesError> {
        self.1.sync()
    }
}

impl Files for FaultyFiles {
    fn create(&self, path: &Path) -> Result<Box<dyn AppendFile>, FilesError> {
        Ok(Box::new(FaultyFile(self.clone(), OsFiles.create(path)?, path.to_owned())))
    }

    fn create_dir(&self, dir: &Path) -> Result<(), FilesError> {
        OsFiles.create_dir(dir)
    }

    fn reopen(&self, path: &Path) -> Result<Box<dyn AppendFile>, FilesError> {
        OsFiles.reopen(path)
    }

    fn truncate(&self, path: &Path, len: u64) -> Result<(), FilesError> {
        OsFiles.truncate(path, len)
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), FilesError> {
        OsFiles.rename(from, to)
    }

    fn sync_dir(&self, dir: &Path) -> Result<(), FilesError> {
        OsFiles.sync_dir(dir)
    }

    fn read(&self, path: &Path, offset: u64, len: usize) -> Result<Vec<u8>, FilesError> {
        OsFiles.read(path, offset, len)
    }

    fn len(&self, path: &Path) -> Result<u64, FilesError> {
        OsFiles.len(path)
    }

    fn list(&self, dir: &Path) -> Result<Vec<String>, FilesError> {
        OsFiles.list(dir)
    }

    fn remove(&self, path: &Path) -> Result<(), FilesError> {
        OsFiles.remove(path)
    }

    fn free(&self, dir: &Path) -> Result<u64, FilesError> {
        OsFiles.free(dir).map(|free| free.min(self.0.load(Ordering::SeqCst).max(0).unsigned_abs()))
    }
}
