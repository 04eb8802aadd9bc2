//! Snapshot bookkeeping: which snapshot is current, how far the log may be compacted, and when a
//! follower installs one. The caller creates, stores, serves and fetches the data.
//!
//! A leader's snapshot message carries only the caller's reference to the data. The follower holds
//! the message until its caller has fetched the data and made it durable, and only then passes it
//! to raft-rs. The leader therefore cannot rely on a response: an offer without progress is
//! presumed lost and is repeated.

use raft::{
    SnapshotStatus, StateRole,
    eraftpb::{self, Snapshot},
};

use super::Node;
use crate::{
    config::SNAPSHOT_DATA_BYTES_MAX,
    error::Error,
    output::SnapshotOffer,
    storage::{Batch, Boundary, LogStore, SnapshotMeta, image::from_snapshot},
};

/// An offer is made again after this many election timeouts without progress. A follower that is
/// still fetching ignores the repetition, so being early costs little.
const OFFER_ELECTIONS: usize = 4;

/// A leader's snapshot message that is held until the snapshot's data has been fetched.
pub(super) struct Parked {
    message: eraftpb::Message,
    /// Whether the application has been notified that the leader offers this snapshot.
    pub(super) notified: bool,
}

impl Parked {
    fn index(&self) -> u64 {
        self.message.get_snapshot().get_metadata().index
    }
}

impl<S: LogStore> Node<S> {
    /// Registers a durable snapshot that the caller has taken of its applied entries. Followers are
    /// offered this snapshot from now on, and the log may be compacted up to it. A snapshot that is
    /// not newer than the latest is ignored, unless the latest has no data reference yet (after a
    /// start from a snapshot).
    ///
    /// # Panics
    /// Panics if the data reference is empty or longer than [`SNAPSHOT_DATA_BYTES_MAX`], or if the
    /// snapshot covers entries that were not delivered.
    pub fn snapshot_taken(&mut self, snapshot: SnapshotMeta) {
        assert!(
            (1..=SNAPSHOT_DATA_BYTES_MAX).contains(&snapshot.data.len()) && snapshot.index > 0,
            "a snapshot needs a reference of 1 to {SNAPSHOT_DATA_BYTES_MAX} bytes"
        );
        assert!(
            snapshot.index <= self.delivery.delivered,
            "the snapshot covers entries that were not delivered to the state machine"
        );
        let latest = self.pending.snapshot.as_ref().or(self.raw.store().latest_snapshot());
        let newer = |latest: &SnapshotMeta| {
            snapshot.index > latest.index
                || (snapshot.index == latest.index && latest.data.is_empty())
        };
        let is_newer = latest.is_none_or(newer);
        self.vouch(&snapshot);
        if is_newer {
            self.pending.snapshot = Some(snapshot);
        }
    }

    /// Discards log entries up to and including `through`, but never beyond the latest snapshot.
    /// The compaction is part of the next write.
    pub fn compact(&mut self, through: u64) {
        let through = through.min(self.latest_snapshot_index()).min(self.delivery.delivered);
        let from =
            self.pending.compact.map_or(self.raw.raft.raft_log.first_index(), |cut| cut.index + 1);
        if through < from {
            return;
        }
        if let Ok(term) = self.raw.store().term(through) {
            self.pending.compact = Some(Boundary { index: through, term });
        }
    }

    pub(super) fn latest_snapshot_index(&self) -> u64 {
        let latest = self.pending.snapshot.as_ref().or(self.raw.store().latest_snapshot());
        latest.map_or(0, |snapshot| snapshot.index)
    }

    /// Holds a leader's snapshot offer until its data is fetched. Returns the message if raft-rs
    /// can answer it without the data.
    pub(super) fn park(&mut self, message: eraftpb::Message) -> Option<eraftpb::Message> {
        let log = &self.raw.raft.raft_log;
        let metadata = message.get_snapshot().get_metadata();
        let known =
            metadata.index <= log.committed || log.match_term(metadata.index, metadata.term);
        if known || message.term < self.raw.raft.term {
            return Some(message);
        }
        if !from_snapshot(message.get_snapshot()).members.contains(self.config.id) {
            tracing::debug!(
                from = message.from,
                "ignoring a snapshot without this node among its members"
            );
            return None;
        }
        let committed = log.committed;
        match &mut self.parked {
            // While one is being fetched, others wait; the same one may come from a new leader, who
            // is then answered.
            Some(parked) if parked.index() > committed => {
                if parked.index() == metadata.index {
                    parked.message = message;
                }
            }
            parked => *parked = Some(Parked { message, notified: false }),
        }
        None
    }

