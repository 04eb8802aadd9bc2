//! The replica's interaction with the applier: sending it entries, handling its results, and
//! answering reads from its views.

use super::{
    Replica,
    applier::{AppliedBatch, StateReplacement},
    types::{Io, ReadRefusal, ReaderId},
};
use crate::{
    certification,
    core::Event,
    plants::{Plant, planted},
    quorum::Role,
    reads::ReadMode,
};
use matrixai_consensus::{Committed, LogStore};

/// The memory overhead of an entry beyond its payload, in bytes.
const ENTRY_OVERHEAD_BYTES: usize = 64;

impl<S: LogStore> Replica<S> {
    /// Sends committed log entries to the applier, which applies them to the state machine.
    pub(super) fn apply(&mut self, mut entries: Vec<Committed>, now: u64) {
        let Some(due) = self.snapshot_due.filter(|due| *due >= self.views.sent_through) else {
            return self.send_batch(entries, now);
        };
        // All voters must take their snapshot of the same state, so a batch with a view ends at its index.
        let later = entries.split_off(entries.partition_point(|entry| entry.index <= due));
        self.send_batch(entries, now);
        if due == self.views.sent_through {
            self.request_view(now);
        }
        self.send_batch(later, now);
        self.take_due_snapshot(now);
    }

    /// Takes the snapshot that the leader has asked for, if the newest view is at its index.
    fn take_due_snapshot(&mut self, now: u64) {
        if self
            .snapshot_due
            .take_if(|due| *due <= self.views.newest.index())
            .is_some_and(|due| due == self.views.newest.index())
        {
            self.compaction.snapshot_requested();
            self.take_snapshot(now);
        }
    }

    fn send_batch(&mut self, entries: Vec<Committed>, now: u64) {
        let Some(last) = entries.last() else { return };
        let bytes = entries.iter().map(|entry| entry.data.len() + ENTRY_OVERHEAD_BYTES).sum();
        self.views.record_batch(last.index, bytes);
        let view = self.wants_view(now);
        if view {
            self.views.record_request(now);
        }
        self.work.push(Io::Apply { entries, view });
    }

    /// Asks the applier to load the snapshot at `index`, which always produces a view.
    pub(super) fn restore(&mut self, index: u64, now: u64) {
        // The restore is tracked as a batch, because its completion is handled like any other
        // batch's.
        self.views.record_batch(index, 0);
        self.views.record_request(now);
        self.work.push(Io::Restore { index });
    }

    /// Requests a view of the entries that were sent without one, if a view is now needed.
    pub(super) fn request_view(&mut self, now: u64) {
        if self.views.requested_through < self.views.sent_through && self.wants_view(now) {
            self.views.record_batch(self.views.sent_through, 0);
            self.views.record_request(now);
            self.work.push(Io::Apply { entries: Vec::new(), view: true });
        }
    }

    fn wants_view(&self, now: u64) -> bool {
        self.views.is_old(now)
            || self.reads.confirmed_through() > self.views.requested_through
            || self.compaction.is_due(now)
            || self.barriers.is_waiting()
            || self.snapshot_due == Some(self.views.sent_through)
    }

    pub(super) fn applied(&mut self, batch: AppliedBatch, now: u64) {
        let AppliedBatch { index, view, entries, term, members, root_due, replaced } = batch;
        let bytes = self.views.applied(index);
        self.node.applied(index);
        self.compaction.applied(index, bytes, term, members);
        if root_due.is_some() {
            self.root_due = root_due;
            self.compute_root();
        }
        match replaced {
            Some(StateReplacement::Snapshot) => self.compaction.saved(index),
            // A snapshot is requested so that a restart does not have to repeat the change of
            // rules.
            Some(StateReplacement::Rules) => self.compaction.snapshot_requested(),
            None => {}
        }
        if let Some(view) = &view {
            self.views.newest = view.clone();
            if view.tolerates() > 0 {
                self.node.set_target(certification::target(view));
            }
            self.take_due_snapshot(now);
        }
        let event = match view {
            Some(state) if replaced.is_some() => Event::Restored { state },
            state => Event::Applied { state, entries },
        };
        self.event(event, now);
        self.answer_reads();
    }

    pub(super) fn read(&mut self, reader: ReaderId, mode: ReadMode, now: u64) {
        let unconfirmed = planted(Plant::ReadUnconfirmed) && self.raft_status.role == Role::Leader;
        if self.views.newest.is_former() {
            self.work.push(Io::RefuseRead { reader, reason: ReadRefusal::Upgrading });
        } else if self.reads.is_fresh(mode, now) || unconfirmed {
            self.work.push(Io::View { readers: vec![reader], view: self.views.newest.clone() });
        } else if let Err(reader) = self.reads.add(reader, now) {
            self.work.push(Io::RefuseRead { reader, reason: ReadRefusal::Full });
        }
    }

    /// Sends a ReadIndex request on behalf of the waiting reads.
    pub(super) fn request_read_index(&mut self, now: u64) {
        let Some(context) = self.reads.next_request(now) else { return };
        // A rejected request is handled like a lost one: it is repeated after a delay.
        if let Err(error) = self.node.read_index(context) {
            tracing::trace!(%error, "a ReadIndex request was rejected and will be retried");
        }
    }

    pub(super) fn answer_reads(&mut self) {
        let readers: Vec<ReaderId> = self.reads.ready(self.views.newest.index());
        if !readers.is_empty() {
            self.work.push(Io::View { readers, view: self.views.newest.clone() });
        }
    }
}
