//! Moves older segments from their own files into packs, while readers and the writer go on.

use super::{Segment, Shelf};
use crate::{
    archive::packs::{self, Location, Packs, SEGMENT_BYTES_MAX},
    files::{Files, FilesError},
};
use matrixai_protocol::Hash;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// The newest segments keep their own files. A program from before packs then still finds where the archive ends.
const UNPACKED_NEWEST: u64 = 2;
/// Segments and bytes that one call packs, so that a large old folder is converted without holding up the log's own writes.
const BATCH_SEGMENTS_MAX: usize = 512;
const BATCH_BYTES: usize = 4 << 20;

/// The files of a shelf, and which of its segments are in packs. Readers share it, since a segment may move while it is read.
#[derive(Debug)]
pub(super) struct Storage {
    pub(super) files: Arc<dyn Files>,
    pub(super) dir: PathBuf,
    cluster_id: Hash,
    index: Mutex<Index>,
    /// Where the next record belongs. It is locked while a batch is packed.
    end: Mutex<Location>,
}

#[derive(Debug, Default)]
struct Index {
    packed: BTreeMap<u64, Location>,
    /// Epochs whose segments are in files of their own and small enough to be packed.
    packable: BTreeSet<u64>,
}

impl Storage {
    pub(super) fn new(files: Arc<dyn Files>, dir: PathBuf, cluster_id: Hash) -> Arc<Self> {
        Arc::new(Self { files, dir, cluster_id, index: Mutex::default(), end: Mutex::new(packs::next_pack(0)) })
    }

    pub(super) fn packs(&self) -> Packs<'_> {
        Packs { files: &*self.files, dir: &self.dir, cluster_id: self.cluster_id }
    }

    pub(super) fn location(&self, epoch: u64) -> Option<Location> {
        self.index().packed.get(&epoch).copied()
    }

    /// Finds a segment whose own file has disappeared. If the index does not have it, another process has packed it: an audit may
    /// read the folder of a running coordinator.
    pub(super) fn search(&self, epoch: u64) -> Result<Option<Location>, FilesError> {
        for pack in self.packs().numbers()?.into_iter().rev() {
            if self.location(epoch).is_some() {
                break;
            }
            self.packs().scan(pack, |segment, location| {
                // Such a reader will soon want the following segments too.
                if segment.epoch() >= epoch && self.index().packable.remove(&segment.epoch()) {
                    self.index().packed.insert(segment.epoch(), location);
                }
            })?;
        }
        Ok(self.location(epoch))
    }

    /// Notes that a segment is in files of its own.
    pub(super) fn add_unpacked(&self, segment: &Segment) {
        let mut index = self.index();
        index.packed.remove(&segment.epoch());
        if segment.parts == 1 && segment.bytes <= SEGMENT_BYTES_MAX {
            index.packable.insert(segment.epoch());
        }
    }

    /// Forgets where a segment is. Returns its record, if it was in a pack.
    pub(super) fn forget(&self, epoch: u64) -> Option<Location> {
        let mut index = self.index();
        index.packable.remove(&epoch);
        index.packed.remove(&epoch)
    }

    /// Removes those of these packs that hold no known segment any more.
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

    fn end(&self) -> MutexGuard<'_, Location> {
        self.end.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Shelf {
    /// Packs one batch of the oldest segments that still have files of their own, and returns how many. Blocks on the disk.
    ///
    /// # Errors
    /// [`FilesError`]; every segment is still readable, and the call may be repeated.
    pub fn pack(&self) -> Result<usize, FilesError> {
        let mut end = self.storage.end();
        let newest = self.ends().map_or(0, |(_, newest)| newest.epoch());
        let old = ..=newest.saturating_sub(UNPACKED_NEWEST);
        let epochs: Vec<u64> = self.storage.index().packable.range(old).take(BATCH_SEGMENTS_MAX).copied().collect();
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
            // A reader may have set the segment aside meanwhile.
            if index.packable.remove(epoch) {
                index.packed.insert(*epoch, Location { offset: start.offset + offset, ..start });
                drop(index);
                // If this removal is lost in a crash, the segment is packed a second time.
                self.storage.files.remove(&self.path(*epoch, 0))?;
            }
        }
        Ok(offsets.len())
    }

    /// The record for a segment whose every byte has been checked. A damaged segment is set aside instead.
    fn verified_record(&self, epoch: u64) -> Result<Option<Vec<u8>>, FilesError> {
        let Some(segment) = self.get(epoch) else { return Ok(None) };
        let file = match self.storage.files.read(&self.path(epoch, 0), 0, SEGMENT_BYTES_MAX as usize) {
            Ok(file) => file,
            Err(error) if error.is_damage() || matches!(error, FilesError::Missing { .. }) => Vec::new(),
            Err(error) => return Err(error),
        };
        if file.len() as u64 != segment.bytes || !self.is_intact(&segment, &file) {
            tracing::error!(epoch, "a sealed segment of the log is damaged and set aside");
            return self.set_aside(epoch).map(|()| None);
        }
        Ok(packs::record(&file))
    }

    /// Adds the segments in packs. A segment's own file takes precedence, because its record may never have been synced.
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
