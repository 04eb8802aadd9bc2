//! The index of the archive directory. Unpacked files are listed one by one and packed files by
//! span. The metadata of a packed file is read from its pack when it is needed.

use crate::{
    archive::{
        file::ArchiveFile,
        packs::{self, PackLocation, Packs, SEGMENT_BYTES_MAX},
        spans::{Span, Spans},
    },
    files::{Files, FilesError},
};
use matrixai_protocol::Hash;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// The number of spans whose metadata is cached. Each takes at most 300 KB.
const CACHED_SPANS: usize = 16;

/// The metadata and the offset of each intact record of a span, by epoch.
type SpanTable = Arc<BTreeMap<u64, (ArchiveFile, u64)>>;

/// The archive directory and its index. Readers share it, because a file may move into a pack while
/// it is being read.
#[derive(Debug)]
pub(super) struct Storage {
    pub(super) files: Arc<dyn Files>,
    pub(super) dir: PathBuf,
    cluster_id: Hash,
    index: Mutex<Index>,
    /// The location of the next pack record. The lock is held while a batch is packed.
    end: Mutex<PackLocation>,
}

/// The archive files that are present. No epoch is both unpacked and packed.
#[derive(Debug, Default)]
pub(super) struct Index {
    pub(super) unpacked: BTreeMap<u64, ArchiveFile>,
    /// The epochs whose archive files are unpacked and small enough to pack.
    pub(super) packable: BTreeSet<u64>,
    pub(super) packed: Spans,
    /// The spans that were read most recently, newest first.
    cached: VecDeque<(Span, SpanTable)>,
}

impl Index {
    /// Records that an archive file is stored separately and has not been moved into a pack file.
    pub(super) fn add_unpacked(&mut self, segment: ArchiveFile) {
        self.forget(segment.epoch());
        self.unpacked.insert(segment.epoch(), segment);
        if segment.parts == 1 && segment.bytes <= SEGMENT_BYTES_MAX {
            self.packable.insert(segment.epoch());
        }
    }

    /// Records that a packable file has moved into a pack. Returns false if the file is not
    /// packable, for example because a reader has quarantined it.
    pub(super) fn move_to_pack(
        &mut self,
        epoch: u64,
        pack: u32,
        bytes: std::ops::Range<u64>,
    ) -> bool {
        let is_packable = self.packable.remove(&epoch);
        if is_packable {
            self.unpacked.remove(&epoch);
            self.packed.push(epoch, pack, bytes);
        }
        is_packable
    }

    /// Removes an archive file from the index, and returns it if it was unpacked.
    pub(super) fn forget(&mut self, epoch: u64) -> Option<ArchiveFile> {
        self.packable.remove(&epoch);
        self.packed.remove(epoch..=epoch);
        self.unpacked.remove(&epoch)
    }

    /// Returns the last epoch at or before `epoch` that has a file.
    pub(super) fn previous_epoch(&self, epoch: u64) -> Option<u64> {
        let packed = self.packed.at_most(epoch).map(|span| span.last.min(epoch));
        packed.max(self.unpacked.range(..=epoch).next_back().map(|(epoch, _)| *epoch))
    }

    /// Returns the first epoch at or after `epoch` that has a file.
    pub(super) fn next_epoch(&self, epoch: u64) -> Option<u64> {
        let unpacked = self.unpacked.range(epoch..).next().map(|(epoch, _)| *epoch);
        unpacked.into_iter().chain(self.packed.next_epoch(epoch)).min()
    }

    /// Returns the newest epoch in `from..=through` that has no file. `from` is at least 1.
    pub(super) fn newest_gap(&self, from: u64, through: u64) -> Option<u64> {
        let mut epoch = through;
        while epoch >= from {
            epoch = match self.packed.containing(epoch) {
                Some(span) => span.first.checked_sub(1)?,
                None if self.unpacked.contains_key(&epoch) => epoch - 1,
                None => return Some(epoch),
            };
        }
        None
    }

