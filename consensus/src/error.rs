//! Error types, separated by who must act. The client retries a refused proposal or read, a
//! malformed message is the peer's fault and harmless, and every other error stops the node.

use crate::{members::Members, storage::StoreError, wire::WireError};

/// A failure of a Raft node.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The node's configuration contradicts itself.
    #[error("the node's configuration is invalid: {0}")]
    Config(String),
    /// The Raft log could not be read or written.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A peer's bytes are not a message this node accepts. Harmless: drop the bytes.
    #[error("a peer's message was refused: {0}")]
    Wire(#[from] WireError),
    /// The store was written by another node. Two nodes that share persistent state would break
    /// Raft's safety guarantees.
    #[error(
        "the log belongs to node {stored}, not to node {given}: a node id and its disk stay \
         together"
    )]
    Foreign {
        /// The node id that is recorded in the log store.
        stored: u64,
        /// The node id that the configuration gives.
        given: u64,
    },
    /// The given membership differs from the one that the store records at the same log index.
    #[error(
        "the log records the members {stored}, not {given}: membership cannot be changed by \
         configuration"
    )]
    MembersDiffer {
        /// The cluster members that are recorded in the log store.
        stored: Box<Members>,
        /// The cluster members that the caller passed when opening the node.
        given: Box<Members>,
    },
    /// The application state that the caller restored is inconsistent with the Raft log.
    #[error("the state that was restored does not fit the log: {0}")]
    Start(String),
    /// The leader knows of entries this node once acknowledged and no longer has: its disk lost
    /// them.
    #[error(
        "the log ends at {last}, but the leader saw this node acknowledge up to {commit}: the \
         disk lost entries, so the node must be replaced by one with a new id"
    )]
    LogLost {
        /// The log index that the leader says is committed on this node.
        commit: u64,
        /// The last log index on this node's disk.
        last: u64,
    },
    /// The leader's log differs from the local log at an entry that this node knows to be
    /// committed.
    #[error(
        "the cluster has agreed on another entry {index} than this node: either this node or the \
         cluster was restarted from an old or incomplete copy of its data. This node stops \
         because its responses could be wrong; keep its data directory in case it holds the \
         correct history"
    )]
    Forked {
        /// The first log index in the leader's message at which this node's log conflicts with the
        /// leader's.
        index: u64,
    },
    /// The raft-rs library refused a call.
    #[error("the Raft library reported an error: {0}")]
    Raft(#[from] raft::Error),
    /// The node has stopped after an earlier failure.
    #[error("the node stopped after an earlier failure")]
    Stopped,
}

impl Error {
    /// Whether the error stops the node. Every error does, except a malformed message from a peer.
    pub fn is_fatal(&self) -> bool {
        !matches!(self, Self::Wire(_))
    }
}

/// The reason why a proposal was refused. Nothing was written to the log.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Only the leader takes proposals; ask the one named here, or wait for an election.
    #[error("this node is not the leader")]
    NotLeader {
        /// The leader's id as far as this node knows.
        leader: Option<u64>,
    },
    /// Too many bytes of proposed entries are waiting to be committed, so the caller should try
    /// again later.
    #[error("too many proposals are waiting to be committed")]
    Busy,
    /// The proposed log entry is longer than [`crate::ENTRY_BYTES_MAX`].
    #[error("an entry of {bytes} bytes is over the limit of {limit}")]
    TooLarge {
        /// The length of the proposed entry, in bytes.
        bytes: usize,
        /// The maximum length of a log entry, in bytes.
        limit: usize,
    },
    /// The membership change is invalid, or cannot be made at this time.
    #[error("the members cannot be changed: {0}")]
    Members(String),
    /// An entry must not be empty: empty entries are what a new leader writes for itself.
    #[error("an entry must not be empty")]
    Empty,
    /// The node has stopped after an earlier failure.
    #[error("the node stopped after an earlier failure")]
    Stopped,
}

/// Why a linearizable read was not started.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// No leader is known; wait for an election.
    #[error("no leader is known")]
    NoLeader,
    /// This node leads but has not committed an entry of its term yet; try again after the next
    /// cycles.
    #[error("the leader has not committed an entry of its term yet")]
    NotReady,
    /// Too many linearizable reads are already waiting for their read index.
    #[error("too many reads are waiting for their read index")]
    Busy,
    /// The node has stopped after an earlier failure.
    #[error("the node stopped after an earlier failure")]
    Stopped,
}
