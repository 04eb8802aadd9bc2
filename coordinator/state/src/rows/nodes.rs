//! Stored rows of coordinators.

use crate::{
    genesis::GenesisNode,
    ids::{Key, NodeId},
    rules,
};
use serde::{Deserialize, Serialize};

/// The membership status that the administrators have set for a coordinator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeMembership {
    /// The coordinator follows the Raft log but has no vote.
    Learner,
    /// The coordinator counts towards every Raft majority.
    Voter,
    /// The coordinator has been removed from the cluster permanently.
    Removed,
}

impl NodeMembership {
    /// Returns the name of the membership status in API messages.
    pub const fn as_str(self) -> &'static str {
        match self {
            NodeMembership::Learner => "learner",
            NodeMembership::Voter => "voter",
            NodeMembership::Removed => "removed",
        }
    }
}

/// The stored record of a coordinator of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRow {
    /// The coordinator's Raft id.
    pub id: NodeId,
    /// The key with which the coordinator signs commands and proves its beacon shares.
    pub key: Key,
    /// The `host:port` of the coordinator's gRPC server.
    pub grpc: String,
    /// The `host:port` of the coordinator's web server.
    pub web: String,
    /// The membership status that the administrators have set.
    pub status: NodeMembership,
    /// The newest rules version that the coordinator has announced, or [`rules::FIRST`] before any
    /// announcement.
    pub rules_version: u32,
}

impl NodeRow {
    /// Creates the row of a genesis coordinator, which is a voter from the start.
    pub(crate) fn of_genesis(node: &GenesisNode) -> Self {
        let GenesisNode { id, key, grpc, web } = node.clone();
        Self { id, key, grpc, web, status: NodeMembership::Voter, rules_version: rules::FIRST }
    }
}
