//! Copies the statement index as it was at a snapshot, while its coordinator keeps writing it.
//!
//! The copy must end exactly at the snapshot. A restored cluster uses the later sequence numbers again,
//! and its statements would otherwise show the lost movements instead of the new ones.

use super::{
    location::{IndexLocation, Meta},
    runs::Rows,
    store::{Store, StoreError},
};
use crate::files::OsFiles;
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
    let mut complete_from = 0;
    loop {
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
        // The coordinator may fill a gap after the copy has passed it, so the highest value counts.
        complete_from = meta.complete_from.max(complete_from);
        match copy.extend(&store, &meta, movements) {
            Ok(()) => break,
            // The coordinator has merged a run into a newer one meanwhile.
            Err(StoreError::Damaged { run, .. }) if !source.read()?.1.runs.ids().contains(&run) => {
            }
            Err(error) => return Err(error.to_string()),
        }
    }
    end_at(&copy.store, Meta { complete_from, ..copy.meta }, (index, movements))
}

/// Removes all but the first `movements` movements, which are those up to log entry `index`, from the index
/// of a stopped coordinator. The next start-up deletes the files that are no longer used.
///
/// # Errors
/// Fails, and leaves the index as it was, if it is damaged or cannot be written.
pub(crate) fn truncate_index(
    dir: &Path,
    cluster_id: Hash,
    (index, movements): (u64, u64),
) -> Result<(), String> {
    let location = IndexLocation { dir: dir.into(), files: Arc::new(OsFiles), cluster_id };
    let (store, mut meta) = location.read()?;
    if meta.sequence <= movements {
        return Ok(());
    }
    let mut kept = Rows::default();
    while kept.len() == 0
        && let Some(run) = meta.runs.list().last().copied()
    {
        run.read_range(&store, &(1..movements + 1), &mut kept)
            .map_err(|error| error.to_string())?;
        meta.runs.remove(meta.runs.list().len() - 1);
    }
    meta.runs.add(&store, &mut kept).map_err(|error| error.to_string())?;
    end_at(&store, meta, (index, movements))
}

/// Writes the metadata of an index whose runs have no rows after log entry `index`.
fn end_at(store: &Store, meta: Meta, (index, movements): (u64, u64)) -> Result<(), String> {
    let complete_from = match meta.runs.rows() == movements {
        true => 0,
        false => meta.complete_from.min(index.saturating_add(1)),
    };
    let meta = Meta { sequence: movements, complete_from, ..meta };
    let bytes = postcard::to_vec(&meta).map_err(|error| error.to_string())?;
    store.write_metadata(&bytes).map_err(|error| error.to_string())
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
    /// Appends the source's rows up to the sequence number `last`.
    fn extend(&mut self, store: &Store, meta: &Meta, last: u64) -> Result<(), StoreError> {
        for run in meta.runs.list() {
            if self.done.contains(&run.id) {
                continue;
            }
            let mut rows = Rows::default();
            run.read_range(store, &(self.meta.sequence + 1..last.saturating_add(1)), &mut rows)?;
            self.meta.sequence = rows.newest().unwrap_or(self.meta.sequence);
            let merged = self.meta.runs.add(&self.store, &mut rows)?;
            self.store.remove(&merged)?;
            self.done.insert(run.id);
        }
        Ok(())
    }
}
