//! One coordinator's complete, pure replica: the consensus node, the [`Core`] and the waiting reads
//! behind [`Replica::on`], alongside the [`Applier`] that owns the state. It takes inputs and a
//! monotonic time, and returns [`Io`] requests. Its driver (threads and actors in production, one
//! loop in the simulator) makes no decisions.
//!
//! # The driver's obligations
//!
//! * Pass every input to [`Replica::on`]. When no more inputs are queued, collect the requests with
//!   [`Replica::drain`], and repeat while [`Replica::is_busy`]. Envelopes passed in between two
//!   drains share a log entry.
//! * Perform the requests in order. One kind of request may be slow without delaying the others.
//!   [`Io::Write`] goes to the single log writer, batched if several are queued, and completes with
//!   [`Input::Written`]. [`Io::Apply`] and [`Io::Restore`] go to the single [`Applier`], and
//!   complete with [`Input::Applied`].
//! * End the process on [`Io::Stop`]. No requests follow it.
//!
//! # Ordering guarantees
//!
//! An acknowledgement is sent only after the acknowledged data is durable. A caller is answered
//! only from committed and applied entries, and a read only from a view that includes everything
//! acknowledged before it started. The log is compacted only up to a durable snapshot **and** up to
//! the end of the archive ([`compaction`]). Every queue is bounded: excess requests are refused,
//! and excess committed entries stay in the log until there is capacity.

mod actions;
mod applier;
mod applying;
mod barriers;
mod catch_up;
pub mod compaction;
mod cycle;
mod disk;
#[cfg(test)]
mod tests;
mod types;
mod views;

pub use applier::{AppliedBatch, Applier, EntryOutput, RootDue, StateReplacement};
pub use types::{Input, Io, RaftStatus, ReadRefusal, ReaderId};

use crate::{
    certification,
    core::{Core, Event, SessionId},
    reads::ReadQueue,
};
use barriers::Barriers;
use catch_up::CatchUp;
use compaction::Compaction;
use disk::DiskHealth;
use matrixai_consensus::{Committed, LogStore, Node, ProposeError, wire};
use matrixai_proto::v1::PeerStatus;
use matrixai_state::State;
use std::{collections::VecDeque, sync::Arc};
use views::ViewTracker;

/// The minimum interval between ticks. Ticks that accumulated during a stall count as one, because
/// they would otherwise start an election before the equally delayed messages are read.
const TICK_INTERVAL_MIN_MS: u64 = 15;
/// The backlog of committed entries at the applier, in bytes, above which a leader stops proposing.
/// Submissions then wait in a bounded queue or are refused. The consensus node stops delivering
/// entries at twice this size.
const APPLYING_BYTES_MAX: usize = 32 << 20;
/// The maximum number of in-flight writes that contain this leader's proposals. Envelopes that
/// arrive meanwhile share one entry, and so one message, sync, apply and view. More writes in
/// flight would only make entries smaller.
const PROPOSED_WRITES_MAX: usize = 2;
/// The maximum number of uncommitted entries if followers verify them. A longer backlog would keep them from
/// answering their leader in time.
const VERIFIED_ENTRIES_MAX: u64 = 2;
/// The queued bytes that justify a new entry while another is uncommitted. An idle leader proposes
/// immediately; under load, an entry holds everything that arrives during one consensus round.
const ENTRY_BATCH_BYTES: usize = 128 << 10;
/// The maximum number of consensus cycles per drain, so that newly arrived inputs are not starved.
const CYCLES_MAX: usize = 32;

/// Statistics about a replica, for status displays and metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaStats {
    /// The highest index known to be committed.
    pub committed: u64,
    /// The highest applied index.
    pub applied: u64,
    /// The current Raft term.
    pub term: u64,
    /// The number of worker sessions on this coordinator.
    pub sessions: usize,
    /// The first entry still in the Raft log.
    pub first: u64,
    /// The last entry of the newest snapshot; 0 if there is none.
    pub snapshot: u64,
}

/// One coordinator's pure replica: its consensus node, core and read queue.
#[derive(Debug)]
pub struct Replica<S: LogStore> {
    node: Node<S>,
    core: Core,
    reads: ReadQueue<ReaderId>,
    views: ViewTracker,
    raft_status: RaftStatus,
    compaction: Compaction,
    disk: DiskHealth,
    barriers: Barriers,
    catch_up: CatchUp,
    /// The index at which the leader has asked all voters for a snapshot.
    snapshot_due: Option<u64>,
    /// Whether anything was proposed since the last cycle, and the numbers of the in-flight writes
    /// that contain proposals.
    proposed: bool,
    proposed_writes: VecDeque<u64>,
    ticked_at: Option<u64>,
    /// The newest closed epoch whose root must be computed after the running computation finishes.
    root_due: Option<RootDue>,
    root_running: bool,
    work: Vec<Io>,
    busy: bool,
    stopped: bool,
}

