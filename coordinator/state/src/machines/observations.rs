//! Counts the coordinators' observations that a machine is online or lost, in a cluster in which one
//! coordinator's word does not suffice.

use crate::{
    context::Context,
    ids::{MachineId, NodeId},
    outcome::Refusal,
    rows::{machines::Observation, nodes::NodeMembership},
    state::State,
};
use matrixai_protocol::quorum;

/// The time for which an observation counts, in ms. Coordinators repeat theirs every second.
const OBSERVATION_MS: u64 = 5_000;

/// Records a coordinator's observation, and returns the value on which the ledger acts if it is decisive. The
/// value is the length of the silence in ms for a lost machine, and the round-trip time in µs otherwise.
///
/// A loss needs a majority, so a machine stays online while two honest coordinators of four hear it. Being
/// online needs one honest coordinator.
pub(super) fn decide(
    state: &mut State,
    ctx: &Context,
    (node, machine): (NodeId, MachineId),
    is_lost: bool,
    value: u64,
) -> Result<Option<u64>, Refusal> {
    let tolerates = state.tolerates();
    if tolerates == 0 {
        return Ok(Some(value));
    }
    let is_voter =
        |node: NodeId| state.node(node).is_some_and(|row| row.status == NodeMembership::Voter);
    if !is_voter(node) {
        return Err(Refusal::Forbidden);
    }
    let mut all = state.machines.observations.get(&machine).cloned().unwrap_or_default();
    all.retain(|of| {
        of.node != node
            && is_voter(of.node)
            && ctx.now_ms.saturating_sub(of.at_ms) <= OBSERVATION_MS
    });
    all.push(Observation { node, is_lost, value, at_ms: ctx.now_ms });
    let mut values: Vec<u64> =
        all.iter().filter(|of| of.is_lost == is_lost).map(|of| of.value).collect();
    if values.len() < if is_lost { state.majority() } else { quorum::one_honest(tolerates) } {
        state.machines.observations.insert(machine, all);
        return Ok(None);
    }
    state.machines.observations.remove(&machine);
    // An honest coordinator has reported at least this much, so the dishonest ones cannot inflate the value.
    values.sort_unstable();
    Ok(values.iter().rev().nth(tolerates as usize).copied())
}
