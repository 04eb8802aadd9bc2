//! The thread that writes the statement index, downstream of the apply thread. Disk failures never
//! stop it. A failed batch is retried together with newer entries, and a corrupt index is
//! quarantined and replaced by an empty one that records the log entry from which it is complete.

use super::{
    limiter::QueueLimiter,
    location::{IndexLocation, Meta},
    runs::Rows,
    shared_index::{Reached, SharedIndex},
    store::StoreError,
};
use crate::{files::FilesError, telemetry::Metrics};
use matrixai_state::Movement;
use std::{
    sync::{
        Arc, PoisonError,
        mpsc::{Receiver, RecvTimeoutError},
    },
    time::{Duration, Instant},
};
use tokio::sync::watch;

/// The maximum number of queued movements over all entries, about 64 MiB.
pub(super) const QUEUE_MOVEMENTS: usize = 1 << 18;
/// The target batch size in movements. Small batches would be merged repeatedly.
const BATCH_MOVEMENTS: usize = QUEUE_MOVEMENTS / 8;
/// After a batch with fewer movements, the row buffer is freed, because only a busy cluster gains
/// from reusing it.
const BUSY_MOVEMENTS: usize = 1 << 10;
/// The maximum time that movements wait for a batch to fill, if no query needs them.
const BATCH_WAIT: Duration = Duration::from_millis(500);
/// The delay before a failed write is retried.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The number of consecutive write failures, other than a full disk, after which the index is
/// considered corrupt if other files can be written.
const FAILURES_MAX: u32 = 5;

/// The name under which the directory of the account statement index is reported when its disk is
/// full.
const DISK: &str = "history";

/// A message to the thread that writes the account statement index.
#[derive(Debug)]
pub(super) enum WriterMessage {
    Entry(Entry),
    /// The state was replaced by a snapshot at this log entry, with this total number of movements.
    Snapshot {
        index: u64,
        movements: u64,
    },
    /// A query is waiting, so the earlier messages should be written now.
    Flush,
}

/// The ledger movements (changes to accounts' money) that one applied log entry caused.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) index: u64,
    pub(super) now_ms: u64,
    pub(super) movements: Vec<Movement>,
}

pub(super) struct Writer {
    pub(super) index_files: Arc<SharedIndex>,
    pub(super) location: IndexLocation,
    pub(super) progress: watch::Sender<u64>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) limiter: Arc<QueueLimiter>,
}

impl Writer {
    pub(super) fn run(self, input: &Receiver<WriterMessage>) {
        let mut rows = Rows::default();
        while let Ok(first) = input.recv() {
            let mut batch = collect_batch(first, input);
            if !self.write_with_retries(&mut batch, input, &mut rows) {
                return;
            }
            let Batch { entries, index, movements, .. } = batch;
            self.limiter.release(entries, movements);
            if movements < BUSY_MOVEMENTS {
                rows = Rows::default();
            }
            self.metrics
                .history_lag
                .set(lag(self.metrics.applied_index.get().max(0).unsigned_abs(), index));
            self.progress.send_if_modified(|written| {
                let before = std::mem::replace(written, index.max(*written));
                before != *written
            });
        }
    }

    /// Writes a batch, retrying until it succeeds. Returns `false` only if the coordinator shuts
    /// down first.
    fn write_with_retries(
        &self,
        batch: &mut Batch,
        input: &Receiver<WriterMessage>,
        rows: &mut Rows,
    ) -> bool {
        let (mut failures, mut last_error) = (0, String::new());
        while let Err(error) = self.write(batch, rows) {
            let message = error.to_string();
            if last_error != message {
                tracing::error!(
                    error = message,
                    "cannot write the account statement index; retrying until the write succeeds"
                );
                last_error = message;
            }
            match &error {
                StoreError::File(error @ FilesError::NoSpace { .. }) => {
                    self.metrics.full_disks.record::<()>(DISK, Err(error));
                }
                StoreError::File(_) if failures < FAILURES_MAX => failures += 1,
                // Unreadable data or a persistent failure means that the index is corrupt.
                StoreError::File(_) | StoreError::Format(_) | StoreError::Damaged { .. } => {
                    match self.rebuild(&last_error) {
                        Ok(()) => {
                            failures = 0;
                            continue;
                        }
                        Err(error) => {
                            tracing::debug!(%error, "cannot create even an empty statement index")
                        }
                    }
                }
            }
            self.limiter.stalled(true);
            if !batch.wait(input) {
                return false;
            }
        }
        if !last_error.is_empty() {
            tracing::info!("writes to the account statement index have resumed");
            self.metrics.full_disks.record(DISK, Ok(()));
            self.limiter.stalled(false);
        }
        true
    }

