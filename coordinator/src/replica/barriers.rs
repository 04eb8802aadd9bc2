//! Proposes the changes of a certified log's members and tolerance. The gate accepts such a barrier only
//! right after an applied entry, so the leader holds its other proposals back until the log has drained.

use super::Replica;
use matrixai_consensus::{LogStore, MemberChange, ProposeError};

/// The time for which a barrier may hold up all commands. The leader then tries again later.
const PAUSE_MS_MAX: u64 = 1_000;
/// The time that commands get between two attempts to raise the tolerance.
const RETRY_MS: u64 = 2_000;

/// The barrier for which the leader waits.
#[derive(Debug, Default)]
pub(super) struct Barriers {
    /// The change of the members, which is `None` for a change of the tolerance.
    waiting: Option<Option<MemberChange>>,
    started_at: Option<u64>,
}

impl Barriers {
    pub(super) const fn is_waiting(&self) -> bool {
        self.waiting.is_some()
    }
}

impl<S: LogStore> Replica<S> {
    /// Proposes a change of the members, at once in plain Raft and otherwise as a barrier.
    pub(super) fn change_members(&mut self, change: MemberChange, now: u64) {
        if self.views.newest.tolerates() == 0 {
            return log_proposal(self.node.propose_members(&change, Vec::new()), Some(&change));
        }
        // The core asks again for the rest.
        let first = |ids: &[u64]| ids.iter().copied().take(1).collect();
        let MemberChange { learners, voters, removed } = change;
        let change = MemberChange { learners: first(&learners), voters: first(&voters), removed };
        if !self.barriers.is_waiting() {
            self.barriers = Barriers { waiting: Some(Some(change)), started_at: Some(now) };
        }
    }

    /// Starts to raise the log's tolerance, if the state asks for that.
    pub(super) fn review_tolerance(&mut self, now: u64) {
        let may_retry =
            self.barriers.started_at.is_none_or(|at| now.saturating_sub(at) >= RETRY_MS);
        if may_retry
            && self.raft_status.role == crate::quorum::Role::Leader
            && self.node.may_raise_tolerance()
        {
            self.barriers = Barriers { waiting: Some(None), started_at: Some(now) };
        }
    }

    /// Proposes the waiting barrier if the log has drained.
    pub(super) fn propose_barrier(&mut self, now: u64) {
        let Some(change) = &self.barriers.waiting else { return };
        let proposed = match change {
            Some(change) => self.node.propose_members(change, Vec::new()),
            None => self.node.propose_tolerance(),
        };
        let is_patient =
            self.barriers.started_at.is_some_and(|at| now.saturating_sub(at) < PAUSE_MS_MAX);
        if proposed != Err(ProposeError::Busy) || !is_patient {
            log_proposal(proposed, self.barriers.waiting.take().flatten().as_ref());
        }
    }
}

fn log_proposal(proposed: Result<(), ProposeError>, change: Option<&MemberChange>) {
    match (proposed, change) {
        (Ok(()), Some(change)) => tracing::info!(?change, "proposed a membership change"),
        (Ok(()), None) => tracing::info!("proposed to tolerate more dishonest coordinators"),
        (Err(error), _) => {
            tracing::debug!(?change, %error, "a membership change cannot be proposed yet")
        }
    }
}
