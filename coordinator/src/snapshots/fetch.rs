//! Downloads another member's snapshot in chunks. Received data stays on disk, so the download
//! resumes after a broken connection or a restart. The file is installed only if it is complete and
//! has the hash that the leader announced.

use super::{SnapshotRef, SnapshotStore, SnapshotStoreError, load};
use crate::{
    files::{self, AppendFile, FilesError},
    plants::{Plant, planted},
};
use matrixai_protocol::sha256;
use matrixai_state::ids::Hash;
use std::path::PathBuf;

/// The size of the chunks in which a snapshot is downloaded, in bytes.
pub const CHUNK_BYTES: usize = 1 << 20;
/// The suffix of a file that is still being downloaded.
const PARTIAL_SUFFIX: &str = ".part";

/// A chunk of a snapshot file, with its checksum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotChunk {
    /// The chunk's offset in the file.
    pub offset: u64,
    /// The chunk's data.
    pub bytes: Vec<u8>,
    /// The SHA-256 of the data.
    pub hash: Hash,
}

impl SnapshotChunk {
    /// Creates a chunk and computes its checksum.
    pub fn new(offset: u64, bytes: Vec<u8>) -> Self {
        Self { offset, hash: sha256(&[&bytes]), bytes }
    }
}

/// The reason that a downloaded chunk of a snapshot was rejected.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotChunkError {
    /// A disk operation failed.
    #[error(transparent)]
    Files(#[from] FilesError),
    /// The chunk is out of order, too long or fails its checksum. The download should resume from
    /// [`SnapshotDownload::next`].
    #[error("the snapshot chunk at byte {offset} is out of order or corrupt")]
    Invalid {
        /// The offset in the snapshot file that the chunk claimed to have.
        offset: u64,
    },
}

/// A snapshot download in progress.
#[derive(Debug)]
pub struct SnapshotDownload<'a> {
    snapshots: &'a SnapshotStore,
    reference: SnapshotRef,
    path: PathBuf,
    file: Box<dyn AppendFile>,
    next: u64,
}

impl<'a> SnapshotDownload<'a> {
    /// Starts a download, or resumes an earlier one of the same file. Partial downloads of other
    /// snapshots are deleted.
    ///
    /// # Errors
    /// Returns a [`FilesError`], which is [`FilesError::NoSpace`] if the whole file would not fit.
    pub fn begin(snapshots: &'a SnapshotStore, reference: SnapshotRef) -> Result<Self, FilesError> {
        let SnapshotStore { files, dir } = snapshots;
        let name = format!("{}{PARTIAL_SUFFIX}", reference.name());
        let path = dir.join(&name);
        let mut next = 0;
        for found in files.list(dir)?.into_iter().filter(|name| name.ends_with(PARTIAL_SUFFIX)) {
            match files.len(&dir.join(&found))? {
                len if found == name && len <= reference.bytes => next = len,
                _ => files.remove(&dir.join(&found))?,
            }
        }
        let needed = reference.bytes - next;
        if files.free(dir)? < needed {
            return Err(FilesError::NoSpace { path, needed });
        }
        let file = if next == 0 { files.create(&path)? } else { files.reopen(&path)? };
        Ok(Self { snapshots, reference, path, file, next })
    }

    /// Returns the offset to request next, or `None` if the download is complete.
    pub fn next(&self) -> Option<u64> {
        (self.next < self.reference.bytes).then_some(self.next)
    }

    /// Verifies and appends the next chunk.
    ///
    /// # Errors
    /// Returns a [`SnapshotChunkError`] if the chunk is invalid or cannot be written.
    pub fn append(&mut self, chunk: &SnapshotChunk) -> Result<(), SnapshotChunkError> {
        let len = chunk.bytes.len() as u64;
        let fits = chunk.offset == self.next && len > 0 && len <= self.reference.bytes - self.next;
        if !fits || chunk.bytes.len() > CHUNK_BYTES || sha256(&[&chunk.bytes]) != chunk.hash {
            return Err(SnapshotChunkError::Invalid { offset: chunk.offset });
        }
        self.file.append(&chunk.bytes)?;
        self.next += len;
        Ok(())
    }

    /// Syncs and verifies the complete file, and renames it into place. A file that does not match
    /// the leader's reference or cannot be synced is deleted, so that the next attempt starts from
    /// the beginning.
    ///
    /// # Errors
    /// Returns a [`SnapshotStoreError`] if the file is invalid or the disk fails.
    pub fn install(mut self) -> Result<(), SnapshotStoreError> {
        let SnapshotStore { files, .. } = self.snapshots;
        if !planted(Plant::InstallUnsynced)
            && let Err(error) = self.file.sync()
        {
            // After a failed sync the kernel marks the pages as clean, so a second sync would
            // succeed without writing them.
            if !planted(Plant::SyncedAgain) {
                files.remove(&self.path)?;
            }
            return Err(error.into());
        }
        let checked = load(&**files, &self.path).and_then(|loaded| {
            let what = "is not the snapshot that the leader announced".to_owned();
            let other = || SnapshotStoreError::Foreign { path: self.path.clone(), what };
            if loaded.reference == self.reference { Ok(()) } else { Err(other()) }
        });
        if checked.is_err() {
            files.remove(&self.path)?;
        }
        checked?;
        files::publish(&**files, &self.path, &self.snapshots.path(&self.reference))?;
        self.snapshots.prune()?;
        Ok(())
    }
}
