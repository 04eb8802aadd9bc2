//! Finds and fills the gaps of the statement index, serves rows to peers that have one, and turns a
//! damaged run into a gap.
//!
//! The metadata records how many rows a run has, but not their sequence numbers. These are found by
//! reading the run, and are cached. The runs are in sequence order, so a binary search reads only a few.
//!
//! A change writes new run files and then replaces the metadata, as the writer does. A crash therefore
//! loses at most one batch, and the index itself shows where the repair continues.

use super::{
    location::Meta,
    runs::{Extent, Rows, Run, Runs},
    shared_index::SharedIndex,
    store::StoreError,
};
use std::{
    ops::Range,
    sync::{Arc, PoisonError},
};

/// The maximum number of rows that a peer sends at once, about 2.7 MB.
pub(super) const BATCH_ROWS: u64 = 1 << 14;
/// The maximum size of those rows in bytes.
pub(super) const BATCH_BYTES: usize = 8 << 20;

impl SharedIndex {
    /// Returns the sequence numbers of the next batch to fetch, which is the end of the newest gap.
    pub(super) fn missing(&self) -> Result<Option<Range<u64>>, StoreError> {
        let meta = self.current();
        if meta.complete_from == 0 {
            return Ok(None);
        }
        Ok(self.newest_gap(&meta)?.map(last_batch))
    }

    /// Returns the encoded rows of a range in sequence order, from the last gap in it to its end.
    pub(super) fn serve(&self, range: Range<u64>) -> Result<Vec<u8>, StoreError> {
        let (runs, range) = (self.current().runs, last_batch(range));
        let Some(last) = range.clone().next_back() else { return Ok(Vec::new()) };
        let newest = self.position(&runs, last)?;
        let Some(run) = runs.list().get(newest) else { return Ok(Vec::new()) };
        // The peers of a cluster with a permanent gap keep asking, so this answer must be cheap.
        if !self.extent(run)?.ranges.iter().any(|held| held.contains(&last)) {
            return Ok(Vec::new());
        }
        let mut rows = Rows::default();
        for run in runs.list()[..=newest].iter().skip(self.position(&runs, range.start)?) {
            run.read_range(&self.store, &range, &mut rows)?;
        }
        Ok(rows.encode_consecutive(range.end, BATCH_BYTES))
    }

    /// Adds verified rows at the end of the newest gap. Returns `false`, and adds nothing, if they do
    /// not belong there, because another gap has opened since they were requested.
    pub(super) fn insert(&self, mut rows: Rows) -> Result<bool, StoreError> {
        let _writing = self.lock_for_writing();
        let mut meta = self.current();
        let (Some(gap), Some(Extent { ranges, first_index })) =
            (self.newest_gap(&meta)?, rows.extent()?)
        else {
            return Ok(false);
        };
        let first = match ranges.as_slice() {
            [range] if range.end == gap.end && range.start >= gap.start => range.start,
            _ => return Ok(false),
        };
        let position = self.position(&meta.runs, first)?;
        let is_inside_run = match meta.runs.list().get(position) {
            Some(run) => self.extent(run)?.first() < first,
            None => false,
        };
        let split_at = is_inside_run.then_some(first);
        let replaced = meta.runs.insert(&self.store, position, split_at, &mut rows)?;
        // The batch may begin in the middle of a log entry's movements.
        meta.complete_from = match meta.runs.rows() == meta.sequence {
            true => 0,
            false => meta.complete_from.min(first_index.saturating_add(1)),
        };
        self.commit(meta, &replaced)?;
        Ok(true)
    }

    /// Removes the run that an error reports as damaged, so that its rows are fetched like any other gap.
    /// Returns whether it did.
    pub(super) fn discard_damaged(&self, error: &StoreError) -> Result<bool, StoreError> {
        let StoreError::Damaged { run: id, .. } = *error else { return Ok(false) };
        let reached = self.lock_for_writing();
        let mut meta = self.current();
        // A file is also missing if its run has been merged since the caller read the metadata.
        let Some(position) = meta.runs.list().iter().position(|run| run.id == id) else {
            return Ok(false);
        };
        let successor = meta.runs.list().get(position + 1).and_then(|run| self.extent(run).ok());
        let last_affected = match successor {
            Some(successor) => successor.first_index,
            // After a restart the index is ahead of the replay, so its last log entry is not known yet.
            None if meta.sequence > reached.movements => return Ok(false),
            None => reached.index,
        };
        meta.runs.remove(position);
        meta.complete_from = meta.complete_from.max(last_affected.saturating_add(1));
        self.commit(meta, &[])?;
        if let Err(error) = self.store.quarantine(id) {
            tracing::debug!(%error, "could not keep the damaged statement file");
        }
        Ok(true)
    }

    /// Returns the newest range of sequence numbers that has no rows.
    fn newest_gap(&self, meta: &Meta) -> Result<Option<Range<u64>>, StoreError> {
        let runs = meta.runs.list();
        // This is the first sequence number of the runs from a position on, if they have no gap.
        let gapless_start = |position: usize| {
            let rows: u64 = runs[position..].iter().map(|run| run.rows).sum();
            meta.sequence.saturating_add(1).saturating_sub(rows)
        };
        let complete = partition_point(runs.len(), |position| {
            Ok(self.extent(&runs[position])?.first() < gapless_start(position))
        })?;
        let mut gap = 1..gapless_start(complete);
        if let Some(run) = runs[..complete].last() {
            for held in self.extent(run)?.ranges.iter().rev() {
                if held.end < gap.end {
                    gap.start = held.end;
                    break;
                }
                gap.end = held.start;
            }
        }
        Ok((!gap.is_empty()).then_some(gap))
    }

    /// Returns the position of the first run that has this sequence number or a higher one.
    fn position(&self, runs: &Runs, sequence: u64) -> Result<usize, StoreError> {
        let runs = runs.list();
        partition_point(runs.len(), |position| Ok(self.extent(&runs[position])?.end() <= sequence))
    }

    fn extent(&self, run: &Run) -> Result<Arc<Extent>, StoreError> {
        let cache = || self.extents.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(extent) = cache().get(&run.id) {
            return Ok(Arc::clone(extent));
        }
        let extent = Arc::new(run.extent(&self.store)?);
        cache().insert(run.id, Arc::clone(&extent));
        Ok(extent)
    }
}

fn last_batch(range: Range<u64>) -> Range<u64> {
    range.start.max(range.end.saturating_sub(BATCH_ROWS))..range.end
}

/// Works like [`slice::partition_point`] on the positions up to `len`, with a predicate that can fail.
fn partition_point(
    len: usize,
    is_before: impl Fn(usize) -> Result<bool, StoreError>,
) -> Result<usize, StoreError> {
    let (mut low, mut high) = (0, len);
    while low < high {
        let middle = low.midpoint(high);
        if is_before(middle)? {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    Ok(low)
}