    fn write(&self, batch: &Batch, rows: &mut Rows) -> Result<(), StoreError> {
        // The buffer may still hold rows from a failed attempt.
        rows.clear();
        let mut reached = self.index_files.lock_for_writing();
        let known = self.index_files.current();
        let mut meta = known.clone();
        for input in &batch.messages {
            match input {
                WriterMessage::Snapshot { index, movements } if *movements > meta.sequence => {
                    meta = Meta {
                        sequence: *movements,
                        complete_from: index.saturating_add(1),
                        ..meta
                    };
                    tracing::warn!(
                        index,
                        "the statement index has a gap up to this log entry, because a snapshot \
                         replaced those entries or the disk was full; it will be filled from the peers"
                    );
                }
                WriterMessage::Snapshot { .. } | WriterMessage::Flush => {}
                WriterMessage::Entry(Entry { index, now_ms, movements }) => {
                    for movement in movements {
                        // The movement was already indexed before the last restart.
                        if movement.sequence <= meta.sequence {
                            continue;
                        }
                        meta.sequence = movement.sequence;
                        rows.push(*index, *now_ms, movement)?;
                    }
                }
            }
        }
        if meta != known {
            let replaced = meta.runs.add(&self.index_files.store, rows)?;
            self.index_files.commit(meta, &replaced)?;
        }
        reached.index = reached.index.max(batch.index);
        reached.movements = reached.movements.max(batch.movement_count);
        Ok(())
    }

    /// Quarantines the index and starts an empty one, provided that the disk accepts writes at all.
    /// If it does not, the index is not at fault.
    fn rebuild(&self, reason: &str) -> Result<(), StoreError> {
        let reached = self.index_files.lock_for_writing();
        let mut known = self.index_files.meta.write().unwrap_or_else(PoisonError::into_inner);
        self.location.probe()?;
        tracing::error!(path = %self.location.dir.display(), reason, "the account statement index \
            is corrupt; quarantining it and starting a new one");
        self.metrics.history_rebuilds.inc();
        self.location.quarantine().map_err(|error| StoreError::Format(error.to_string()))?;
        let (_, empty) = self.location.open().map_err(StoreError::Format)?;
        let Reached { index, movements } = *reached;
        let complete_from = if movements > 0 { index.saturating_add(1) } else { 0 };
        *known = Meta { sequence: movements, complete_from, runs: known.runs.emptied(), ..empty };
        self.index_files.gap_opened.notify_one();
        Ok(())
    }
}

/// Closing the limiter wakes any producer that is waiting for capacity.
impl Drop for Writer {
    fn drop(&mut self) {
        self.limiter.close();
    }
}

/// The queued messages that are written to the account statement index in one batch.
#[derive(Default)]
struct Batch {
    messages: Vec<WriterMessage>,
    /// The newest log entry in the batch; 0 if there is none.
    index: u64,
    /// The total number of movements up to that entry, as far as the batch shows.
    movement_count: u64,
    entries: usize,
    movements: usize,
    flush_requested: bool,
}

/// Collects messages after `first` until the batch is large enough, a query needs it, or the
/// batching delay has passed.
fn collect_batch(first: WriterMessage, input: &Receiver<WriterMessage>) -> Batch {
    let mut batch = Batch::default();
    batch.add(first);
    let until = Instant::now() + BATCH_WAIT;
    while batch.movements < BATCH_MOVEMENTS {
        // Messages that are already queued are included even if a query is waiting.
        let wait = if batch.flush_requested {
            Duration::ZERO
        } else {
            until.saturating_duration_since(Instant::now())
        };
        match input.recv_timeout(wait) {
            Ok(input) => batch.add(input),
            Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => break,
        }
    }
    batch
}

impl Batch {
    fn add(&mut self, input: WriterMessage) {
        match &input {
            WriterMessage::Entry(entry) => {
                self.index = entry.index;
                self.movement_count =
                    entry.movements.last().map_or(self.movement_count, |newest| newest.sequence);
                self.entries += 1;
                self.movements += entry.movements.len();
            }
            WriterMessage::Snapshot { index, movements } => {
                (self.index, self.movement_count) = (*index, *movements)
            }
            WriterMessage::Flush => {
                self.flush_requested = true;
                return;
            }
        }
        self.messages.push(input);
    }

    /// Collects further messages until the retry delay has passed. Returns `false` if the
    /// coordinator is shutting down.
    fn wait(&mut self, input: &Receiver<WriterMessage>) -> bool {
        let until = Instant::now() + RETRY_DELAY;
        loop {
            match input.recv_timeout(until.saturating_duration_since(Instant::now())) {
                Ok(input) => self.add(input),
                Err(RecvTimeoutError::Timeout) => return true,
                Err(RecvTimeoutError::Disconnected) => return false,
            }
        }
    }
}

/// Returns the number of applied entries that are not yet indexed, for metrics.
pub(super) fn lag(applied: u64, written: u64) -> i64 {
    i64::try_from(applied.saturating_sub(written)).unwrap_or(i64::MAX)
}