    /// Returns the index of the snapshot that is being fetched.
    pub(super) fn fetching(&self) -> Option<u64> {
        self.parked.as_ref().map(Parked::index).filter(|index| *index > self.committed_index())
    }

    /// Returns whether the caller is to be notified of an offer. The gate's record of the offer must be
    /// durable before the snapshot is.
    pub(super) fn has_offer(&self) -> bool {
        let is_recorded =
            self.gate.as_ref().is_none_or(|gate| !gate.has_offer()) || self.durability.is_idle();
        is_recorded && self.parked.as_ref().is_some_and(|parked| !parked.notified)
    }

    /// Returns the held snapshot offer if the caller has not been notified of it yet.
    pub(super) fn take_offer(&mut self) -> Option<SnapshotOffer> {
        let is_due = self.has_offer();
        let parked = self.parked.as_mut().filter(|_| is_due)?;
        parked.notified = true;
        let SnapshotMeta { index, term, members, data } =
            from_snapshot(parked.message.get_snapshot());
        Some(SnapshotOffer { from: parked.message.from, index, term, members, data })
    }

    /// Tells the node that the caller has the offered snapshot's data, durable. The next cycle says
    /// to restore it, unless the log caught up meanwhile.
    ///
    /// # Errors
    /// [`Error::Raft`] when raft refuses; the node stops.
    pub fn snapshot_fetched(&mut self, index: u64) -> Result<(), Error> {
        self.check_running()?;
        let Some(parked) = self.parked.take_if(|parked| parked.index() == index) else {
            return Ok(());
        };
        if !self.may_install(index) {
            return Ok(());
        }
        let mut message = parked.message;
        let raft = &self.raw.raft;
        // A committed snapshot stays valid under every later leader, so the response goes to the
        // current one.
        if message.term < raft.term && raft.leader_id != 0 && raft.leader_id != self.config.id {
            message.term = raft.term;
            message.from = raft.leader_id;
        }
        self.raw.step(message).map_err(|error| self.stop(error.into()))?;
        self.note_installed(index);
        self.reset_election_timeout();
        Ok(())
    }

    /// Tells the node that the caller gave up fetching the offered snapshot. A leader will offer
    /// one again.
    pub fn snapshot_failed(&mut self, index: u64) {
        self.parked.take_if(|parked| parked.index() == index);
    }

    /// Updates the node for a snapshot that raft-rs accepted, so that the log restarts after it.
    pub(super) fn restore(&mut self, snapshot: &Snapshot, batch: &mut Batch) -> u64 {
        let meta = from_snapshot(snapshot);
        let index = meta.index;
        self.note_removed(&meta.members);
        self.members = meta.members.clone();
        self.members_at = index;
        self.delivery.restore(index);
        self.vouch(&meta);
        batch.restart = Some(meta.boundary());
        batch.compact = None;
        batch.snapshot = Some(meta);
        index
    }

    /// On a leader, reports snapshot offers that have made no progress as failed.
    pub(super) fn expire_offers(&mut self) {
        if self.raw.raft.state != StateRole::Leader {
            return self.offered.clear();
        }
        let offers: Vec<(u64, u64)> = self
            .raw
            .raft
            .prs()
            .iter()
            .filter(|(_, peer)| peer.state == raft::ProgressState::Snapshot)
            .map(|(&id, peer)| (id, peer.pending_snapshot))
            .collect();
        self.offered.retain(|id, _| offers.iter().any(|(offered, _)| offered == id));
        let mut lost = Vec::new();
        for (id, index) in offers {
            let (offered, ticks) = self.offered.entry(id).or_insert((index, 0));
            *ticks = if *offered == index { *ticks + 1 } else { 1 };
            *offered = index;
            if *ticks > OFFER_ELECTIONS * self.config.election_ticks {
                lost.push(id);
            }
        }
        lost.sort_unstable();
        for id in lost {
            self.offered.remove(&id);
            self.raw.report_snapshot(id, SnapshotStatus::Failure);
        }
    }
}
