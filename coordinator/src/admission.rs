//! Peer admission. A coordinator accepts connections from the members in its own state and, until
//! the state contains them, from the members that it was given when it joined. A new member that is
//! not yet in this coordinator's log is refused, however many peers vouch for it
//! (`docs/decisions/0005-membership.md`).

use matrixai_consensus::Members;
use matrixai_state::{State, ids::NodeId, nodes::NodeMembership};

/// The reason that a peer coordinator is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NotAdmitted {
    /// No coordinator with this id is known here. Ids are consecutive, so every current member with
    /// an id up to the highest known one is known.
    Unknown {
        /// The highest node id that this coordinator knows.
        highest_known: u64,
    },
    /// The connecting coordinator has been removed from the cluster.
    Removed,
    /// The cluster member with this id has a different key than the connecting coordinator.
    Impostor,
}

/// Checks whether to accept the coordinator `id`, given the local state, the Raft membership and
/// the ids received when this node joined.
///
/// # Errors
/// Returns [`NotAdmitted`], but never its `Impostor` variant, because the caller checks the key.
pub fn admit(
    state: &State,
    members: &Members,
    introduced: impl Iterator<Item = u64>,
    id: u64,
) -> Result<(), NotAdmitted> {
    match state.node(NodeId(id)) {
        Some(row) if row.status == NodeMembership::Removed && !members.contains(id) => {
            Err(NotAdmitted::Removed)
        }
        Some(_) => Ok(()),
        None => {
            let newest = state.nodes().next_back().map_or(0, |row| row.id.0);
            let (mut known, mut highest_known) = (false, newest);
            for other in introduced {
                known |= other == id;
                highest_known = highest_known.max(other);
            }
            if known { Ok(()) } else { Err(NotAdmitted::Unknown { highest_known }) }
        }
    }
}
