//! What a [`super::Core`] is told, and what it answers.

use super::blocks::ShownTicket;
use crate::{
    pending::{Caller, Waiting},
    quorum::Role,
    referee::Found,
};
use matrixai_consensus::{MemberChange, Members, Progress};
use matrixai_proto::{
    envelope::Signer,
    v1::{Envelope, PeerStatus},
};
use matrixai_state::{
    Applied, Assignment, Outcome, State,
    blocks::BlockFindings,
    drilling::InquiryCase,
    ids::{Hash, Key, MachineId, UnitId},
};
use std::sync::Arc;

/// A session's number, unique in this process.
pub type SessionId = u64;

/// A message to a worker.
#[derive(Debug, Clone, PartialEq)]
pub enum ToWorker {
    /// Do this. `now_ms` is the ledger time of the state that owes it.
    Assign { assignment: Box<Assignment>, now_ms: u64 },
    /// The assignment of this key no longer holds.
    Withdraw(String),
}

/// What happened.
#[derive(Debug)]
pub enum Event {
    /// Time passed; this machine's wall clock shows `wall_ms`.
    Tick {
        wall_ms: u64,
    },
    /// A caller wants an envelope applied. It has been checked: see `edge.rs`.
    Submitted {
        caller: Caller,
        envelope: Waiting,
    },
    /// Everything that arrived together has been handed in: propose it.
    Flush {
        room: usize,
    },
    /// The node did not take the proposal of this number.
    Dropped {
        number: u64,
        why: Reply,
    },
    /// This node's place in the quorum.
    Role {
        role: Role,
        leader: u64,
    },
    /// Entries were applied; `state`, if there is one, has them all. There is one if they left effects.
    Applied {
        state: Option<Arc<State>>,
        entries: Vec<Applied>,
    },
    /// The state was replaced by a snapshot's: what happened in between is not told entry by entry.
    Restored {
        state: Arc<State>,
    },
    /// Another coordinator said what it holds.
    Status {
        from: u64,
        status: PeerStatus,
    },
    /// A worker's session begins here. `holding` are keys of assignments it says it has.
    SessionOpened {
        session: SessionId,
        machine: MachineId,
        holding: Vec<String>,
    },
    /// A session's round trip was measured, microseconds.
    SessionMeasured {
        session: SessionId,
        round_trip_us: u64,
    },
    SessionClosed {
        session: SessionId,
    },
    /// What the node knows of raft's members; `progress` is how far each is, on a leader.
    Members {
        members: Members,
        progress: Vec<Progress>,
        commit: u64,
    },
    /// Another coordinator does not listen to this one.
    Refused {
        by: u64,
        why: PeerRefusal,
    },
    /// The root of the state at the end of an epoch was computed.
    RootComputed {
        epoch: u64,
        index: u64,
        root: Hash,
    },
    /// The epoch's segment of the log was sealed.
    SegmentSealed {
        epoch: u64,
        index: u64,
        hash: Hash,
    },
    /// A machine has shown its ticket.
    TicketShown(Box<ShownTicket>),
    /// This coordinator has followed all entries of a block.
    BlockFound {
        block: u64,
        findings: BlockFindings,
    },
    /// What [`Errand::Inquire`] came to; nothing, if that cannot be said now.
    Found {
        unit: UnitId,
        shown: u32,
        found: Option<Found>,
    },
}

/// What a core wants done.
#[derive(Debug)]
pub enum Action {
    /// Propose these bytes of a log entry.
    Propose { number: u64, entry: Vec<u8>, envelopes: usize },
    /// Carry this node's own envelope to the leader.
    Relay(Envelope),
    /// Propose this change of raft's members.
    ChangeMembers(MemberChange),
    /// Hand the leader's office to this voter.
    TransferLeader { to: u64 },
    /// Stop the process: its state differs from the quorum's, it has left the cluster, or rules are in effect that its
    /// build does not know.
    Stop(String),
    /// Something in which the consensus has no part.
    Errand(Errand),
}

/// What is done for a core outside of the replica. Apart from [`Action`], so that whoever carries a replica meets
/// nothing that the replica does itself.
#[derive(Debug)]
pub enum Errand {
    /// Answer a caller.
    Reply { caller: Caller, reply: Reply },
    /// A caller was answered by an applied entry after this long, ms: for metrics.
    Decided { waited_ms: u64 },
    /// Tell a worker.
    ToWorker { session: SessionId, message: ToWorker },
    /// End a session: the machine has opened another.
    EndSession { session: SessionId },
    /// Tell the other coordinators.
    Broadcast(PeerStatus),
    /// Keep links to these coordinators, and no others: they are whom messages go to.
    Links(Vec<Address>),
    /// Find out who was wrong about a unit, away from the replica's thread, and answer with [`Event::Found`].
    Inquire(Box<InquiryCase>),
}

/// Another coordinator and where it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Address {
    pub id: u64,
    pub key: Key,
    /// host:port of its gRPC server.
    pub grpc: String,
}

/// Why another coordinator does not listen to this one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerRefusal {
    /// This one was removed from the cluster.
    Removed,
    /// The data of one of the two began again from another snapshot than the other's, or the other's never did.
    OtherEra,
    /// Another process with the same node key speaks to the other one.
    Twin,
    /// The other one has not read of it in its log.
    Stranger {
        /// Up to this number it knows whoever is in the cluster.
        knows: u64,
    },
}

/// What a caller is told.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// Decided by the entry of this index.
    Decided { index: u64, outcomes: Arc<[Outcome]> },
    /// This coordinator does not lead; the envelope was not proposed.
    NotLeader,
    /// It stands by until all coordinators have its program.
    Upgrading,
    /// It led when the envelope was proposed and no longer does: the outcome is unknown here.
    LeadershipLost,
    /// Too many wait.
    Full,
    /// Another envelope of the same signer and id waits already.
    Reused,
    /// No quorum decided in time.
    Late,
}

/// What a core is told once.
#[derive(Debug)]
pub struct CoreConfig {
    pub me: u64,
    pub cluster_id: Hash,
    /// Coordinators that a joining one was told of, for as long as its state does not know them.
    pub told: Vec<Address>,
    pub signer: Signer,
    /// Random; keeps this process's command ids apart from those of earlier ones.
    pub boot: [u8; 8],
    pub beat_ms: u64,
    pub machine_timeout_ms: u64,
    /// Newest version of the rules that this coordinator announces and applies.
    pub rules: u32,
}
