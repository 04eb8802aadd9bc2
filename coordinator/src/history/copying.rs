//! Copies the statement index as it was at a snapshot, while its coordinator keeps writing it.
//!
//! The copy must end exactly at the snapshot. A restored cluster uses the later sequence numbers again,
//! and its statements would otherwise show the lost movements instead of the new ones.

use super::{
    location::{IndexLocation, Meta},
    store::{Store, StoreError},
};
use crate::files::{FilesError, OsFiles};
use matrixai_protocol::Hash;
use std::{
    collections::BTreeSet,
    path::Path,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

/// The time for which a copy waits until the index has reached the snapshot.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Copies the first `movements` movements, which are those up to log entry `index`, to a new index.
///
/// # Errors
/// Fails if the source is damaged or does not reach that entry in time, or if the copy cannot be written.
pub(crate) fn copy_index(
    source: &Path,
    target: &Path,
    cluster_id: Hash,
    (index, movements): (u64, u64),
) -> Result<(), String> {
    let at = |dir: &Path| IndexLocation { dir: dir.into(), files: Arc::new(OsFiles), cluster_id };
    let (source, (store, meta)) = (at(source), at(target).open()?);
    let (mut copy, started) = (Destination { store, meta, done: BTreeSet::new() }, Instant::now());
    let complete_from = loop {
        let (store, meta) = source.read()?;
        if meta.sequence < movements {
            if started.elapsed() > CATCH_UP_TIMEOUT {
                return Err(format!(
                    "they end before log entry {index}: check that the coordinator is running and \
                     has caught up"
                ));
            }
            thread::sleep(POLL_INTERVAL);
            continue;
        }
        match copy.extend(&store, &meta, movements) {
            Ok(()) => break meta.complete_from,
            // The coordinator has merged a run into a newer one meanwhile.
            Err(StoreError::File(FilesError::Missing { .. }))
                if source.read()?.1.runs != meta.runs => {}
            Err(error) => return Err(error.to_string()),
        }
    };
    let complete_from = complete_from.min(index.saturating_add(1));
    let meta = Meta { sequence: movements, complete_from, ..copy.meta };
    let bytes = postcard::to_allocvec(&meta).map_err(|error| error.to_string())?;
    copy.store.write_metadata(&bytes).map_err(|error| error.to_string())
}

/// Returns the log entry from which an index has all movements, or 0 if it has no gap.
///
/// # Errors
/// Fails if the index is damaged or belongs to another cluster.
pub(crate) fn complete_from(dir: &Path, cluster_id: Hash) -> Result<u64, String> {
    let location = IndexLocation { dir: dir.into(), files: Arc::new(OsFiles), cluster_id };
    Ok(location.read()?.1.complete_from)
}

/// The index that is being written.
struct Destination {
    store: Store,
    meta: Meta,
    /// The ids of the source's runs that have been copied.
    done: BTreeSet<u64>,
}

impl Destination {
    /// Appends the source's rows up to the sequence number `last`. Runs with higher ids hold newer rows.
    fn extend(&mut self, store: &Store, meta: &Meta, last: u64) -> Result<(), StoreError> {
        for id in meta.runs.ids() {
            if self.done.contains(&id) {
                continue;
            }
            let mut rows = meta.runs.select(store, id, &(self.meta.sequence + 1..=last))?;
            self.meta.sequence = rows.newest().unwrap_or(self.meta.sequence);
            let merged = self.meta.runs.add(&self.store, &mut rows)?;
            self.store.remove(&merged)?;
            self.done.insert(id);
        }
        Ok(())
    }
}
