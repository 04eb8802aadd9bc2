//! Delivery of committed entries to the caller: in order, once per process run, and no faster than
//! the caller applies them.
//!
//! raft-rs yields each committed entry once, whether or not the caller can accept it. Here the log
//! itself serves as the queue: entries that exceed the backlog limit stay in the log and are read
//! again later.

use std::collections::{BTreeMap, VecDeque};

use raft::{
    GetEntriesContext,
    eraftpb::{Entry, EntryType},
};

use super::Node;
use crate::{
    config::{APPLY_BACKLOG_BYTES_MAX, COMMITTED_BYTES_PER_CYCLE},
    error::Error,
    gate::messages::Seal,
    members::Members,
    output::Committed,
    plants::{InjectedRaftBug, is_injected},
    storage::LogStore,
};

/// The application's progress in receiving and applying committed log entries.
pub(super) struct Delivery {
    /// The highest log index that has been delivered to the application.
    pub(super) delivered: u64,
    /// The highest log index that the application has applied.
    pub(super) applied: u64,
    /// The delivered but unapplied batches, as the last index and size in bytes of each cycle.
    backlog: VecDeque<(u64, usize)>,
    backlog_bytes: usize,
    /// The membership after each membership change that has not been delivered yet, by log index.
    pub(super) members: BTreeMap<u64, Members>,
}

impl Delivery {
    pub(super) fn new(start: u64) -> Self {
        Self {
            delivered: start,
            applied: start,
            backlog: VecDeque::new(),
            backlog_bytes: 0,
            members: BTreeMap::new(),
        }
    }

    /// Whether the backlog of delivered but unapplied log entries has reached its limit.
    pub(super) fn is_full(&self) -> bool {
        self.backlog_bytes >= APPLY_BACKLOG_BYTES_MAX
    }

    /// Whether a committed log entry up to the index `deliverable` could be delivered to the
    /// application now.
    pub(super) fn can_deliver(&self, deliverable: u64) -> bool {
        self.delivered < deliverable && !self.is_full()
    }

    pub(super) fn applied(&mut self, index: u64) {
        self.applied = self.applied.max(index.min(self.delivered));
        let done = self.backlog.partition_point(|(last, _)| *last <= self.applied);
        self.backlog_bytes -= self.backlog.drain(..done).map(|(_, bytes)| bytes).sum::<usize>();
    }

    /// Records that the application's state was replaced by the snapshot at this log index.
    pub(super) fn restore(&mut self, index: u64) {
        self.delivered =
            if is_injected(InjectedRaftBug::SnapshotSkipsEntry) { index + 1 } else { index };
        self.applied = index;
        self.backlog.clear();
        self.backlog_bytes = 0;
        self.members.clear();
    }
}

impl<S: LogStore> Node<S> {
    /// Delivers the entries that raft-rs yielded if they are next and the backlog allows it, then
    /// reads further entries from the log.
    pub(super) fn deliver(
        &mut self,
        yielded: Vec<Entry>,
        committed: &mut Vec<Committed>,
    ) -> Result<(), Error> {
        let alone = is_injected(InjectedRaftBug::CommitAlone)
            && self.raw.raft.state == raft::StateRole::Leader;
        let deliverable =
            if alone { self.raw.raft.raft_log.persisted } else { self.delivery_limit() };
        let mut bytes = 0;
        let next = yielded.first().is_some_and(|entry| entry.index == self.delivery.delivered + 1);
        let whole = yielded.last().is_some_and(|entry| entry.index <= deliverable);
        if next && whole && !self.delivery.is_full() {
            bytes += self.deliver_batch(yielded, committed);
        }
        while bytes < COMMITTED_BYTES_PER_CYCLE && self.delivery.can_deliver(deliverable) {
            let remaining_bytes = COMMITTED_BYTES_PER_CYCLE - bytes;
            let (low, high) = (self.delivery.delivered + 1, deliverable + 1);
            let read = self.raw.store().entries(
                low,
                high,
                remaining_bytes,
                GetEntriesContext::empty(false),
            )?;
            bytes += self.deliver_batch(read, committed);
        }
        Ok(())
    }

    fn deliver_batch(&mut self, entries: Vec<Entry>, committed: &mut Vec<Committed>) -> u64 {
        let delivery = &mut self.delivery;
        let mut bytes = 0;
        for entry in entries {
            delivery.delivered = entry.index;
            bytes += crate::storage::entry_bytes(&entry);
            let members = delivery.members.remove(&entry.index);
            committed.push(to_committed(entry, members));
        }
        delivery.backlog.push_back((delivery.delivered, bytes));
        delivery.backlog_bytes += bytes;
        bytes as u64
    }
}

/// Converts an entry for the caller. A membership change carries the proposer's context as its
/// data.
pub(crate) fn to_committed(mut entry: Entry, members: Option<Members>) -> Committed {
    let data = match entry.get_entry_type() {
        EntryType::EntryNormal => entry.take_data(),
        _ if Seal::is_in(&entry.context) => Default::default(),
        EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => entry.take_context(),
    };
    Committed { index: entry.index, term: entry.term, data: data.into(), members }
}
