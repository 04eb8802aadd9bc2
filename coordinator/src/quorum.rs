//! What a coordinator knows of its quorum: its own place, and who the others are.

use matrixai_consensus::{Members, Progress};
use std::path::PathBuf;

/// A coordinator and where it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Peer {
    pub(crate) id: u64,
    pub(crate) key: [u8; 32],
    /// host:port of its gRPC server.
    pub(crate) grpc: String,
    /// host:port of its web server.
    pub(crate) web: String,
}

/// This coordinator's place in the quorum, for people and for refusals.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct NodeView {
    pub(crate) role: Role,
    /// 0 while there is none.
    pub(crate) leader: u64,
    pub(crate) term: u64,
    pub(crate) committed: u64,
    pub(crate) applied: u64,
    /// Worker sessions that end here.
    pub(crate) sessions: u32,
    /// First entry that the log still holds, and the last one of the newest snapshot.
    pub(crate) log_first: u64,
    pub(crate) snapshot: u64,
    /// What the log's disk lacks, while it does.
    pub(crate) disk_full: Option<NoSpace>,
    /// Members of the quorum as the consensus has them.
    pub(crate) members: Members,
    /// How far each member's log is; empty where this one does not lead.
    pub(crate) progress: Vec<Progress>,
    /// The ledger time that an entry would be stamped with now, ms; 0 while it is unknown.
    pub(crate) ledger_ms: u64,
}

/// A disk without room, or a process that may open no more files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NoSpace {
    /// The folder that is to grow.
    pub path: PathBuf,
    /// Bytes that it needs; 0 when it is a file descriptor that is missing.
    pub needed: u64,
}

/// What a coordinator is in its quorum.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Role {
    /// Follows a leader, or waits for one.
    #[default]
    Follower,
    /// Asks to be elected.
    Candidate,
    /// Decides the order of the log.
    Leader,
}

impl Role {
    /// The name on the wire.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
        }
    }
}
