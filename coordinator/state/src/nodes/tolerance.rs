//! The number of dishonest coordinators that the cluster tolerates, and the rules that keep it meaningful.
//!
//! Tolerating f needs 3f + 1 voters. Administrators choose the voters, so no single one of them may decide,
//! and a new voter counts only after a public notice, during which users can leave.

use super::{set_status, subject};
use crate::{
    blocks::handovers,
    context::Context,
    genesis::TOLERANT_THRESHOLD_MIN,
    ids::{AccountId, Key, NodeId},
    outcome::{Detail, Refusal},
    reserve::reports,
    rows::{nodes::NodeMembership, time::Timer},
    state::State,
};
use matrixai_protocol::quorum;
use std::fmt::Arguments;

impl State {
    /// Returns the number of dishonest coordinators that the administrators want the cluster to tolerate.
    pub fn tolerates(&self) -> u32 {
        self.nodes.tolerates.get(&()).copied().unwrap_or(self.genesis.tolerates)
    }

    /// Returns the ledger time, in ms, at which a learner whose promotion was announced becomes a voter.
    pub fn promotion_ms(&self, node: NodeId) -> Option<u64> {
        self.nodes.promotions.get(&node).copied()
    }

    /// Removes a voter that has been proven dishonest, and tolerates one fewer. No log entry does this: it
    /// turns the last state of one era into the first state of the next.
    pub fn exclude(&mut self, node: NodeId) {
        if let Some(row) = self.nodes.rows.get_mut(&node) {
            row.status = NodeMembership::Removed;
        }
        self.nodes.tolerates.insert((), self.tolerates().saturating_sub(1));
    }
}

fn refusal(reason: Arguments<'_>) -> Result<(), Refusal> {
    Err(Refusal::CannotTolerate(Detail::new(reason)))
}

/// Checks that this many voters can tolerate this many dishonest ones.
pub(super) fn check_voters(voters: usize, tolerates: u32) -> Result<(), Refusal> {
    match quorum::voters_min(tolerates) {
        needed if voters < needed => {
            refusal(format_args!("tolerating {tolerates} needs {needed} voters, not {voters}"))
        }
        _ => Ok(()),
    }
}

/// Checks that an approval threshold suits a cluster that tolerates this many dishonest voters.
pub(crate) fn check_threshold(threshold: u32, tolerates: u32) -> Result<(), Refusal> {
    if tolerates > 0 && threshold < TOLERANT_THRESHOLD_MIN {
        return refusal(format_args!(
            "at least {TOLERANT_THRESHOLD_MIN} administrators must approve each proposal"
        ));
    }
    Ok(())
}

/// Checks that the cluster can start to tolerate this many dishonest voters.
pub(crate) fn check_raise(state: &State, tolerates: u32) -> Result<(), Refusal> {
    if tolerates <= state.tolerates() {
        return refusal(format_args!(
            "the cluster already tolerates {}, and that can only rise",
            state.tolerates()
        ));
    }
    check_voters(state.voters().count(), tolerates)?;
    check_threshold(state.policy().admin_threshold, tolerates)?;
    if handovers::is_stuck(state) {
        return refusal(format_args!(
            "clients cannot verify the voters, because most earlier ones left without a handover"
        ));
    }
    Ok(())
}

/// Raises the tolerance. [`check_raise`] must have succeeded.
pub(crate) fn raise(state: &mut State, ctx: &mut Context, tolerates: u32) {
    state.nodes.tolerates.insert((), tolerates);
    ctx.event(
        "policy.tolerance",
        [0; 20],
        format!(
            "The number of dishonest coordinators that the cluster tolerates is now {tolerates}."
        ),
    );
    reports::advance(state, ctx);
}

/// Promotes a learner, after the notice if the cluster needs one.
pub(crate) fn promote(state: &mut State, ctx: &mut Context, node: NodeId) {
    let notice_s = state.genesis.voter_notice_s;
    if state.tolerates() == 0 || notice_s == 0 {
        return set_status(state, ctx, node, NodeMembership::Voter);
    }
    let due_ms = ctx.now_ms.saturating_add(u64::from(notice_s).saturating_mul(1_000));
    state.nodes.promotions.insert(node, due_ms);
    state.timers.set(due_ms, Timer::Promotion(node));
    ctx.event(
        "node.announced",
        subject(node),
        format!("Node {node} becomes a voter in {notice_s} s."),
    );
}

/// Ends a learner's notice. The administrators may have removed it meanwhile.
pub(crate) fn on_promotion_due(state: &mut State, ctx: &mut Context, node: NodeId) {
    state.nodes.promotions.remove(&node);
    if state.node(node).is_some_and(|row| row.status == NodeMembership::Learner) {
        set_status(state, ctx, node, NodeMembership::Voter);
    }
}

/// Verifies a key's consent to being registered for an account, if a leader may be dishonest.
///
/// The coordinator that admits an envelope checks this too. The other voters cannot repeat that before they
/// store the entry, because the account follows from a state that they may not have yet.
pub(crate) fn check_possession(
    state: &State,
    ctx: &Context,
    (domain, account): (&[u8], AccountId),
    key: &Key,
    possession: &[u8],
) -> Result<(), Refusal> {
    let is_for = |account: AccountId| {
        matrixai_protocol::ids::has_consented(
            key,
            domain,
            &state.cluster_id,
            &account.0,
            possession,
        )
    };
    if state.tolerates() == 0
        || is_for(account)
        || is_for(AccountId::of_key(&state.cluster_id, &ctx.key))
    {
        return Ok(());
    }
    Err(Refusal::Malformed(Detail::new(
        "the key has not signed a proof of possession for this account",
    )))
}
