//! A coordinator's view of its cluster: its own Raft status and the addresses of its peers.

use matrixai_consensus::{Members, Progress, gate::Evidence};
use std::path::PathBuf;

/// The identity and addresses of a coordinator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Peer {
    pub(crate) id: u64,
    pub(crate) key: [u8; 32],
    /// The `host:port` of the coordinator's gRPC server.
    pub(crate) grpc: String,
    /// The `host:port` of the coordinator's web server.
    pub(crate) web: String,
}

/// This coordinator's Raft status, used for status displays and for refusals.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct NodeView {
    pub(crate) role: Role,
    /// The leader's node id; 0 if no leader is known.
    pub(crate) leader: u64,
    pub(crate) term: u64,
    pub(crate) committed: u64,
    pub(crate) applied: u64,
    /// The number of worker sessions on this coordinator.
    pub(crate) sessions: u32,
    /// The first entry still in the Raft log, and the last entry of the newest snapshot.
    pub(crate) log_first: u64,
    pub(crate) snapshot: u64,
    /// The shortage of disk space or file descriptors that currently prevents writes to the Raft
    /// log, if any.
    pub(crate) disk_full: Option<NoSpace>,
    /// The Raft membership.
    pub(crate) members: Members,
    /// Each member's replication progress; empty unless this node is the leader.
    pub(crate) progress: Vec<Progress>,
    /// The ledger time that a new entry would get, in milliseconds; 0 while unknown.
    pub(crate) ledger_ms: u64,
    /// The number of dishonest coordinators against which the log is protected.
    pub(crate) tolerates: u32,
    pub(crate) evidence: Vec<Evidence>,
}

/// A shortage of disk space or of file descriptors.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NoSpace {
    /// The directory that could not be written.
    pub path: PathBuf,
    /// The number of bytes needed; 0 if the shortage is of file descriptors.
    pub needed: u64,
}

/// A coordinator's Raft role.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Role {
    /// The node follows a leader or waits for one.
    #[default]
    Follower,
    /// The node is standing for election.
    Candidate,
    /// The node decides the order of the log.
    Leader,
}

impl Role {
    /// Returns the role's name as used in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
        }
    }
}
