//! The account statement index: every ledger movement of every account, newest first, stored on
//! this coordinator's disk.
//!
//! The index is derived data. Each start-up replays the log after the newest snapshot, and
//! movements that are already indexed are recognised by their sequence number and skipped.
//! Movements from before a snapshot that was fetched from a peer, or from before the index was
//! lost, cannot be recovered. The index then records the log entry from which it is complete, and
//! every statement reports it. A dedicated thread writes the index through a bounded queue. The
//! apply thread blocks when the queue is full, which bounds the lag.
//!
//! If the disk rejects writes, the writer keeps its data and retries, and the apply thread does not
//! wait for it. Movements that arrive while the queue is full are then dropped, which leaves a gap
//! like the one before a snapshot.
//!
//! [`runs`] defines the layout of rows in files, and [`store`] manages the files.

mod copying;
mod limiter;
mod location;
mod runs;
mod shared_index;
mod statement;
mod store;
mod writer;

pub(crate) use copying::{complete_from, copy_index};
pub(crate) use statement::{HistoryError, MovementRecord, Statement};

use crate::{
    files::{Files, OsFiles},
    telemetry::Metrics,
};
use limiter::QueueLimiter;
use location::IndexLocation;
use matrixai_protocol::Hash;
use matrixai_state::{Movement, ids::AccountId};
use shared_index::SharedIndex;
use std::{
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, OnceLock, PoisonError, RwLock,
        mpsc::{SyncSender, sync_channel},
    },
    thread,
    time::Duration,
};
use tokio::{sync::watch, task::spawn_blocking, time::timeout};
use writer::{Entry, QUEUE_MOVEMENTS, Writer, WriterMessage, lag};

/// The maximum number of log entries queued for the index writer.
const QUEUE_ENTRIES: usize = 1_024;

/// The extra queue capacity for control messages, such as flush requests.
const QUEUE_CONTROL_SLOTS: usize = 64;

/// The interval at which a caller waiting for the index checks whether the disk has stalled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The time that a statement query waits for the index to catch up with its view.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum number of ledger movements in one page of an account statement.
pub(crate) const STATEMENT_MAX: usize = 1_000;

/// This coordinator's account statement index. Dropping it stops the writer thread.
#[derive(Debug)]
pub(crate) struct History {
    dir: PathBuf,
    files: Arc<dyn Files>,
    metrics: Arc<Metrics>,
    running: OnceLock<Running>,
}

#[derive(Debug)]
struct Running {
    index_files: Arc<SharedIndex>,
    queue: SyncSender<WriterMessage>,
    limiter: Arc<QueueLimiter>,
    /// The newest log index whose ledger movements have been written to the account statement
    /// index.
    written: watch::Receiver<u64>,
    /// The index of the newest dropped entry, and the total number of movements up to it.
    dropped: Mutex<Option<(u64, u64)>>,
}

impl Running {
    /// Asks the writer to flush up to log entry `index`, and returns a receiver that tracks its
    /// progress.
    fn request_flush(&self, index: u64) -> watch::Receiver<u64> {
        let written = self.written.clone();
        if *written.borrow() < index && !self.limiter.is_stalled() {
            // The request can be dropped if the queue is full, because a full queue is flushed
            // anyway.
            let _ = self.queue.try_send(WriterMessage::Flush);
        }
        written
    }
}

impl History {
    /// Creates an index that will be stored in the given directory. Nothing is opened until the
    /// cluster is known.
    pub(crate) fn new(dir: &Path, metrics: Arc<Metrics>) -> Self {
        Self { dir: dir.to_owned(), files: Arc::new(OsFiles), metrics, running: OnceLock::new() }
    }

    /// Opens the index and starts its writer, for a state at log entry `index` with `movements`
    /// movements. This must be called before later entries are applied. A directory that is
    /// corrupt, or that has another cluster or format, is renamed to `<directory>.quarantine` and a
    /// new index is started.
    ///
    /// # Errors
    /// Returns [`HistoryError::Open`] if even an empty index cannot be created.
    ///
    /// # Panics
    /// Panics if the index has already been started.
    pub(crate) fn start(
        &self,
        cluster_id: &Hash,
        index: u64,
        movements: u64,
    ) -> Result<(), HistoryError> {
        let failed = |what, reason| HistoryError::Open { what, path: self.dir.clone(), reason };
        let location = IndexLocation {
            dir: self.dir.clone(),
            files: self.files.clone(),
            cluster_id: *cluster_id,
        };
        let (store, meta) = match location.open() {
            Ok(opened) => opened,
            Err(reason) => {
                tracing::error!(path = %self.dir.display(), %reason, "the account statement index \
                    is unusable; quarantining it and starting a new one");
                self.metrics.history_rebuilds.inc();
                location.quarantine()?;
                location.open().map_err(|reason| failed("open statement index", reason))?
            }
        };
        let (queue, entries) = sync_channel(QUEUE_ENTRIES + QUEUE_CONTROL_SLOTS);
        let (progress, written) = watch::channel(0);
        let limiter = Arc::new(QueueLimiter::new(QUEUE_ENTRIES, QUEUE_MOVEMENTS));
        let index_files = Arc::new(SharedIndex { store, meta: RwLock::new(meta) });
        let (metrics, reached) = (self.metrics.clone(), (index, movements));
        let writer = Writer {
            index_files: index_files.clone(),
            location,
            progress,
            metrics,
            limiter: limiter.clone(),
            reached,
        };
        thread::Builder::new()
            .name("history".to_owned())
            .spawn(move || writer.run(&entries))
            .map_err(|error| failed("start the writer of", error.to_string()))?;
        let first = self
            .running
            .set(Running { index_files, queue, limiter, written, dropped: Mutex::default() })
            .is_ok();
        assert!(first, "the statement index is started once");
        self.skip_to(index, movements);
        Ok(())
    }

