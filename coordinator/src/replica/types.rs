//! The inputs that a [`super::Replica`] receives and the I/O requests that it returns.

use super::applier::{AppliedBatch, RootDue};
use crate::{
    core::{DriverAction, Event},
    quorum::{NoSpace, Role},
    reads::ReadMode,
    snapshots::{SnapshotHeader, SnapshotRef},
};
use matrixai_consensus::{Committed, StoreError, Write};
use matrixai_proto::v1::{Envelope, PeerStatus};
use matrixai_state::{State, ids::Hash};
use std::sync::Arc;

/// The id of a waiting read, assigned by the code that holds its reply channel.
pub type ReaderId = u64;

/// An input to the replica.
#[derive(Debug)]
pub enum Input {
    /// An event for the core alone, such as an envelope, a peer's refusal, a session change or an
    /// inquiry result. The replica generates the core's other events itself.
    Core(Event),
    /// A timer tick, which also drives the consensus node's clock. The driver sends it at a fixed
    /// interval.
    Tick {
        /// The local wall clock, in milliseconds since the Unix epoch.
        wall_ms: u64,
    },
    /// A frame from another coordinator, which the driver has authenticated.
    Peer {
        /// The sender's node id.
        from: u64,
        /// The encoded Raft messages.
        raft: Vec<Vec<u8>>,
        /// The sending coordinator's clock reading, its contribution to the randomness beacon, and
        /// its worker sessions.
        status: Option<PeerStatus>,
    },
    /// Messages to a peer are being lost.
    Unreachable {
        /// The peer's node id.
        peer: u64,
    },
    /// A reader requests a read-only copy (view) of the state.
    View {
        /// The reader to answer.
        reader: ReaderId,
        /// The consistency that the read requires.
        mode: ReadMode,
    },
    /// All log writes up to this number are durable.
    Written {
        /// The number of the newest durable write.
        number: u64,
    },
    /// A log write failed, and later writes wait behind it. If [`StoreError::is_retryable`] holds,
    /// they are all retried on [`Io::RetryWrites`].
    WriteFailed {
        /// The error that the Raft log store returned.
        error: StoreError,
    },
    /// The applier has applied a batch or restored a snapshot.
    Applied(AppliedBatch),
    /// The snapshot requested by [`Io::SaveSnapshot`] is durable.
    SnapshotSaved {
        /// The log position of the snapshot.
        header: SnapshotHeader,
        /// The reference to the snapshot's file.
        reference: SnapshotRef,
    },
    /// The requested snapshot could not be written, and will be retried later.
    SnapshotFailed {
        /// The reason that the snapshot could not be saved.
        reason: String,
    },
    /// A snapshot of the current state has been requested.
    SnapshotRequested,
    /// The snapshot that a peer offered has been fetched and is durable.
    SnapshotFetched {
        /// The last entry that the snapshot includes.
        index: u64,
    },
    /// Downloading a snapshot that another coordinator offered has failed.
    FetchFailed {
        /// The last entry that the snapshot would include.
        index: u64,
    },
    /// All entries up to `through` that this node must archive are in durable archive files.
    Sealed {
        /// The epoch of the newest archive file.
        epoch: u64,
        /// The index of the last log entry in the newest archive file.
        through: u64,
        /// The hash of the newest archive file.
        hash: Hash,
    },
    /// The state root requested by [`Io::ComputeRoot`] has been computed.
    RootComputed {
        /// The epoch that closed.
        epoch: u64,
        /// The log index at which the state root was computed.
        index: u64,
        /// The computed hash of the whole state (the state root).
        root: Hash,
    },
}

/// An I/O request from the replica to its driver.
#[derive(Debug)]
pub enum Io {
    /// Performs an action that the coordinator's decision logic (`Core`) requested.
    Core(DriverAction),
    /// Sends Raft messages to a peer. They may be lost, which the driver reports with
    /// [`Input::Unreachable`].
    Send {
        /// The recipient's node id.
        to: u64,
        /// The encoded Raft messages.
        raft: Vec<Vec<u8>>,
    },
    /// Appends a write to the log, after all earlier ones. It completes with [`Input::Written`] or
    /// [`Input::WriteFailed`].
    Write(Write),
    /// Retries the log writes that failed.
    RetryWrites,
    /// Reports, for status displays, that the log's disk has become full or has recovered.
    DiskFull(Option<NoSpace>),
    /// Applies committed log entries, possibly none, to the state. The request completes with
    /// [`Input::Applied`].
    Apply {
        /// The committed entries that follow the current state.
        entries: Vec<Committed>,
        /// Whether a read-only copy (view) of the state is needed after the entries are applied.
        view: bool,
    },
    /// Replaces the applier's state with a fetched snapshot. It completes with [`Input::Applied`].
    Restore {
        /// The last entry that the snapshot includes.
        index: u64,
    },
    /// Writes a snapshot off the replica's thread. It completes with [`Input::SnapshotSaved`] or
    /// [`Input::SnapshotFailed`].
    SaveSnapshot {
        /// The log position of the snapshot.
        header: SnapshotHeader,
        /// The state to save in the snapshot.
        view: Arc<State>,
    },
    /// Fetches a snapshot from the peer that offers it. It completes with
    /// [`Input::SnapshotFetched`] or [`Input::FetchFailed`].
    FetchSnapshot {
        /// The node id of the coordinator that offered the snapshot.
        from: u64,
        /// The snapshot to fetch.
        reference: SnapshotRef,
    },
    /// Reports, for metrics, that an entry was proposed.
    Proposed {
        /// The number of envelopes in the entry.
        envelopes: usize,
    },
    /// Answers waiting reads with a read-only copy (view) of the state.
    View {
        /// The ids of the waiting reads to answer.
        readers: Vec<ReaderId>,
        /// The read-only copy of the state with which the reads are answered.
        view: Arc<State>,
    },
    /// Refuses a read.
    RefuseRead {
        /// The id of the waiting read that is refused.
        reader: ReaderId,
        /// The reason for the refusal.
        reason: ReadRefusal,
    },
    /// Forwards this node's own envelope to the leader. The core retries if it is lost.
    Relay {
        /// The leader's node id.
        leader: u64,
        /// The envelope to forward.
        envelope: Envelope,
    },
    /// Computes the hash of a copy of the state (the state root) off the replica's thread.
    ComputeRoot(RootDue),
    /// Reports that this node's Raft role, leader or term has changed.
    StatusChanged(RaftStatus),
    /// Ends the process with this error message.
    Stop(String),
}

/// The reason that a read is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadRefusal {
    /// Too many reads are waiting.
    Full,
    /// No quorum confirmed the read in time.
    TimedOut,
    /// This coordinator is on standby until all coordinators have been upgraded.
    Upgrading,
}

/// A node's Raft role, known leader and term.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RaftStatus {
    /// The node's role.
    pub role: Role,
    /// The leader's node id; 0 if no leader is known.
    pub leader: u64,
    /// The current term.
    pub term: u64,
}
