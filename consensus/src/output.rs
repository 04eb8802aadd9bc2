//! The values that a node returns to its caller. They are plain types, so that raft-rs stays out of
//! this crate's interface.

use crate::{members::Members, storage::Write};

/// A message for a peer, already encoded by [`crate::wire`]. It may be dropped, doubled or
/// reordered on its way.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// The id of the node to which the Raft message is sent.
    pub to: u64,
    /// The encoded Raft message, of at most [`crate::wire::MESSAGE_BYTES_MAX`] bytes.
    pub bytes: Vec<u8>,
}

/// A log entry that is permanently committed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Committed {
    /// The entry's position in the log. Positions start at 1 and have no gaps.
    pub index: u64,
    /// The Raft term of the leader that wrote the entry.
    pub term: u64,
    /// The proposed bytes, or the context of a change of members; empty for what nobody proposed:
    /// the entry that every new leader writes for itself, and the end of a joint change.
    pub data: Vec<u8>,
    /// The cluster members from this entry on, if the entry changed them.
    pub members: Option<Members>,
}

/// A node's Raft role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Role {
    /// The node follows a leader, or waits for one.
    #[default]
    Follower,
    /// The node asks whether it could win an election, without disturbing the other nodes (Raft's
    /// pre-vote).
    PreCandidate,
    /// The node stands for election as leader.
    Candidate,
    /// The node is the leader, which accepts proposals and replicates the log.
    Leader,
}

impl From<raft::StateRole> for Role {
    fn from(role: raft::StateRole) -> Self {
        match role {
            raft::StateRole::Follower => Self::Follower,
            raft::StateRole::PreCandidate => Self::PreCandidate,
            raft::StateRole::Candidate => Self::Candidate,
            raft::StateRole::Leader => Self::Leader,
        }
    }
}

/// A snapshot that the leader wants this node to install. The caller fetches its data, makes it
/// durable and calls [`crate::Node::snapshot_fetched`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotOffer {
    /// The id of the leader that offered the snapshot.
    pub from: u64,
    /// The index of the last log entry that the snapshot includes.
    pub index: u64,
    /// The Raft term of the last log entry that the snapshot includes.
    pub term: u64,
    /// The cluster members as of the last log entry that the snapshot includes.
    pub members: Members,
    /// The leader's application-defined reference to the snapshot's data.
    pub data: Vec<u8>,
}

/// The result of one cycle. Outgoing messages are not included, because they are passed to `send`
/// as soon as they may leave.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Output {
    /// The next write for the [`crate::LogWriter`]. Write these in order, and then call
    /// [`crate::Node::written`].
    pub write: Option<Write>,
    /// The index of a fetched snapshot that must replace the caller's state before any entry of
    /// `committed` is applied.
    pub restore: Option<u64>,
    /// A snapshot for the caller to fetch. Each offer is reported once.
    pub snapshot_offer: Option<SnapshotOffer>,
    /// A follower needs a snapshot and there is none that it could use: take one.
    pub snapshot_wanted: bool,
    /// The index at which the caller is to take a snapshot, because the leader needs one that several
    /// voters have signed. It replaces `snapshot_wanted` in a sealed log.
    pub snapshot_due: Option<u64>,
    /// Newly committed entries in order, at most some 8 MiB a cycle; more follow while
    /// [`crate::Node::has_ready`].
    pub committed: Vec<Committed>,
    /// Reads that became answerable: the caller's context, and the index to have applied before
    /// answering.
    /// A doubled message can answer a read twice; a context that is no longer waited for is to be
    /// ignored.
    pub reads: Vec<(u64, u64)>,
    /// This node's Raft role after the processing cycle that produced this output.
    pub role: Role,
    /// The leader's id, 0 when none is known.
    pub leader: u64,
    /// The current Raft term.
    pub term: u64,
    /// The highest log index that this node knows to be committed.
    pub commit: u64,
}

/// A Raft node's status between two processing cycles.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    /// This node's id.
    pub id: u64,
    /// This node's Raft role.
    pub role: Role,
    /// The leader's id, 0 when none is known.
    pub leader: u64,
    /// The current Raft term.
    pub term: u64,
    /// The highest log index that this node knows to be committed.
    pub commit: u64,
    /// The highest log index that the application has reported as applied.
    pub applied: u64,
    /// First index in the log, one more than the last when it is empty.
    pub first: u64,
    /// The last index in the log, whether or not it is committed.
    pub last: u64,
    /// The log index of the latest snapshot, or 0 if there is none.
    pub snapshot: u64,
    /// The bytes of log entries that are waiting to be written to disk.
    pub unwritten: usize,
    /// The cluster's members, as far as committed entries on this disk tell.
    pub members: Members,
}

/// A member's replication progress, as the leader knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    /// The node id of the member whose replication progress this is.
    pub id: u64,
    /// The highest log index that is known to be on the member's disk.
    pub matched: u64,
    /// Whether the member has responded within the last election timeout.
    pub active: bool,
    /// Whether the member was offered a snapshot because the entries that it needs were compacted.
    pub needs_snapshot: bool,
}
