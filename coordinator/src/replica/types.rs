//! What a [`super::Replica`] is told, and what it answers.

use super::applier::{AppliedBatch, RootDue};
use crate::{
    core::{Errand, Event},
    quorum::{NoSpace, Role},
    reads::ReadMode,
    snapshots::{Header, Reference},
};
use matrixai_consensus::{Committed, StoreError, Write};
use matrixai_proto::v1::{Envelope, PeerStatus};
use matrixai_state::{State, ids::Hash};
use std::sync::Arc;

/// A reader's number, given by whoever holds its channel.
pub type Reader = u64;

/// What happened.
#[derive(Debug)]
pub enum Input {
    /// Something that only the core has to know: an envelope, a refusal, a session, what was found about a unit. The
    /// core's other events are the replica's own to make.
    Core(Event),
    /// Time passed; this machine's wall clock shows `wall_ms`. Wanted every 50 ms: that is the node's tick.
    Tick {
        /// Milliseconds since the Unix epoch.
        wall_ms: u64,
    },
    /// Another coordinator sent this. The carrier has checked that it is who it says.
    Peer {
        /// Its number.
        from: u64,
        /// Messages of its node.
        raft: Vec<Vec<u8>>,
        /// Its clock, share and sessions.
        status: Option<PeerStatus>,
    },
    /// Messages to this coordinator are being lost.
    Unreachable {
        /// Its number.
        peer: u64,
    },
    /// A reader wants a view.
    View {
        /// Where the view goes.
        reader: Reader,
        /// How new it has to be.
        mode: ReadMode,
    },
    /// The writes up to this number are durable.
    Written {
        /// The newest one's.
        number: u64,
    },
    /// A write was refused, and all behind it wait. One that [`StoreError::is_retryable`] is, with them, when
    /// [`Io::RetryWrites`] says so.
    WriteFailed {
        /// Why.
        error: StoreError,
    },
    /// The applier has applied a batch, or restored a snapshot.
    Applied(AppliedBatch),
    /// The snapshot asked for with [`Io::SaveSnapshot`] is durable.
    SnapshotSaved {
        /// Where it was taken.
        header: Header,
        /// Its file.
        reference: Reference,
    },
    /// It could not be written; it is tried again later.
    SnapshotFailed {
        /// Why.
        why: String,
    },
    /// Somebody wants a snapshot of now.
    SnapshotWanted,
    /// The offered snapshot of this index is durable here.
    SnapshotFetched {
        /// Last entry that it holds.
        index: u64,
    },
    /// Fetching it was given up.
    FetchFailed {
        /// Last entry that it would hold.
        index: u64,
    },
    /// Everything up to this entry is in durable sealed segments, as far as this node has to seal it.
    Sealed {
        /// The newest one's epoch.
        epoch: u64,
        /// Newest entry in it.
        through: u64,
        /// Its hash.
        hash: Hash,
    },
    /// The root asked for with [`Io::ComputeRoot`].
    RootComputed {
        /// Its epoch.
        epoch: u64,
        /// Log index of the state.
        index: u64,
        /// The root.
        root: Hash,
    },
}

/// What is to be done.
#[derive(Debug)]
pub enum Io {
    /// Do this for the core.
    Core(Errand),
    /// Send messages to another coordinator's node. They may be lost: say so with [`Input::Unreachable`].
    Send {
        /// Its number.
        to: u64,
        /// Encoded messages.
        raft: Vec<Vec<u8>>,
    },
    /// Write this behind what was given before, and answer with [`Input::Written`] or [`Input::WriteFailed`].
    Write(Write),
    /// Try the writes that were refused again.
    RetryWrites,
    /// The log's disk is full, or no longer is: for people.
    DiskFull(Option<NoSpace>),
    /// Apply these, none at times, and answer with [`Input::Applied`].
    Apply {
        /// What follows on the state.
        entries: Vec<Committed>,
        /// Whether a view is wanted behind them.
        view: bool,
    },
    /// Replace the applier's state by the snapshot of this index, which was fetched, and answer with
    /// [`Input::Applied`].
    Restore {
        /// Last entry that it holds.
        index: u64,
    },
    /// Write a snapshot away from the replica's thread, and answer with [`Input::SnapshotSaved`] or its failure.
    SaveSnapshot {
        /// Where it is taken.
        header: Header,
        /// The state.
        view: Arc<State>,
    },
    /// Fetch a snapshot from the coordinator that offers it, and answer with [`Input::SnapshotFetched`] or its failure.
    FetchSnapshot {
        /// Whom to ask.
        from: u64,
        /// For what.
        reference: Reference,
    },
    /// An entry of this many envelopes was proposed, for metrics.
    Proposed {
        /// How many.
        envelopes: usize,
    },
    /// Answer readers.
    View {
        /// Which.
        readers: Vec<Reader>,
        /// The view.
        view: Arc<State>,
    },
    /// Refuse a reader.
    NoView {
        /// Which.
        reader: Reader,
        /// Why.
        why: NoView,
    },
    /// Carry this node's own envelope to the leader. What is lost is made again.
    Relay {
        /// The leader's number.
        leader: u64,
        /// The envelope.
        envelope: Envelope,
    },
    /// Compute the root of this view away from the replica's thread.
    ComputeRoot(RootDue),
    /// This node's place in the quorum changed.
    Place(Place),
    /// End the process.
    Stop(String),
}

/// Why a reader gets no view.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoView {
    /// Too many wait.
    Full,
    /// No quorum confirmed in time.
    Late,
    /// This coordinator stands by until all others have its program.
    Upgrading,
}

/// A node's place in the quorum.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Place {
    /// What it is.
    pub role: Role,
    /// The leader's number; 0 while there is none.
    pub leader: u64,
    /// The term.
    pub term: u64,
}
