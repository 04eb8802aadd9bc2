//! Moves older archive files into packs, concurrently with readers and the writer.

use super::{ArchiveFile, SealedFiles};
use crate::{
    archive::packs::{self, PackLocation, Packs, SEGMENT_BYTES_MAX},
    files::{Files, FilesError},
};
use matrixai_protocol::Hash;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// The number of newest archive files that stay unpacked, so that a release that predates packs can
/// still find the end of the archive.
const UNPACKED_NEWEST: u64 = 2;
/// The limits on files and bytes packed per call, so that converting a large directory does not
/// delay writes to the Raft log.
const BATCH_SEGMENTS_MAX: usize = 512;
const BATCH_BYTES: usize = 4 << 20;

/// The archive directory and the index of packed files. Readers share it, because a file may move
/// into a pack while it is being read.
#[derive(Debug)]
pub(super) struct Storage {
    pub(super) files: Arc<dyn Files>,
    pub(super) dir: PathBuf,
    cluster_id: Hash,
    index: Mutex<Index>,
    /// The location of the next pack record. The lock is held while a batch is packed.
    end: Mutex<PackLocation>,
}

#[derive(Debug, Default)]
struct Index {
    packed: BTreeMap<u64, PackLocation>,
    /// The epochs whose archive files are unpacked and small enough to pack.
    packable: BTreeSet<u64>,
}

impl Storage {
    pub(super) fn new(files: Arc<dyn Files>, dir: PathBuf, cluster_id: Hash) -> Arc<Self> {
        Arc::new(Self {
            files,
            dir,
            cluster_id,
            index: Mutex::default(),
            end: Mutex::new(packs::next_pack(0)),
        })
    }

    pub(super) fn packs(&self) -> Packs<'_> {
        Packs { files: &*self.files, dir: &self.dir, cluster_id: self.cluster_id }
    }

    pub(super) fn location(&self, epoch: u64) -> Option<PackLocation> {
        self.index().packed.get(&epoch).copied()
    }

    /// Locates an archive file that has disappeared from the directory. If the index does not list
    /// it, another process has packed it, which happens when an audit reads the directory of a
    /// running coordinator.
    pub(super) fn search(&self, epoch: u64) -> Result<Option<PackLocation>, FilesError> {
        for pack in self.packs().numbers()?.into_iter().rev() {
            if self.location(epoch).is_some() {
                break;
            }
            self.packs().scan(pack, |segment, location| {
                // Later files are indexed too, because such a reader will need them next.
                if segment.epoch() >= epoch && self.index().packable.remove(&segment.epoch()) {
                    self.index().packed.insert(segment.epoch(), location);
                }
            })?;
        }
        Ok(self.location(epoch))
    }

    /// Records that an archive file is stored separately and has not been moved into a pack file.
    pub(super) fn add_unpacked(&self, segment: &ArchiveFile) {
        let mut index = self.index();
        index.packed.remove(&segment.epoch());
        if segment.parts == 1 && segment.bytes <= SEGMENT_BYTES_MAX {
            index.packable.insert(segment.epoch());
        }
    }

    /// Removes an archive file from the index. Returns its location if it was in a pack.
    pub(super) fn forget(&self, epoch: u64) -> Option<PackLocation> {
        let mut index = self.index();
        index.packable.remove(&epoch);
        index.packed.remove(&epoch)
    }

    /// Deletes those of the given packs that no longer hold any indexed archive file.
    pub(super) fn remove_unused(&self, packs: BTreeSet<u32>) -> Result<(), FilesError> {
        for pack in packs {
            if !self.index().packed.values().any(|location| location.pack == pack) {
                self.files.remove(&self.packs().path(pack))?;
            }
        }
        Ok(())
    }

    fn index(&self) -> MutexGuard<'_, Index> {
        self.index.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn end(&self) -> MutexGuard<'_, PackLocation> {
        self.end.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SealedFiles {
    /// Packs one batch of the oldest unpacked archive files and returns their number. Blocks on
    /// disk I/O.
    ///
    /// # Errors
    /// After a [`FilesError`], every archive file is still readable and the call can be repeated.
    pub fn pack(&self) -> Result<usize, FilesError> {
        let mut end = self.storage.end();
        let newest = self.oldest_and_newest().map_or(0, |(_, newest)| newest.epoch());
        let old = ..=newest.saturating_sub(UNPACKED_NEWEST);
        let epochs: Vec<u64> =
            self.storage.index().packable.range(old).take(BATCH_SEGMENTS_MAX).copied().collect();
        let (mut records, mut offsets) = (Vec::new(), Vec::new());
        for epoch in epochs {
            if records.len() >= BATCH_BYTES {
                break;
            }
            if let Some(record) = self.verified_record(epoch)? {
                offsets.push((epoch, records.len() as u64));
                records.extend(record);
            }
        }
        if offsets.is_empty() {
            return Ok(0);
        }
        let start = self.storage.packs().append(&mut end, &records)?;
        for (epoch, offset) in &offsets {
            let mut index = self.storage.index();
            // A reader may have quarantined the file in the meantime.
            if index.packable.remove(epoch) {
                index
                    .packed
                    .insert(*epoch, PackLocation { offset: start.offset + offset, ..start });
                drop(index);
                // If a crash undoes this removal, the file is packed a second time.
                self.storage.files.remove(&self.path(*epoch, 0))?;
            }
        }
        Ok(offsets.len())
    }

    /// Verifies an archive file completely and returns its pack record. A corrupt file is
    /// quarantined instead.
    fn verified_record(&self, epoch: u64) -> Result<Option<Vec<u8>>, FilesError> {
        let Some(segment) = self.get(epoch) else { return Ok(None) };
        let file =
            match self.storage.files.read(&self.path(epoch, 0), 0, SEGMENT_BYTES_MAX as usize) {
                Ok(file) => file,
                Err(error) if error.is_damage() || matches!(error, FilesError::Missing { .. }) => {
                    Vec::new()
                }
                Err(error) => return Err(error),
            };
        if file.len() as u64 != segment.bytes || !self.is_intact(&segment, &file) {
            tracing::error!(epoch, "a sealed archive file is corrupt and has been quarantined");
            return self.quarantine(epoch).map(|()| None);
        }
        Ok(packs::record(&file))
    }

    /// Indexes the archive files in packs. An unpacked copy takes precedence, because the pack
    /// record may never have been synced.
    pub(super) fn load_packs(&self) -> Result<(), FilesError> {
        for pack in self.storage.packs().numbers()? {
            let end = self.storage.packs().scan(pack, |segment, location| {
                let epoch = segment.epoch();
                if self.get(epoch).is_none() || self.storage.location(epoch).is_some() {
                    self.storage.index().packed.insert(epoch, location);
                    self.write().insert(epoch, segment);
                }
            })?;
            *self.storage.end() = end;
        }
        Ok(())
    }
}