impl<S: LogStore> Replica<S> {
    /// Creates a replica whose applier holds the state `view`. `first_context` is a random start
    /// for ReadIndex contexts, which distinguishes replies to an earlier process. `compaction`
    /// describes the existing snapshots.
    pub fn new(
        mut node: Node<S>,
        core: Core,
        view: Arc<State>,
        first_context: u64,
        compaction: Compaction,
    ) -> Self {
        node.set_target(certification::target(&view));
        Self {
            compaction,
            barriers: Barriers::default(),
            catch_up: CatchUp::default(),
            snapshot_due: None,
            disk: DiskHealth::default(),
            proposed: false,
            proposed_writes: VecDeque::new(),
            node,
            core,
            reads: ReadQueue::new(first_context),
            views: ViewTracker::new(view),
            raft_status: RaftStatus::default(),
            ticked_at: None,
            root_due: None,
            root_running: false,
            work: Vec::new(),
            busy: true,
            stopped: false,
        }
    }

    /// Handles an input at the monotonic time `now`, in milliseconds.
    pub fn on(&mut self, input: Input, now: u64) {
        if self.stopped {
            return;
        }
        self.busy = true;
        match input {
            Input::Core(event) => self.event(event, now),
            Input::Tick { wall_ms } => self.tick(wall_ms, now),
            Input::Peer { from, raft, status } => self.on_peer_message(from, raft, status, now),
            Input::Unreachable { peer } => self.node.report_unreachable(peer),
            Input::View { reader, mode } => self.read(reader, mode, now),
            Input::Written { number } => self.written(number),
            Input::WriteFailed { error } => self.write_failed(error, now),
            Input::Applied(batch) => self.applied(batch, now),
            Input::SnapshotSaved { header, reference } => self.snapshot_saved(&header, &reference),
            Input::SnapshotFailed { reason } => self.compaction.failed(&reason, now),
            Input::SnapshotRequested => self.compaction.snapshot_requested(),
            Input::SnapshotFetched { index } => self.snapshot_fetched(index),
            Input::FetchFailed { index } => self.node.snapshot_failed(index),
            Input::Sealed { epoch, through, hash } => {
                self.compaction.sealed(epoch, through);
                self.event(Event::ArchiveSealed { epoch, index: through, hash }, now);
            }
            Input::RootComputed { epoch, index, root } => {
                self.root_running = false;
                self.compute_root();
                self.event(Event::RootComputed { epoch, index, root }, now);
            }
        }
    }

    /// Proposes queued envelopes, advances the consensus node as far as possible, and returns all
    /// pending I/O requests.
    pub fn drain(&mut self, now: u64) -> Vec<Io> {
        self.busy = false;
        for cycle in 0..=CYCLES_MAX {
            if self.stopped {
                break;
            }
            self.propose_barrier(now);
            if self.may_propose() {
                self.event(Event::Flush { capacity: self.node.proposal_capacity() }, now);
            }
            self.request_read_index(now);
            self.take_snapshot(now);
            if !self.node.has_ready() {
                break;
            }
            if cycle == CYCLES_MAX {
                self.busy = true;
                break;
            }
            if let Err(error) = self.cycle(now) {
                self.stop(error.to_string());
            }
        }
        if !self.stopped {
            self.request_view(now);
        }
        std::mem::take(&mut self.work)
    }

    /// Whether the replica has pending work that another call to [`Replica::drain`] would process.
    pub fn is_busy(&self) -> bool {
        self.busy && !self.stopped
    }

    /// Returns the newest view of the state, which may lag the applied index by a few entries.
    pub fn view(&self) -> &Arc<State> {
        &self.views.newest
    }

    /// Returns this node's Raft role, leader and term.
    pub fn raft_status(&self) -> RaftStatus {
        self.raft_status
    }

    /// Returns the consensus node, for inspection.
    pub fn node(&self) -> &Node<S> {
        &self.node
    }

    /// Returns statistics for status displays and metrics.
    pub fn stats(&self) -> ReplicaStats {
        let node = self.node.status();
        ReplicaStats {
            committed: node.commit,
            applied: self.views.applied,
            term: node.term,
            sessions: self.core.sessions(),
            first: node.first,
            snapshot: self.compaction.newest(),
        }
    }

