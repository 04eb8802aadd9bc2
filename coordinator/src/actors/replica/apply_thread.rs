//! The thread that applies committed entries, publishes state views, and passes events and ledger
//! movements to the user-facing indexes. The thread blocks while the queue of the account statement
//! index is full, and the replica's own limits propagate that backpressure to clients.

use super::{
    archive_thread::ArchiveSender, block_hash_thread::BlockHashRequest,
    completion::CompletionSender, replay_time::ReplayTime,
};
use crate::{
    events::{EventRing, LoggedEvent},
    history::History,
    records::RecordStore,
    replica::{AppliedBatch, Applier, EntryOutput, Input},
    snapshots::SnapshotStore,
    telemetry::Metrics,
    witness::{DecidedEntry, RecentEntries},
};
use matrixai_consensus::{Committed, Members};
use matrixai_state::{State, blocks::hasher::BlockHasher};
use std::{
    io,
    sync::{
        Arc,
        mpsc::{Receiver, SyncSender},
    },
    thread::{self, JoinHandle},
    time::Instant,
};
use tokio::sync::watch;

/// A request to the thread that applies committed log entries.
#[derive(Debug)]
pub(super) enum ApplyRequest {
    Apply {
        entries: Vec<Committed>,
        view: bool,
    },
    /// Replaces the state with the snapshot at this log index.
    Restore(u64),
}

/// The state owned by the thread that applies committed log entries.
#[derive(Debug)]
pub(super) struct ApplyThread {
    pub(super) applier: Applier,
    pub(super) recent: Arc<RecentEntries>,
    pub(super) snapshots: SnapshotStore,
    pub(super) views: watch::Sender<Arc<State>>,
    pub(super) archive: ArchiveSender,
    pub(super) events: Arc<EventRing>,
    pub(super) history: Arc<History>,
    pub(super) records: Arc<RecordStore>,
    pub(super) replay_time: Arc<ReplayTime>,
    pub(super) metrics: Arc<Metrics>,
}

impl ApplyThread {
    /// Spawns the apply thread, which exits when the replica is dropped.
    ///
    /// # Errors
    /// Fails if the operating system cannot spawn a thread.
    pub(super) fn start(
        self,
        queue: Receiver<ApplyRequest>,
        block_hasher: SyncSender<BlockHashRequest>,
        done: CompletionSender,
    ) -> io::Result<JoinHandle<()>> {
        thread::Builder::new()
            .name("apply".to_owned())
            .spawn(move || self.run(&queue, &block_hasher, &done))
    }

    fn run(
        mut self,
        queue: &Receiver<ApplyRequest>,
        block_hasher: &SyncSender<BlockHashRequest>,
        done: &CompletionSender,
    ) {
        while let Ok(request) = queue.recv() {
            let mut is_snapshot_due = false;
            let ((mut batch, mut news), applied) = match request {
                ApplyRequest::Apply { entries, view } => {
                    let start = Instant::now();
                    let results = self.applier.apply(&entries, view);
                    self.metrics.apply_seconds.observe(start.elapsed().as_secs_f64());
                    let is_tolerant = self.applier.state().tolerates() > 0;
                    is_snapshot_due = self.replay_time.applied(start.elapsed(), is_tolerant);
                    (results, entries)
                }
                ApplyRequest::Restore(index) => match self.restore(index) {
                    Ok(batch) => {
                        drop(block_hasher.send(BlockHashRequest::Reset(BlockHasher::after(
                            self.applier.state(),
                        ))));
                        ((batch, Vec::new()), Vec::new())
                    }
                    Err(reason) => {
                        return done.stop(format!(
                            "cannot restore the snapshot at log entry {index}: {reason}"
                        ));
                    }
                },
            };
            self.archive.closed(batch.closings());
            // A query must find a job's records as soon as its view lacks the job.
            for entry in &mut batch.entries {
                self.records.add(std::mem::take(&mut entry.tiles));
            }
            if let Some(view) = &batch.view {
                self.views.send_replace(view.clone());
            }
            if batch.replaced.is_some() {
                self.records.state_replaced();
            }
            // Entries are recorded before any caller is answered, because a caller may immediately
            // request a signature for its result.
            for (entry, decided) in applied.iter().zip(&batch.entries) {
                let entry =
                    DecidedEntry::new(entry.index, entry.data.clone(), decided.results.clone());
                self.recent.push(entry, self.applier.state().tolerates() > 0);
            }
            // The replica is notified first, so that it does not wait for the user-facing indexes
            // and the archive.
            done.send(Input::Applied(batch));
            if is_snapshot_due {
                done.send(Input::SnapshotRequested);
            }
            for (_, of) in
                applied.iter().zip(&news).filter(|(entry, _)| self.metrics.has_led(entry.term))
            {
                self.metrics.activity.record(
                    self.applier.state(),
                    (of.index, of.now_ms),
                    &of.events,
                    &of.movements,
                );
            }
            if !applied.is_empty() && self.applier.state().needs_block_hasher() {
                let landmarks =
                    news.iter_mut().map(|news| news.landmark.take().map(|landmark| *landmark));
                // The block hashing thread exits before this one only after a panic, which it
                // reports itself.
                drop(block_hasher.send(BlockHashRequest::Entries(
                    applied.iter().cloned().zip(landmarks).collect(),
                )));
            }
            if !applied.is_empty() {
                self.archive.applied(applied);
            }
            for EntryOutput { index, now_ms, events, movements, .. } in news {
                self.events.push(events.into_iter().map(|event| LoggedEvent {
                    index,
                    now_ms,
                    event,
                }));
                self.history.record(index, now_ms, movements);
            }
        }
    }

    fn restore(&mut self, index: u64) -> Result<AppliedBatch, String> {
        let loaded = self.snapshots.load(index).map_err(|error| error.to_string())?;
        let members = Members::decode(&loaded.header.members).map_err(|error| error.to_string())?;
        self.events.skip_to(index);
        self.history.skip_to(index, loaded.state.state().movements());
        tracing::info!(index, "restored the state from another coordinator's snapshot");
        Ok(self.applier.restore(loaded.state, &loaded.header, members))
    }
}
