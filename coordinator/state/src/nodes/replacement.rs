//! The replacement of a voter by a new coordinator, which may run at the same addresses.
//!
//! One proposal causes three changes, each of which waits until it is safe:
//!
//! 1. The new coordinator joins as a learner.
//! 2. It is promoted when it announces its rules, which shows that it replicates the log.
//! 3. The old voter is removed once a single handover has exchanged the two. That may need the old
//!    voter's signature, which a separate handover after its removal could no longer get.
//!
//! Coordinators authenticate each other by their keys, so two nodes can share an address meanwhile.

use super::{add, check_add, check_promote, set_status, subject, tolerance};
use crate::{
    blocks::handovers,
    context::Context,
    ids::{Key, NodeId},
    outcome::{Detail, Refusal},
    rows::nodes::NodeMembership,
    state::State,
};

/// The rules version of a new coordinator until it has announced its own.
const NOT_ANNOUNCED: u32 = 0;

/// Checks that a coordinator with this key and these addresses may replace a node.
pub(crate) fn check(
    state: &State,
    old: NodeId,
    key: &Key,
    addresses: (&str, &str),
) -> Result<(), Refusal> {
    let successor = state.nodes.replacements.iter().find(|(_, of)| **of == old);
    match (state.node(old).ok_or(Refusal::UnknownNode)?.status, successor) {
        (NodeMembership::Removed, _) => Err(Refusal::NodeRemoved),
        (NodeMembership::Learner, _) => Err(Refusal::WrongStanding(Detail::new(format_args!(
            "node {old} is a learner, so remove it instead"
        )))),
        (NodeMembership::Voter, Some((new, _))) => Err(Refusal::WrongStanding(Detail::new(
            format_args!("node {new} already replaces node {old}, unless you remove node {new}"),
        ))),
        (NodeMembership::Voter, None) => check_add(state, key, addresses, Some(old)),
    }
}

/// Adds the coordinator that replaces a voter. [`check`] must have succeeded.
pub(crate) fn begin(
    state: &mut State,
    ctx: &mut Context,
    old: NodeId,
    key: Key,
    addresses: (&str, &str),
) {
    let new = add(state, ctx, key, addresses);
    if let Some(row) = state.nodes.rows.get_mut(&new) {
        row.rules_version = NOT_ANNOUNCED;
    }
    state.nodes.replacements.insert(new, old);
    ctx.event("node.replacing", subject(new), format!("Node {new} will replace node {old}."));
}

/// Promotes a node that has announced its rules, if it replaces a voter.
pub(super) fn on_announced(state: &mut State, ctx: &mut Context, node: NodeId) {
    if state.nodes.replacements.contains(&node) && check_promote(state, node).is_ok() {
        tolerance::promote(state, ctx, node);
    }
}

/// Returns the voters whose successors vote, provided that the cluster's tolerance and the reserve
/// contract can spare them.
pub(crate) fn leaving(state: &State) -> Vec<NodeId> {
    let is_voter = |node: NodeId| state.voters().any(|row| row.id == node);
    let replaced = state.nodes.replacements.iter().filter(|(new, _)| is_voter(**new));
    let leaving: Vec<NodeId> = replaced.map(|(_, old)| *old).filter(|old| is_voter(*old)).collect();
    let staying = state.voters().count().saturating_sub(leaving.len());
    let can_spare = tolerance::check_voters(staying, state.tolerates()).is_ok()
        && (leaving.is_empty() || !state.would_strand_reserve(&leaving));
    if can_spare { leaving } else { Vec::new() }
}

/// Removes the voters whose successors have taken over. Removing a successor cancels its replacement.
pub(crate) fn complete(state: &mut State, ctx: &mut Context) {
    let pending: Vec<_> = state.nodes.replacements.iter().map(|(new, old)| (*new, *old)).collect();
    for (new, old) in pending {
        let successor = state.voters().find(|row| row.id == new).map(|row| row.key);
        let has_taken_over = |key: Key| {
            let keys = state.provable_voters().keys;
            let has_left = state.node(old).is_some_and(|row| !keys.contains(&row.key));
            keys.contains(&key) && has_left || handovers::is_stuck(state)
        };
        if !state.is_member(new) || successor.is_some() && !state.is_member(old) {
            state.nodes.replacements.remove(&new);
        } else if leaving(state).contains(&old) && successor.is_some_and(has_taken_over) {
            state.nodes.replacements.remove(&new);
            set_status(state, ctx, old, NodeMembership::Removed);
        }
    }
}
