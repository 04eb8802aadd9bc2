//! One coordinator's part in the quorum, whole and pure: the consensus node, the [`Core`] and the waiting reads behind one
//! [`Replica::on`], and beside it the [`Applier`] that owns the state. Inputs and a monotonic time go in, [`Io`] comes out;
//! whoever carries it (threads and actors in the product, one loop in the simulator) decides nothing.
//!
//! # What the carrier owes
//!
//! * Hand in what happens with [`Replica::on`]; when nothing more waits, take the work with [`Replica::drain`], again while
//!   [`Replica::is_busy`]. Envelopes handed in between two drains share an entry.
//! * Carry the work out in the order it comes; work of one kind may be slow without that of others waiting for it.
//!   [`Io::Write`] goes to the log's one writer, several at once if several wait, and comes back as [`Input::Written`].
//!   [`Io::Apply`] and [`Io::Restore`] go to the one [`Applier`], and come back as [`Input::Applied`].
//! * [`Io::Stop`] ends the process: nothing more comes out after it.
//!
//! # Order
//!
//! Acknowledgements leave after what they acknowledge was written. A caller is answered only from applied, committed
//! entries; a read only from a view that holds everything acknowledged before it was asked for. The log is cut only behind
//! a durable snapshot **and** behind what is sealed into segments ([`compaction`]). Everything that waits is bounded: what
//! is full is refused or, where it comes from the log, left there until there is room.

mod acting;
mod applier;
mod applying;
pub mod compaction;
mod cycle;
mod disk;
#[cfg(test)]
mod tests;
mod types;
mod views;

pub use applier::{AppliedBatch, Applier, EntryNews, Replaced, RootDue};
pub use types::{Input, Io, NoView, Place, Reader};

use crate::{
    core::{Core, Event, SessionId},
    reads::Reads,
};
use compaction::Compaction;
use disk::Disk;
use matrixai_consensus::{Committed, LogStore, Node, ProposeError};
use matrixai_proto::v1::PeerStatus;
use matrixai_state::State;
use std::{collections::VecDeque, sync::Arc};
use views::Views;

/// Ticks that piled up while the process stood still count as one: they would start an election before the messages
/// that waited as long have been read.
const TICK_LEAST_MS: u64 = 15;
/// Bytes of committed entries at the applier beyond which a leader proposes nothing more: what is submitted then waits
/// where it is bounded, until it is refused. (The node itself stops delivering at twice as much.)
const APPLYING_BYTES_MAX: usize = 32 << 20;
/// Writes with entries of this leader's own that may be on their way before the next are proposed. What arrives meanwhile
/// shares an entry, and with it a message, a sync, an apply and a view; more in flight would only make the entries smaller.
const PROPOSED_WRITES_MAX: usize = 2;
/// While an entry is not yet committed, only so many bytes of envelopes are worth one of their own. What arrives at an idle
/// leader is proposed at once; under load an entry holds what arrives during a round of the quorum.
const ENTRY_WORTH_BYTES: usize = 128 << 10;
/// Cycles of the node in one drain, so that what has arrived meanwhile gets its turn.
const CYCLES_MAX: usize = 32;

/// Figures about a replica, for people.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Figures {
    /// Newest committed index known here.
    pub committed: u64,
    /// Newest applied index.
    pub applied: u64,
    /// The term.
    pub term: u64,
    /// Sessions that end here.
    pub sessions: usize,
    /// First entry that the log still holds.
    pub first: u64,
    /// Last entry of the newest snapshot; 0 for none.
    pub snapshot: u64,
}

/// One coordinator's part in the quorum.
#[derive(Debug)]
pub struct Replica<S: LogStore> {
    node: Node<S>,
    core: Core,
    reads: Reads<Reader>,
    views: Views,
    place: Place,
    compaction: Compaction,
    disk: Disk,
    /// Whether something was proposed since the last cycle, and the writes on their way that hold such.
    proposed: bool,
    proposed_writes: VecDeque<u64>,
    ticked_at: Option<u64>,
    /// The newest closed epoch whose root is to be computed once the one before is.
    root_due: Option<RootDue>,
    root_running: bool,
    work: Vec<Io>,
    busy: bool,
    stopped: bool,
}

impl<S: LogStore> Replica<S> {
    /// A replica whose applier holds `view`. `first_context` is a random start of the contexts of reads, so that answers to
    /// an earlier process are told apart. `compaction` knows the snapshots that are there.
    pub fn new(node: Node<S>, core: Core, view: Arc<State>, first_context: u64, compaction: Compaction) -> Self {
        Self {
            compaction,
            disk: Disk::default(),
            proposed: false,
            proposed_writes: VecDeque::new(),
            node,
            core,
            reads: Reads::new(first_context),
            views: Views::new(view),
            place: Place::default(),
            ticked_at: None,
            root_due: None,
            root_running: false,
            work: Vec::new(),
            busy: true,
            stopped: false,
        }
    }