    /// Queues the movements of one applied entry. Every entry must be passed in log order, even
    /// without movements. Blocks while the queue is full, unless the disk has stalled, in which
    /// case the movements are dropped.
    ///
    /// # Panics
    /// Panics before [`History::start`], because the movements would be lost permanently.
    pub(crate) fn record(&self, index: u64, now_ms: u64, movements: Vec<Movement>) {
        let running =
            self.running.get().expect("the statement index starts before the log is replayed");
        let mut dropped = running.dropped.lock().unwrap_or_else(PoisonError::into_inner);
        if !running.limiter.acquire(movements.len()) {
            let made = movements.last().map(|movement| movement.sequence);
            if let Some(made) = made.or(dropped.map(|(_, made)| made)) {
                *dropped = Some((index, made));
            }
            return;
        }
        if let Some((index, movements)) = dropped.take() {
            let _stopped = running.queue.send(WriterMessage::Snapshot { index, movements });
        }
        // Sending fails only when the coordinator is shutting down.
        let _stopped = running.queue.send(WriterMessage::Entry(Entry { index, now_ms, movements }));
        self.metrics.history_lag.set(lag(index, *running.written.borrow()));
    }

    /// Records that the state was replaced by a snapshot at log entry `index`, with `movements`
    /// movements in total. Movements not yet indexed remain a permanent gap.
    ///
    /// # Panics
    /// Panics before [`History::start`].
    pub(crate) fn skip_to(&self, index: u64, movements: u64) {
        let running =
            self.running.get().expect("the statement index starts before the log is replayed");
        let _stopped = running.queue.send(WriterMessage::Snapshot { index, movements });
    }

    /// Blocks until all movements up to log entry `index` are durable in the index. It does not
    /// wait for a disk that rejects writes, because blocking log compaction is worse than a
    /// possible gap in statements. The calling thread must be allowed to block.
    pub(crate) fn wait_durable(&self, index: u64, runtime: &tokio::runtime::Handle) {
        let Some(running) = self.running.get() else { return };
        let mut written = running.request_flush(index);
        runtime.block_on(async {
            while !running.limiter.is_stalled()
                && timeout(POLL_INTERVAL, written.wait_for(|at| *at >= index)).await.is_err()
            {
            }
        });
    }

    /// Returns an account's movements before the sequence number `before` (0 for the newest),
    /// newest first. Waits until the index has reached log entry `index`.
    ///
    /// # Errors
    /// Returns [`HistoryError::Behind`] if the wait times out, and [`HistoryError::Unreadable`] if
    /// the disk fails.
    pub(crate) async fn statement(
        &self,
        account: AccountId,
        before: u64,
        limit: usize,
        index: u64,
    ) -> Result<Statement, HistoryError> {
        let running = self.running.get().ok_or(HistoryError::Stopped)?;
        let mut written = running.request_flush(index);
        match timeout(CATCH_UP_TIMEOUT, written.wait_for(|at| *at >= index)).await {
            Ok(Ok(_)) => {}
            Ok(Err(_)) => return Err(HistoryError::Stopped),
            Err(_) => {
                return Err(HistoryError::Behind {
                    written: *running.written.borrow(),
                    wanted: index,
                });
            }
        }
        let index_files = running.index_files.clone();
        let read =
            spawn_blocking(move || index_files.read(account, before, limit.min(STATEMENT_MAX)))
                .await;
        match read {
            Ok(Ok(statement)) => Ok(statement),
            Ok(Err(error)) => {
                tracing::error!(%error, "cannot read the account statement index");
                Err(HistoryError::Unreadable)
            }
            Err(_) => Err(HistoryError::Stopped),
        }
    }
}

#[cfg(test)]
fn record(index: u64, now_ms: u64, movement: Movement) -> MovementRecord {
    MovementRecord {
        sequence: movement.sequence,
        index,
        now_ms,
        account: movement.account,
        counterparty: movement.counterparty,
        cause: movement.cause.as_str().to_owned(),
        balance_change: movement.balance_change,
        held_change: movement.held_change,
        balance: movement.balance.units(),
        held: movement.held.units(),
        reference: movement.reference,
        memo: movement.memo.map(|memo| memo.to_string()).unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests;
