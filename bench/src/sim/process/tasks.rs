//! Runs the background tasks of a simulated process in the same way as the product's threads.

use super::{Output, Process, Task, ToApply};
use matrixai_consensus::{Committed, LogWriter as _, Members, StoreError, Write};
use matrixai_coordinator::{
    replica::{AppliedBatch, Input},
    snapshots::{
        SnapshotRef, SnapshotStore,
        fetch::{CHUNK_BYTES, SnapshotChunk, SnapshotDownload},
    },
};
use matrixai_state::{Applied, State, blocks::hasher::BlockHasher};
use std::{collections::VecDeque, sync::Arc};

impl Process {
    pub(super) fn task(&mut self, task: Task, known: u64, out: &mut Vec<Output>) -> Option<Input> {
        match task {
            Task::WriteLog => self.write_log(out),
            Task::AcknowledgeWrite(number) => Some(Input::Written { number }),
            Task::Apply => match self.applying.pop_front()? {
                ToApply::Entries { entries, view } => {
                    Some(Input::Applied(self.apply(entries, view, known, out)))
                }
                ToApply::Restore(index) => self.restore(index, out),
            },
            Task::SaveSnapshot => {
                let (header, view) = self.saving.pop_front()?;
                Some(match self.snapshots.save(&header, &view) {
                    Ok(reference) => {
                        out.push(Output::Saved(header.index));
                        Input::SnapshotSaved { header, reference }
                    }
                    Err(error) => Input::SnapshotFailed { reason: error.to_string() },
                })
            }
            Task::ComputeRoot => {
                let due = self.roots.pop_front()?;
                let root = due.view.root();
                out.push(Output::Root { epoch: due.epoch, root });
                Some(Input::RootComputed { epoch: due.epoch, index: due.index, root })
            }
            Task::Archive => {
                self.archive(out);
                None
            }
        }
    }

    /// Writes all pending log entries with a single sync (group commit).
    fn write_log(&mut self, out: &mut Vec<Output>) -> Option<Input> {
        if self.refused {
            return None;
        }
        let writes: Vec<Write> = self.writes.drain(..).collect();
        let number = writes.last()?.number();
        match self.writer.write(&writes) {
            Ok(()) => {
                // The acknowledgement is a separate task, so that a crash can occur between the
                // sync and the messages that depend on it.
                out.push(Output::Later(Task::AcknowledgeWrite(number)));
                None
            }
            Err(error) => {
                if matches!(error, StoreError::NoSpace { .. }) {
                    self.refused = true;
                    self.writes = VecDeque::from(writes);
                }
                Some(Input::WriteFailed { error })
            }
        }
    }

    /// Applies entries. Entries that another node has already applied run as one batch, as in the
    /// product, and new ones run individually, so that the checkers can inspect the states around
    /// each. The replica still sees a single batch and receives a view only where the product would
    /// provide one.
    fn apply(
        &mut self,
        entries: Vec<Committed>,
        view: bool,
        known_through: u64,
        out: &mut Vec<Output>,
    ) -> AppliedBatch {
        if !entries.is_empty() {
            self.archiving.push_back(entries.clone());
            out.push(Output::Later(Task::Archive));
        }
        let mut known = entries;
        let fresh = known.split_off(known.partition_point(|entry| entry.index <= known_through));
        let mut all = self.apply_together(known, false, out);
        for entry in fresh {
            let next = self.apply_together(vec![entry], true, out);
            all.entries.extend(next.entries);
            all = AppliedBatch {
                entries: all.entries,
                root_due: next.root_due.or(all.root_due),
                view: next.view.or(all.view),
                ..next
            };
        }
        all.view = (view || all.view.is_some()).then(|| self.newest());
        all
    }

    /// Applies a batch of entries. If the states around it are to be inspected, the batch must hold
    /// a single entry.
    fn apply_together(
        &mut self,
        entries: Vec<Committed>,
        inspected: bool,
        out: &mut Vec<Output>,
    ) -> AppliedBatch {
        let before = inspected.then(|| self.newest());
        let (batch, news) = self.applier.apply(&entries, false);
        if let Some(view) = &batch.view {
            self.newest = view.clone();
        }
        batch.closings().for_each(|(epoch, index)| self.archiver.record_closing(epoch, index));
        let states = before.map(|before| (before, self.newest()));
        for ((entry, applied), news) in entries.into_iter().zip(&batch.entries).zip(news) {
            let landmark = news.landmark.map(|landmark| *landmark);
            self.found = self.block_tracker.feed(entry.index, &entry.data, landmark).or(self.found);
            let applied =
                Applied { events: news.events, movements: news.movements, ..applied.clone() };
            out.push(Output::Applied { entry, applied, states: states.clone() });
        }
        batch
    }

    /// Returns a shared copy of the applier's current state.
    fn newest(&mut self) -> Arc<State> {
        if self.newest.index() != self.applier.state().index() {
            self.newest = Arc::new(self.applier.state().clone());
        }
        self.newest.clone()
    }

    fn restore(&mut self, index: u64, out: &mut Vec<Output>) -> Option<Input> {
        let restored =
            self.snapshots.load(index).map_err(|error| error.to_string()).and_then(|loaded| {
                let members =
                    Members::decode(&loaded.header.members).map_err(|error| error.to_string())?;
                Ok(self.applier.restore(loaded.state, &loaded.header, members))
            });
        match restored {
            Ok(batch) => {
                self.block_tracker = BlockHasher::after(self.applier.state());
                out.push(Output::Restored(index));
                Some(Input::Applied(batch))
            }
            Err(reason) => {
                out.push(Output::Stop(format!("restore the snapshot of entry {index}: {reason}")));
                None
            }
        }
    }
}

/// Copies up to `pieces` pieces of a snapshot from one disk to another, and returns whether the
/// snapshot is complete and installed.
///
/// # Errors
/// Fails if the receiving disk fails.
pub fn copy_snapshot(
    from: &SnapshotStore,
    to: &SnapshotStore,
    reference: &SnapshotRef,
    pieces: usize,
) -> Result<bool, String> {
    let mut arriving =
        SnapshotDownload::begin(to, reference.clone()).map_err(|error| error.to_string())?;
    for _ in 0..pieces {
        let Some(offset) = arriving.next() else { break };
        let Ok(bytes) = from.read(reference, offset, CHUNK_BYTES) else { return Ok(false) };
        arriving.append(&SnapshotChunk::new(offset, bytes)).map_err(|error| error.to_string())?;
    }
    if arriving.next().is_some() {
        return Ok(false);
    }
    arriving.install().map(|()| true).map_err(|error| error.to_string())
}
