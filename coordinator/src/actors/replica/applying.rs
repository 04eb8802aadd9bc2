//! The thread that applies committed entries, publishes views, and hands news to those who keep them for people. When
//! the index of statements is full it waits here, and the replica's own bounds make that felt by whoever submits.

use super::{done::Done, keeping::Feed, scribing::ToScribe};
use crate::{
    events::{EventRing, Logged},
    history::History,
    replica::{AppliedBatch, Applier, EntryNews, Input},
    snapshots::Snapshots,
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
};
use tokio::sync::watch;

/// What the thread is told.
#[derive(Debug)]
pub(super) enum ToApplier {
    Apply {
        entries: Vec<Committed>,
        view: bool,
    },
    /// Replace the state by the snapshot of this index.
    Restore(u64),
}

/// What the thread owns.
#[derive(Debug)]
pub(super) struct Applying {
    pub(super) applier: Applier,
    pub(super) recent: Arc<RecentEntries>,
    pub(super) snapshots: Snapshots,
    pub(super) views: watch::Sender<Arc<State>>,
    pub(super) archive: Feed,
    pub(super) events: Arc<EventRing>,
    pub(super) history: Arc<History>,
    pub(super) metrics: Arc<Metrics>,
}

impl Applying {
    /// Starts it; it ends when the replica is gone.
    ///
    /// # Errors
    /// The system's, when it starts no thread.
    pub(super) fn start(
        self,
        queue: Receiver<ToApplier>,
        scribe: SyncSender<ToScribe>,
        done: Done,
    ) -> io::Result<JoinHandle<()>> {
        thread::Builder::new().name("apply".to_owned()).spawn(move || self.run(&queue, &scribe, &done))
    }

    fn run(mut self, queue: &Receiver<ToApplier>, scribe: &SyncSender<ToScribe>, done: &Done) {
        while let Ok(told) = queue.recv() {
            let ((batch, mut news), applied) = match told {
                ToApplier::Apply { entries, view } => (
                    self.metrics.apply_seconds.observe_closure_duration(|| self.applier.apply(&entries, view)),
                    entries,
                ),
                ToApplier::Restore(index) => match self.restore(index) {
                    Ok(batch) => {
                        drop(scribe.send(ToScribe::Anew(BlockHasher::after(self.applier.state()))));
                        ((batch, Vec::new()), Vec::new())
                    }
                    Err(why) => return done.stop(format!("restore the snapshot of entry {index}: {why}")),
                },
            };
            self.archive.closed(batch.closings());
            if let Some(view) = &batch.view {
                self.views.send_replace(view.clone());
            }
            // Before anybody is answered: he may ask for a signature at once.
            for (entry, decided) in applied.iter().zip(&batch.entries) {
                self.recent.push(DecidedEntry::new(entry.index, entry.data.clone(), decided.results.clone()));
            }
            // The replica goes on before people's indexes and the archive do.
            done.tell(Input::Applied(batch));
            for (_, of) in applied.iter().zip(&news).filter(|(entry, _)| self.metrics.has_led(entry.term)) {
                self.metrics.happenings.note(self.applier.state(), (of.index, of.now_ms), &of.events, &of.movements);
            }
            if !applied.is_empty() && self.applier.state().needs_block_hasher() {
                let landmarks = news.iter_mut().map(|news| news.landmark.take().map(|landmark| *landmark));
                // That thread ends before this one only with a panic, which it reports itself.
                drop(scribe.send(ToScribe::Entries(applied.iter().cloned().zip(landmarks).collect())));
            }
            if !applied.is_empty() {
                self.archive.applied(applied);
            }
            for EntryNews { index, now_ms, events, movements, .. } in news {
                self.events.push(events.into_iter().map(|event| Logged { index, now_ms, event }));
                self.history.record(index, now_ms, movements);
            }
        }
    }

    fn restore(&mut self, index: u64) -> Result<AppliedBatch, String> {
        let loaded = self.snapshots.load(index).map_err(|error| error.to_string())?;
        let members = Members::decode(&loaded.header.members).map_err(|error| error.to_string())?;
        self.events.skip_to(index);
        self.history.skip_to(index, loaded.state.state().movements());
        tracing::info!(index, "the state is restored from a coordinator's snapshot");
        Ok(self.applier.restore(loaded.state, &loaded.header, members))
    }
}