    /// Takes something in, at a monotonic time in ms.
    pub fn on(&mut self, input: Input, now: u64) {
        if self.stopped {
            return;
        }
        self.busy = true;
        match input {
            Input::Core(event) => self.event(event, now),
            Input::Tick { wall_ms } => self.tick(wall_ms, now),
            Input::Peer { from, raft, status } => self.heard(from, raft, status, now),
            Input::Unreachable { peer } => self.node.report_unreachable(peer),
            Input::View { reader, mode } => self.read(reader, mode, now),
            Input::Written { number } => self.written(number),
            Input::WriteFailed { error } => self.write_failed(error, now),
            Input::Applied(batch) => self.applied(batch, now),
            Input::SnapshotSaved { header, reference } => self.snapshot_saved(&header, &reference),
            Input::SnapshotFailed { why } => self.compaction.failed(&why, now),
            Input::SnapshotWanted => self.compaction.wanted(),
            Input::SnapshotFetched { index } => self.snapshot_fetched(index),
            Input::FetchFailed { index } => self.node.snapshot_failed(index),
            Input::Sealed { epoch, through, hash } => {
                self.compaction.sealed(epoch, through);
                self.event(Event::SegmentSealed { epoch, index: through, hash }, now);
            }
            Input::RootComputed { epoch, index, root } => {
                self.root_running = false;
                self.compute_root();
                self.event(Event::RootComputed { epoch, index, root }, now);
            }
        }
    }

    /// Proposes what waits, lets the node go on as far as it can, and hands out all work.
    pub fn drain(&mut self, now: u64) -> Vec<Io> {
        self.busy = false;
        for cycle in 0..=CYCLES_MAX {
            if self.stopped {
                break;
            }
            if self.may_propose() {
                self.event(Event::Flush { room: self.node.proposal_capacity() }, now);
            }
            self.ask_for_reads(now);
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
            self.ask_for_view(now);
        }
        std::mem::take(&mut self.work)
    }

    /// Whether a drain would have something to do.
    pub fn is_busy(&self) -> bool {
        self.busy && !self.stopped
    }

    /// The newest view of the state, which may be a few entries behind what is applied.
    pub fn view(&self) -> &Arc<State> {
        &self.views.newest
    }

    /// This node's place in the quorum.
    pub fn place(&self) -> Place {
        self.place
    }

    /// The consensus node, to look at.
    pub fn node(&self) -> &Node<S> {
        &self.node
    }

    /// Figures for people.
    pub fn figures(&self) -> Figures {
        let node = self.node.status();
        Figures {
            committed: node.commit,
            applied: self.views.applied,
            term: node.term,
            sessions: self.core.sessions(),
            first: node.first,
            snapshot: self.compaction.newest(),
        }
    }

    /// Applied entries from index `from` to `to`, both included, as they are on disk: as many as fit in `max_bytes`, one at
    /// least.
    ///
    /// # Errors
    /// [`matrixai_consensus::Error`] when the log cannot be read; the replica stops.
    pub fn entries(&mut self, from: u64, to: u64, max_bytes: u64) -> Result<Vec<Committed>, matrixai_consensus::Error> {
        let end = to.min(self.views.applied).saturating_add(1);
        self.node.entries(from, end, max_bytes).inspect_err(|error| self.stop(error.to_string()))
    }

    /// Ledger time as an entry would be stamped now, ms since the Unix epoch; none before a majority's clocks were heard.
    pub fn ledger_ms(&self) -> Option<u64> {
        self.core.ledger_ms()
    }

    /// Begins to hand the leader's office to another voter.
    ///
    /// # Errors
    /// [`ProposeError`] when this one does not lead, or the other cannot.
    pub fn transfer_leader(&mut self, to: u64) -> Result<(), ProposeError> {
        self.busy = true;
        self.node.transfer_leader(to)
    }

    /// Closes the sessions that are not alive: a lost close must not keep a machine there.
    pub fn retain_sessions(&mut self, alive: impl Fn(SessionId) -> bool) {
        self.core.retain_sessions(alive);
    }

    fn tick(&mut self, wall_ms: u64, now: u64) {
        if self.ticked_at.is_some_and(|at| now.saturating_sub(at) < TICK_LEAST_MS) {
            return;
        }
        self.ticked_at = Some(now);
        self.node.set_electable(self.core.may_lead(now));
        self.node.tick();
        if self.disk.retries(now) {
            self.work.push(Io::RetryWrites);
        }
        for reader in self.reads.late(now) {
            self.work.push(Io::NoView { reader, why: NoView::Late });
        }
        let status = self.node.status();
        let progress = self.node.progress();
        self.event(Event::Members { members: status.members, progress, commit: status.commit }, now);
        self.event(Event::Tick { wall_ms }, now);
    }

    fn heard(&mut self, from: u64, raft: Vec<Vec<u8>>, status: Option<PeerStatus>, now: u64) {
        for message in raft {
            match self.node.step(&message) {
                Ok(()) => {}
                Err(error) if error.is_fatal() => return self.stop(error.to_string()),
                Err(error) => tracing::warn!(from, %error, "a coordinator's message was refused"),
            }
        }
        if let Some(status) = status {
            self.event(Event::Status { from, status }, now);
        }
    }

    fn may_propose(&self) -> bool {
        let alone = self.node.committed_index() >= self.node.last_index();
        self.views.applying_bytes() < APPLYING_BYTES_MAX
            && self.proposed_writes.len() < PROPOSED_WRITES_MAX
            && (alone || self.core.queued_bytes() >= ENTRY_WORTH_BYTES)
    }

    /// Asks for the newest due root, one at a time.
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
