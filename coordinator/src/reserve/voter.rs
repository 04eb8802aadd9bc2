//! This coordinator's part as a voter, which both loops share.

use super::problems::Problem;
use crate::{findings, shared::Shared};
use matrixai_proto::v1;
use matrixai_protocol::Hash;
use matrixai_state::{State, ids::NodeId};
use std::time::Duration;

/// The time within which this coordinator's view must include a command that it has submitted.
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// This coordinator's identity in the ledger.
#[derive(Debug, Clone, Copy)]
pub(super) struct Voter {
    pub(super) node: NodeId,
    /// The era of this coordinator's data directory, which is all zeros before the first restore.
    pub(super) era: Hash,
}

impl Voter {
    /// Whether this coordinator votes in a state that includes everything committed while it was offline.
    pub(super) fn is_active(self, shared: &Shared, state: &State) -> bool {
        shared.has_caught_up() && state.voters().any(|voter| voter.id == self.node)
    }
}

/// Submits a command with the node key, and waits until this coordinator's view includes it, so that the caller
/// does not find the same work due again.
pub(super) async fn submit(shared: &Shared, command: v1::command::Kind) -> Result<(), Problem> {
    let failed = |status: tonic::Status| Problem::new("unavailable", status.message());
    let submitted = async {
        let reply = findings::submit_all(shared, vec![command]).await.map_err(failed)?;
        if let Some(refusal) = reply.outcomes.iter().find(|outcome| outcome.code != 0) {
            return Err(Problem::new(&refusal.name, &refusal.detail));
        }
        let mut views = shared.subscribe().map_err(failed)?;
        // An error means that the coordinator is stopping.
        let _ = views.wait_for(|state| state.index() >= reply.index).await;
        Ok(())
    };
    let late = |_| Err(Problem::new("unavailable", "the cluster did not answer in time"));
    tokio::time::timeout(SUBMIT_TIMEOUT, submitted).await.unwrap_or_else(late)
}
