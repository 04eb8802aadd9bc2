//! Moves older archive files into packs, concurrently with readers and the writer.

use super::SealedFiles;
use crate::{
    archive::{
        packs::{self, SEGMENT_BYTES_MAX},
        spans::Spans,
    },
    files::FilesError,
};

/// The number of newest archive files that stay unpacked, so that a release that predates packs can
/// still find the end of the archive.
const UNPACKED_NEWEST: u64 = 2;
/// The limits on files and bytes packed per call, so that converting a large directory does not
/// delay writes to the Raft log.
const BATCH_SEGMENTS_MAX: usize = 512;
const BATCH_BYTES: usize = 4 << 20;

impl SealedFiles {
    /// Packs one batch of the oldest unpacked archive files and returns their number. Blocks on
    /// disk I/O.
    ///
    /// # Errors
    /// After a [`FilesError`], every archive file is still readable and the call can be repeated.
    pub fn pack(&self) -> Result<usize, FilesError> {
        let mut end = self.storage.end();
        let newest = self.storage.index().previous_epoch(u64::MAX).unwrap_or(0);
        let old = ..=newest.saturating_sub(UNPACKED_NEWEST);
        let epochs: Vec<u64> =
            self.storage.index().packable.range(old).take(BATCH_SEGMENTS_MAX).copied().collect();
        let (mut records, mut offsets) = (Vec::new(), Vec::new());
        for epoch in epochs {
            if records.len() >= BATCH_BYTES {
                break;
            }
            if let Some(record) = self.verified_record(epoch)? {
                let start = records.len() as u64;
                records.extend(record);
                offsets.push((epoch, start, records.len() as u64));
            }
        }
        if offsets.is_empty() {
            return Ok(0);
        }
        let previous = end.pack;
        let start = self.storage.packs().append(&mut end, &records)?;
        for (epoch, from, to) in &offsets {
            let bytes = start.offset + from..start.offset + to;
            let is_moved = self.storage.index().move_to_pack(*epoch, start.pack, bytes);
            if is_moved {
                // If a crash undoes this removal, the file is packed a second time.
                self.storage.files.remove(&self.path(*epoch, 0))?;
            }
        }
        if previous != start.pack
            && let Ok((spans, _)) = self.storage.packs().scan_spans(previous)
        {
            self.store_spans(previous, &spans);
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

    /// Stores the spans of a full pack. After a failure, the next start-up scans the pack instead.
    fn store_spans(&self, pack: u32, spans: &Spans) {
        if let Err(error) = self.storage.packs().store_spans(pack, spans) {
            tracing::debug!(%error, pack, "could not store the index of a pack");
        }
    }

    /// Indexes the archive files in packs. Only the newest pack is scanned, unless another lacks
    /// the list of its spans. An unpacked copy takes precedence, because the pack record may never
    /// have been synced.
    pub(super) fn load_packs(&self, may_write: bool) -> Result<(), FilesError> {
        let (packs, mut packed) = (self.storage.packs(), Spans::default());
        let numbers = packs.numbers()?;
        for pack in &numbers {
            let is_full = Some(pack) != numbers.last();
            if let Some(spans) = is_full.then(|| packs.stored_spans(*pack)).flatten() {
                packed.extend(spans);
                continue;
            }
            let (spans, end) = packs.scan_spans(*pack)?;
            if is_full && may_write {
                self.store_spans(*pack, &spans);
            }
            packed.extend(spans);
            *self.storage.end() = end;
        }
        let mut index = self.storage.index();
        for epoch in index.unpacked.keys() {
            packed.remove(*epoch..=*epoch);
        }
        index.packed = packed;
        Ok(())
    }
}
