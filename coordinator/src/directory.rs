//! The directory of coordinators. It follows the current state, and falls back to the peers that
//! this node was given when it joined until the state contains them.

use crate::{
    admission::{self, NotAdmitted},
    quorum::{NodeView, Peer},
};
use matrixai_state::{
    State,
    ids::NodeId,
    nodes::{NodeMembership, NodeRow},
};
use std::sync::Arc;
use tokio::sync::watch;

/// Maps node ids to the keys and addresses of coordinators.
#[derive(Debug)]
pub(crate) struct Directory {
    views: watch::Receiver<Arc<State>>,
    /// The node status, which gives the Raft membership, including nodes whose removal is still
    /// pending.
    status: watch::Receiver<NodeView>,
    introduced: Vec<Peer>,
}

impl Directory {
    /// Creates a directory that follows the state. `told` supplies the peers whose ids the state
    /// does not contain.
    pub(crate) fn new(
        views: watch::Receiver<Arc<State>>,
        status: watch::Receiver<NodeView>,
        introduced: Vec<Peer>,
    ) -> Self {
        Self { views, status, introduced }
    }

    /// Returns the coordinators that have not been removed, ordered by id.
    pub(crate) fn peers(&self) -> Vec<Peer> {
        let state = self.views.borrow();
        let present = state.nodes().filter(|row| row.status != NodeMembership::Removed).map(peer);
        let introduced =
            self.introduced.iter().filter(|peer| state.node(NodeId(peer.id)).is_none()).cloned();
        let mut peers: Vec<Peer> = present.chain(introduced).collect();
        peers.sort_unstable_by_key(|peer| peer.id);
        peers
    }

    /// Returns the coordinator with this id, even if it has been removed.
    pub(crate) fn peer(&self, id: u64) -> Option<Peer> {
        let known = self.views.borrow().node(NodeId(id)).map(peer);
        known.or_else(|| self.introduced.iter().find(|peer| peer.id == id).cloned())
    }

    /// Returns the size of a majority of the voters.
    pub(crate) fn majority(&self) -> usize {
        self.views.borrow().majority()
    }

    /// Whether a coordinator has left the cluster. A removed node participates until its removal
    /// takes effect in Raft, because the removal may need its vote.
    pub(crate) fn has_left(&self, id: u64) -> bool {
        self.admitted(id) == Err(NotAdmitted::Removed)
    }

    fn admitted(&self, id: u64) -> Result<(), NotAdmitted> {
        let introduced = self.introduced.iter().map(|peer| peer.id);
        admission::admit(&self.views.borrow(), &self.status.borrow().members, introduced, id)
    }

    /// Checks that `key` belongs to the coordinator `id` and that this coordinator is admitted.
    pub(crate) fn admit(&self, id: u64, key: &[u8]) -> Result<(), NotAdmitted> {
        match self.peer(id) {
            Some(peer) if peer.key != key => Err(NotAdmitted::Impostor),
            Some(_) | None => self.admitted(id),
        }
    }
}

/// Converts a node's state row into a directory entry.
pub(crate) fn peer(row: &NodeRow) -> Peer {
    Peer { id: row.id.0, key: row.key, grpc: row.grpc.clone(), web: row.web.clone() }
}
