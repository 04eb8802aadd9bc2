//! Decides when to take a snapshot and how far to compact the Raft log.
//!
//! The log retains three things: the entries after the older of the two snapshots, in case the
//! newest is corrupt; all entries not yet archived, because an audit needs every entry; and a tail
//! before the newest snapshot, so that a briefly offline member does not need a whole snapshot.
//!
//! A snapshot is postponed while the archive lags, because a state records only its newest epoch
//! boundaries. After a restart from a snapshot that lacks the next boundary, the retained log could
//! never be archived.

use crate::{
    plants::{Plant, planted},
    snapshots::{KEPT, SnapshotHeader},
};
use matrixai_consensus::Members;
use matrixai_state::State;

/// The delay before a failed snapshot is retried.
const RETRY_MS: u64 = 10_000;

/// The snapshot schedule and the length of the retained log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CompactionPolicy {
    /// The bytes of applied entries after which a snapshot is taken.
    pub log_bytes: usize,
    /// The number of entries after which a snapshot is taken.
    pub log_entries: u64,
    /// The number of entries retained before the newest snapshot.
    pub tail_entries: u64,
}

impl Default for CompactionPolicy {
    /// Takes a snapshot every 256 MiB or 50,000 entries, so that a restart replays for seconds
    /// rather than minutes. The 20,000 retained entries cover seconds on a busy cluster and minutes
    /// on a quiet one.
    fn default() -> Self {
        Self { log_bytes: 256 << 20, log_entries: 50_000, tail_entries: 20_000 }
    }
}

/// Tracks the snapshots and the archive, which together bound log compaction.
#[derive(Debug)]
pub struct Compaction {
    policy: CompactionPolicy,
    /// The indexes of the retained snapshots (at most two), in ascending order.
    kept: Vec<u64>,
    /// The bytes applied since the newest snapshot was started.
    bytes: usize,
    /// The index, term and membership of the newest applied entry.
    at: (u64, u64, Members),
    /// The newest archived epoch and the index of its last log entry.
    sealed: (u64, u64),
    /// Whether a warning has been logged that a snapshot is waiting for the archive.
    warned: bool,
    /// Whether a new snapshot has been requested, for example for a lagging member.
    snapshot_requested: bool,
    running: bool,
    not_before: u64,
    /// Whether the compaction bound may have changed since the log was last compacted.
    bound_changed: bool,
}

impl Compaction {
    /// Creates the tracker for a replica whose state is at entry `index` with this term and
    /// membership. `kept` lists the indexes of the existing snapshots in ascending order.
    pub fn new(
        policy: CompactionPolicy,
        index: u64,
        term: u64,
        members: Members,
        kept: Vec<u64>,
    ) -> Self {
        Self {
            policy,
            kept,
            bytes: 0,
            at: (index, term, members),
            sealed: (0, 0),
            warned: false,
            snapshot_requested: false,
            running: false,
            not_before: 0,
            bound_changed: false,
        }
    }

    /// Returns the index of the newest snapshot, or 0 if there is none.
    pub(super) fn newest(&self) -> u64 {
        self.kept.last().copied().unwrap_or(0)
    }

    pub(super) fn applied(&mut self, index: u64, bytes: usize, term: u64, members: Members) {
        self.at = (index, term, members);
        self.bytes += bytes;
    }

    pub(super) fn snapshot_requested(&mut self) {
        self.snapshot_requested = true;
    }

    pub(super) fn sealed(&mut self, epoch: u64, through: u64) {
        self.bound_changed |= through > self.sealed.1;
        self.sealed = (self.sealed.0.max(epoch), self.sealed.1.max(through));
    }

    pub(super) fn failed(&mut self, reason: &str, now: u64) {
        tracing::error!(
            reason,
            "could not write a snapshot; the log will keep growing until one succeeds"
        );
        self.running = false;
        self.snapshot_requested = true;
        self.not_before = now.saturating_add(RETRY_MS);
    }

    pub(super) fn is_due(&self, now: u64) -> bool {
        let entries = self.at.0.saturating_sub(self.newest());
        let over_limit = self.bytes >= self.policy.log_bytes || entries >= self.policy.log_entries;
        !self.running
            && now >= self.not_before
            && entries > 0
            && (over_limit || self.snapshot_requested)
    }

    /// Whether a state whose oldest recorded epoch is `oldest` still contains the end of the next
    /// epoch to archive.
    fn archive_is_close_enough(&mut self, oldest: Option<u64>) -> bool {
        let follows = oldest.is_none_or(|oldest| oldest <= self.sealed.0 + 1);
        if !follows && !self.warned {
            tracing::warn!(
                sealed = self.sealed.0,
                "postponing a snapshot until the archive has caught up"
            );
        }
        self.warned = !follows;
        follows
    }

    /// Records that the snapshot that was being written is now durable.
    pub(super) fn finished(&mut self, index: u64) {
        self.running = false;
        self.saved(index);
    }

    /// Records a durable snapshot. Like the snapshot directory, this keeps only the newest ones.
    pub(super) fn saved(&mut self, index: u64) {
        self.bound_changed = true;
        self.kept.push(index);
        self.kept.sort_unstable();
        self.kept.dedup();
        self.kept.drain(..self.kept.len().saturating_sub(KEPT));
    }

    /// Returns the last entry that may be removed from the log.
    fn through(&self) -> u64 {
        let older = if self.kept.len() < KEPT { 0 } else { self.kept[0] };
        let sealed = if planted(Plant::CutUnsealed) { u64::MAX } else { self.sealed.1 };
        older.min(sealed).min(self.newest().saturating_sub(self.policy.tail_entries))
    }

    /// Returns the index to compact the log through, if it may have changed since the last call.
    pub(super) fn take_compaction_index(&mut self) -> Option<u64> {
        std::mem::take(&mut self.bound_changed).then(|| self.through())
    }

    /// Starts a snapshot if one is due and `view` is the newest state, and returns the snapshot's
    /// header.
    pub(super) fn begin(&mut self, view: &State, now: u64) -> Option<SnapshotHeader> {
        let oldest = view.epochs().next().map(|row| row.epoch);
        if !self.is_due(now)
            || view.is_former()
            || self.at.0 != view.index()
            || !self.archive_is_close_enough(oldest)
        {
            return None;
        }
        self.running = true;
        self.snapshot_requested = false;
        self.bytes = 0;
        let (_, term, members) = &self.at;
        Some(SnapshotHeader::of(view, *term, members.encode()))
    }
}
