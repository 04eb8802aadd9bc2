//! The events that a [`super::Core`] receives and the actions that it returns.

use super::blocks::PresentedTicket;
use crate::{
    pending::{Caller, PendingEnvelope},
    quorum::Role,
    referee::InquiryOutcome,
};
use matrixai_consensus::{MemberChange, Members, Progress};
use matrixai_proto::{
    envelope::Signer,
    heartbeat::Heartbeat,
    v1::{Envelope, PeerStatus},
};
use matrixai_state::{
    Applied, Assignment, Outcome, State,
    blocks::BlockFindings,
    drilling::InquiryCase,
    ids::{Hash, Key, MachineId, UnitId},
};
use std::sync::Arc;

/// The id of a worker session, unique within this process.
pub type SessionId = u64;

/// A message to a worker.
#[derive(Debug, Clone, PartialEq)]
pub enum ToWorker {
    /// Assigns work to the worker. `now_ms` is the ledger time of the state that contains the
    /// assignment.
    Assign { assignment: Box<Assignment>, now_ms: u64 },
    /// Withdraws the assignment with this key.
    Withdraw(String),
}

/// An input to the coordinator's pure decision logic (`Core`).
#[derive(Debug)]
pub enum Event {
    /// A timer tick, with the local wall clock reading `wall_ms`.
    Tick {
        wall_ms: u64,
    },
    /// A caller submitted an envelope, which has passed ingress validation (see `ingress.rs`).
    Submitted {
        caller: Caller,
        envelope: PendingEnvelope,
    },
    /// All inputs of the current batch have been delivered, so queued envelopes should be proposed.
    Flush {
        capacity: usize,
    },
    /// The consensus node rejected the proposal with this number.
    Dropped {
        number: u64,
        reason: Reply,
    },
    /// This node's Raft role or the known leader has changed.
    Role {
        role: Role,
        leader: u64,
    },
    /// Entries were applied. `state` includes all of them, and is always present if they produced
    /// effects.
    Applied {
        state: Option<Arc<State>>,
        entries: Vec<Applied>,
    },
    /// The state was replaced by a snapshot. The skipped entries are not reported individually.
    Restored {
        state: Arc<State>,
    },
    /// Another coordinator sent its status.
    Status {
        from: u64,
        status: PeerStatus,
    },
    /// A worker opened a session. `holding` lists the keys of the assignments that it reports
    /// having.
    SessionOpened {
        session: SessionId,
        machine: MachineId,
        holding: Vec<String>,
    },
    /// The round-trip time to a connected worker was measured, in microseconds.
    SessionMeasured {
        session: SessionId,
        round_trip_us: u64,
    },
    /// Machines have answered this coordinator's challenges.
    Heartbeats(Vec<(MachineId, Heartbeat)>),
    SessionClosed {
        session: SessionId,
    },
    /// The consensus node reported its membership and, on a leader, each member's replication
    /// `progress`.
    Members {
        members: Members,
        progress: Vec<Progress>,
        commit: u64,
    },
    /// Another coordinator refused this node's connection.
    Refused {
        by: u64,
        reason: PeerRefusal,
    },
    /// The root of the state at the end of an epoch was computed.
    RootComputed {
        epoch: u64,
        index: u64,
        root: Hash,
    },
    /// The epoch's archive file was sealed.
    ArchiveSealed {
        epoch: u64,
        index: u64,
        hash: Hash,
    },
    /// A machine presented its ticket for the election of the machines that check and sign a block
    /// of log entries.
    TicketPresented(Box<PresentedTicket>),
    /// This coordinator has hashed all entries of a block.
    BlockHashed {
        block: u64,
        findings: BlockFindings,
    },
    /// The recomputation of a disputed benchmark work unit has finished. `found` is `None` if it
    /// was inconclusive.
    InquiryFinished {
        unit: UnitId,
        shown: u32,
        found: Option<InquiryOutcome>,
    },
}

/// An action that the coordinator's pure decision logic (`Core`) asks its caller to perform.
#[derive(Debug)]
pub enum Action {
    /// Proposes an encoded log entry.
    Propose { number: u64, entry: Vec<u8>, envelopes: usize },
    /// Forwards this node's own envelope to the leader.
    Relay(Envelope),
    /// Proposes a Raft membership change.
    ChangeMembers(MemberChange),
    /// Sets the leader that this coordinator accuses of omitting commands.
    Complain(Option<u64>),
    /// Transfers leadership to this voter.
    TransferLeader { to: u64 },
    /// Stops the process because its state differs from the quorum's, it has been removed from the
    /// cluster, or the rules in effect are newer than this release supports.
    Stop(String),
    /// An action that does not involve consensus.
    Driver(DriverAction),
}

/// An action that the core requests and that is performed outside the replica. It is separate from
/// [`Action`] so that the replica's driver never sees the actions that the replica handles itself.
#[derive(Debug)]
pub enum DriverAction {
    /// Sends a reply to a caller.
    Reply { caller: Caller, reply: Reply },
    /// Records, for metrics, how many milliseconds a caller waited for its entry to be applied.
    Decided { waited_ms: u64 },
    /// Sends a message to a worker.
    ToWorker { session: SessionId, message: ToWorker },
    /// Closes a session because its machine has opened another.
    EndSession { session: SessionId },
    /// Broadcasts this node's status to the other coordinators.
    Broadcast(PeerStatus),
    /// Sets the exact list of coordinators to keep links to.
    Links(Vec<PeerAddress>),
    /// Recomputes a disputed benchmark work unit off the replica's thread. The result returns as
    /// [`Event::InquiryFinished`].
    Inquire(Box<InquiryCase>),
}

/// The identity and address of another coordinator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerAddress {
    pub id: u64,
    pub key: Key,
    /// The `host:port` of the coordinator's gRPC server.
    pub grpc: String,
}

/// The reason that another coordinator refuses this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerRefusal {
    /// This node was removed from the cluster.
    Removed,
    /// The two nodes were restored from different snapshots, or only one of them was restored.
    OtherEra,
    /// The peer is connected to another process with the same node key.
    Duplicate,
    /// The other coordinator's log does not list this node as a cluster member yet.
    Unknown {
        /// The highest node id that the peer knows.
        highest_known: u64,
    },
}

/// The reply to a caller that submitted an envelope.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The envelope was decided by the log entry at this index.
    Decided { index: u64, outcomes: Arc<[Outcome]> },
    /// This coordinator is not the leader, so the envelope was not proposed.
    NotLeader,
    /// This coordinator is on standby until all coordinators have been upgraded.
    Upgrading,
    /// This coordinator lost leadership after proposing the envelope, so the outcome is unknown.
    LeadershipLost,
    /// Too many envelopes are queued.
    Full,
    /// A different envelope with the same signer and id is already queued.
    Reused,
    /// No quorum committed the envelope in time.
    TimedOut,
}

/// The fixed configuration of the coordinator's decision logic (`Core`).
#[derive(Debug)]
pub struct CoreConfig {
    pub me: u64,
    pub cluster_id: Hash,
    /// The peers that this node was given when it joined, used until the state contains them.
    pub introduced: Vec<PeerAddress>,
    pub signer: Signer,
    /// A random prefix that keeps this process's command ids distinct from those of earlier
    /// processes.
    pub boot: [u8; 8],
    pub beat_ms: u64,
    pub machine_timeout_ms: u64,
    /// The newest version of the rules that this coordinator announces and applies.
    pub rules: u32,
}