    /// Returns an epoch that may contain the entry `index`, if memory alone tells. Readers usually
    /// want a recent file, or the one that follows the file that they have just read.
    pub(super) fn likely_epoch(&self, index: u64) -> Option<u64> {
        let recent = self.unpacked.values().rev().take(CACHED_SPANS);
        let cached = self.cached.front().into_iter().flat_map(|(_, table)| table.values());
        let mut files = recent.chain(cached.map(|(segment, _)| segment));
        files.find(|segment| segment.contains(index)).map(ArchiveFile::epoch)
    }
}

impl Storage {
    pub(super) fn new(files: Arc<dyn Files>, dir: PathBuf, cluster_id: Hash) -> Arc<Self> {
        let end = Mutex::new(packs::next_pack(0));
        Arc::new(Self { files, dir, cluster_id, index: Mutex::default(), end })
    }

    pub(super) fn packs(&self) -> Packs<'_> {
        Packs { files: &*self.files, dir: &self.dir, cluster_id: self.cluster_id }
    }

    pub(super) fn index(&self) -> MutexGuard<'_, Index> {
        self.index.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn end(&self) -> MutexGuard<'_, PackLocation> {
        self.end.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the archive file of an epoch, with its location if it is packed. A record that turns
    /// out to be corrupt leaves the index, so that its file is fetched again.
    pub(super) fn find(
        &self,
        epoch: u64,
    ) -> Result<Option<(ArchiveFile, Option<PackLocation>)>, FilesError> {
        let index = self.index();
        let Some(span) = index.packed.containing(epoch) else {
            return Ok(index.unpacked.get(&epoch).map(|segment| (*segment, None)));
        };
        drop(index);
        if let Some((segment, offset)) = self.table(span)?.get(&epoch) {
            return Ok(Some((*segment, Some(PackLocation { pack: span.pack, offset: *offset }))));
        }
        let mut index = self.index();
        if index.packed.containing(epoch) == Some(span) {
            tracing::error!(epoch, pack = span.pack, "a packed archive file is corrupt");
            index.packed.remove(epoch..=epoch);
        }
        Ok(None)
    }

    /// Returns the file of the epoch that `choose` picks from the index. The choice is repeated if
    /// the file turns out to be corrupt.
    pub(super) fn find_by(
        &self,
        choose: impl Fn(&Index) -> Option<u64>,
    ) -> Result<Option<ArchiveFile>, FilesError> {
        loop {
            let Some(epoch) = choose(&self.index()) else { return Ok(None) };
            if let Some((segment, _)) = self.find(epoch)? {
                return Ok(Some(segment));
            }
        }
    }

    fn table(&self, span: Span) -> Result<SpanTable, FilesError> {
        let bytes = |span: &Span| (span.pack, span.start, span.end);
        let mut index = self.index();
        let at = index.cached.iter().position(|(cached, _)| bytes(cached) == bytes(&span));
        let cached = at.and_then(|at| index.cached.remove(at));
        let table = if let Some((_, table)) = cached {
            table
        } else {
            drop(index);
            let mut table = BTreeMap::new();
            let scanned = self.packs().scan(span.pack, span.start..span.end, |segment, bytes| {
                table.insert(segment.epoch(), (segment, bytes.start));
            });
            if let Err(error) = scanned
                && !matches!(error, FilesError::Missing { .. })
            {
                return Err(error);
            }
            index = self.index();
            Arc::new(table)
        };
        index.cached.truncate(CACHED_SPANS - 1);
        index.cached.push_front((span, table.clone()));
        Ok(table)
    }

    /// Locates an archive file that has disappeared from the directory. If the index does not list
    /// it as packed, another process has packed it, which happens when an audit reads the directory
    /// of a running coordinator.
    pub(super) fn search(&self, epoch: u64) -> Result<Option<PackLocation>, FilesError> {
        for pack in self.packs().numbers()?.into_iter().rev() {
            if self.index().packed.containing(epoch).is_some() {
                break;
            }
            self.packs().scan(pack, 0..u64::MAX, |segment, bytes| {
                // Later files are indexed too, because such a reader will need them next.
                if segment.epoch() >= epoch {
                    self.index().move_to_pack(segment.epoch(), pack, bytes);
                }
            })?;
        }
        Ok(self.find(epoch)?.and_then(|(_, location)| location))
    }
}
