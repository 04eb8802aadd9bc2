//! The account statement index: every ledger movement of every account, newest first, stored on
//! this coordinator's disk.
//!
//! The index is derived data. Each start-up replays the log after the newest snapshot, and
//! movements that are already indexed are recognised by their sequence number and skipped.
//! Movements from before a snapshot that was fetched from a peer, or from before the index was
//! lost, leave a gap. The index then records the log entry from which it is complete, and every
//! statement reports it until [`repair`] has fetched the missing movements from the peers. A
//! dedicated thread writes the index through a bounded queue. The apply thread blocks when the
//! queue is full, which bounds the lag.
//!
//! If the disk rejects writes, the writer keeps its data and retries, and the apply thread does not
//! wait for it. Movements that arrive while the queue is full are then dropped, which leaves a gap
//! like the one before a snapshot.
//!
//! [`runs`] defines the layout of rows in files, and [`store`] manages the files.

mod copying;
mod gaps;
mod limiter;
mod location;
mod offers;
pub(crate) mod repair;
mod runs;
mod shared_index;
mod statement;
mod store;
mod writer;

pub(crate) use copying::{complete_from, copy_index, truncate_index};
pub(crate) use statement::{HistoryError, MovementRecord, Statement};

use crate::{
    files::{Files, OsFiles},
    telemetry::Metrics,
};
use limiter::QueueLimiter;
use location::IndexLocation;
use matrixai_protocol::Hash;
use matrixai_state::{Movement, ids::AccountId};
use runs::Rows;
use shared_index::{Reached, SharedIndex};
use std::{
    ops::Range,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, OnceLock, PoisonError,
        mpsc::{SyncSender, sync_channel},
    },
    thread,
    time::Duration,
};
use store::StoreError;
use tokio::{
    sync::{Semaphore, watch},
    task::spawn_blocking,
    time::timeout,
};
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

/// The maximum number of peers' requests that are served at once. Each may read a run of 65 MB.
const PEER_READS_MAX: usize = 2;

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
    peer_reads: Arc<Semaphore>,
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
        let index_files = Arc::new(SharedIndex::new(store, meta, Reached { index, movements }));
        let writer = Writer {
            index_files: index_files.clone(),
            location,
            progress,
            metrics: self.metrics.clone(),
            limiter: limiter.clone(),
        };
        thread::Builder::new()
            .name("history".to_owned())
            .spawn(move || writer.run(&entries))
            .map_err(|error| failed("start the writer of", error.to_string()))?;
        let first = self
            .running
            .set(Running {
                index_files,
                queue,
                limiter,
                written,
                dropped: Mutex::default(),
                peer_reads: Arc::new(Semaphore::new(PEER_READS_MAX)),
            })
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
    /// movements in total. Movements not yet indexed leave a gap.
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
    /// the disk fails. A damaged run then becomes a gap, so later statements succeed.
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
        self.with_index(move |index| index.read(account, before, limit.min(STATEMENT_MAX))).await
    }

    /// Answers a peer's request for the rows with these sequence numbers.
    ///
    /// # Errors
    /// Returns [`HistoryError::Unreadable`] if the disk fails.
    pub(crate) async fn serve(&self, sequences: Range<u64>) -> Result<Vec<u8>, HistoryError> {
        let reads = self.running.get().ok_or(HistoryError::Stopped)?.peer_reads.clone();
        let permit = reads.acquire_owned().await.map_err(|_| HistoryError::Stopped)?;
        self.with_index(move |index| {
            let _permit = permit;
            index.serve(sequences)
        })
        .await
    }

    /// Returns the sequence numbers that should be fetched next, if the index has a gap.
    async fn missing(&self) -> Result<Option<Range<u64>>, HistoryError> {
        self.with_index(SharedIndex::missing).await
    }

    /// Stores verified rows at the end of the newest gap, and returns whether they belonged there.
    async fn insert(&self, rows: Rows) -> Result<bool, HistoryError> {
        self.with_index(move |index| index.insert(rows)).await
    }

    /// Waits until a gap has opened since the last call.
    async fn gap_opened(&self) {
        match self.running.get() {
            Some(running) => running.index_files.gap_opened.notified().await,
            None => std::future::pending().await,
        }
    }

    /// Runs a function on a thread that may block, and discards a damaged run that it meets.
    async fn with_index<T: Send + 'static>(
        &self,
        work: impl FnOnce(&SharedIndex) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, HistoryError> {
        let index = self.running.get().ok_or(HistoryError::Stopped)?.index_files.clone();
        let metrics = self.metrics.clone();
        let run =
            move || {
                work(&index).map_err(|error| {
                match index.discard_damaged(&error) {
                    Ok(true) => {
                        metrics.history_rebuilds.inc();
                        tracing::error!(%error, "a file of the account statement index has been \
                            quarantined; its movements will be fetched from the peers");
                    }
                    Ok(false) => tracing::warn!(%error, "cannot use the account statement index"),
                    Err(cause) => tracing::error!(%error, %cause, "cannot quarantine a file of the \
                        account statement index"),
                }
                HistoryError::Unreadable
            })
            };
        spawn_blocking(run).await.map_err(|_| HistoryError::Stopped)?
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
mod repair_tests;
#[cfg(test)]
mod tests;