    /// Reads applied entries in the inclusive range `from` to `to` from the log: as many as fit in
    /// `max_bytes`, and at least one.
    ///
    /// # Errors
    /// Returns [`matrixai_consensus::Error`] if the log cannot be read, which also stops the
    /// replica.
    pub fn entries(
        &mut self,
        from: u64,
        to: u64,
        max_bytes: u64,
    ) -> Result<Vec<Committed>, matrixai_consensus::Error> {
        let end = to.min(self.views.applied).saturating_add(1);
        self.node.entries(from, end, max_bytes).inspect_err(|error| self.stop(error.to_string()))
    }

    /// Returns the ledger time that a new entry would get, in milliseconds since the Unix epoch, or
    /// `None` until a majority's clocks have been heard.
    pub fn ledger_ms(&self) -> Option<u64> {
        self.core.ledger_ms()
    }

    /// Starts a leadership transfer to another voter.
    ///
    /// # Errors
    /// Returns a [`ProposeError`] if this node is not the leader or the target is not eligible.
    pub fn transfer_leader(&mut self, to: u64) -> Result<(), ProposeError> {
        self.busy = true;
        self.node.transfer_leader(to)
    }

    /// Closes the sessions that are no longer alive, so that a lost close message cannot keep a
    /// machine online.
    pub fn retain_sessions(&mut self, alive: impl Fn(SessionId) -> bool) {
        self.core.retain_sessions(alive);
    }

    fn tick(&mut self, wall_ms: u64, now: u64) {
        if self.ticked_at.is_some_and(|at| now.saturating_sub(at) < TICK_INTERVAL_MIN_MS) {
            return;
        }
        self.ticked_at = Some(now);
        self.node.set_electable(self.core.may_lead(now));
        self.node.tick();
        if self.disk.should_retry(now) {
            self.work.push(Io::RetryWrites);
        }
        for reader in self.reads.take_expired(now) {
            self.work.push(Io::RefuseRead { reader, reason: ReadRefusal::TimedOut });
        }
        let status = self.node.status();
        let available = (status.leader != 0).then(|| self.node.delivery_limit());
        self.catch_up.observe(self.views.applied, available, now);
        let progress = self.node.progress();
        self.event(
            Event::Members { members: status.members, progress, commit: status.commit },
            now,
        );
        self.event(Event::Tick { wall_ms }, now);
        self.review_tolerance(now);
    }

    fn on_peer_message(
        &mut self,
        from: u64,
        raft: Vec<Vec<u8>>,
        status: Option<PeerStatus>,
        now: u64,
    ) {
        for message in raft {
            // raft-rs believes the sender that a message names, so one coordinator could otherwise
            // vote and acknowledge for all. A malformed message is rejected by `step`.
            if let Ok((_, sender)) = wire::route(&message)
                && sender != from
            {
                tracing::warn!(from, sender, "dropped a Raft message that names another sender");
                continue;
            }
            let rules = self.core.entry_rules();
            match self.node.step_validated(&message, &|data| rules.judge(data)) {
                Ok(()) => {}
                Err(error) if error.is_fatal() => return self.stop(error.to_string()),
                Err(error) => {
                    tracing::warn!(from, %error, "rejected a Raft message from another coordinator")
                }
            }
        }
        if let Some(status) = status {
            self.event(Event::Status { from, status }, now);
        }
    }

    fn may_propose(&self) -> bool {
        let uncommitted = self.node.last_index().saturating_sub(self.node.committed_index());
        let all_committed = uncommitted == 0;
        !self.barriers.is_waiting()
            && (self.node.committee().is_none() || uncommitted < VERIFIED_ENTRIES_MAX)
            && self.views.applying_bytes() < APPLYING_BYTES_MAX
            && self.proposed_writes.len() < PROPOSED_WRITES_MAX
            && (all_committed || self.core.queued_bytes() >= ENTRY_BATCH_BYTES)
    }

    /// Requests the computation of the newest due state root, unless one is already running.
    fn compute_root(&mut self) {
        if !self.root_running
            && let Some(due) = self.root_due.take()
        {
            self.root_running = true;
            self.work.push(Io::ComputeRoot(due));
        }
    }

    fn stop(&mut self, reason: String) {
        if !self.stopped {
            self.stopped = true;
            self.work.push(Io::Stop(reason));
        }
    }
}
