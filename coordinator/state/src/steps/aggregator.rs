//! The choice of the coordinator that sums a job's gradients. A change of aggregator needs no
//! rollback, because the new one restores the unverified steps from the members.

use super::members;
use crate::{
    context::Context,
    ids::{Hash, JobId, MachineId, NodeId},
    state::State,
};
use matrixai_protocol::{blocks::is_signed, philox::Draw, sha256, steps::statement};

/// The time after a change of aggregator in which reports of its loss are ignored, in ms. They may
/// have been sent about its predecessor.
pub const AGGREGATOR_GRACE_MS: u64 = 10_000;

/// Samples a job's first aggregator from the voters.
pub(super) fn sample(state: &State, job: JobId, beacon: &Hash) -> Option<NodeId> {
    let mut draw = Draw::new(&sha256(&[b"MatrixAI/PoT/aggregator/v1", &job.0, beacon]), 0);
    let index = draw.below(state.voters().count().max(1) as u64);
    state.voters().nth(index as usize).map(|node| node.id)
}

/// Notes that an aggregator has produced the records of the segment before a checkpoint, if the
/// signature shows that and the checkpoint is still to be agreed on.
pub(super) fn record_signature(
    state: &mut State,
    key @ (job, round, record): (JobId, u32, Hash),
    signature: Option<(NodeId, [u8; 64])>,
) {
    let Some(((node, signature), steps)) = signature.zip(state.steps.get(&job)) else { return };
    let is_reported = || {
        !state
            .steps
            .vote_keys(job, |of, _, vote| of == round && vote.result.record == record)
            .is_empty()
    };
    if state.steps.signed.contains(&key)
        || round < state.steps.next_checkpoint(job)
        || !is_reported()
    {
        return;
    }
    let statement = statement(&state.cluster_id, &job.0, steps.epoch, &record);
    if state.voters().any(|voter| voter.id == node && is_signed(&voter.key, &statement, &signature))
    {
        state.steps.signed.insert(key, ());
    }
}

/// Records that a member cannot reach the aggregator.
pub(super) fn record_loss(state: &mut State, now_ms: u64, job: JobId, machine: MachineId) {
    let Some(steps) = state.steps.rows.get_mut(&job) else { return };
    if now_ms >= steps.aggregator_since_ms.saturating_add(AGGREGATOR_GRACE_MS)
        && let Some(participant) = steps.participant_mut(machine)
    {
        participant.lost_aggregator = true;
    }
}

/// Replaces an aggregator that a majority of the active owners has lost, or that is no longer a
/// voter.
pub(super) fn replace_if_lost(state: &mut State, ctx: &mut Context, job: JobId) {
    let Some((row, steps)) = state.training_step_rows(job) else { return };
    let reports = steps.active(row).filter(|(_, participant)| participant.lost_aggregator);
    let owners = members::owner_count(state, row.id, reports.map(|(member, _)| member));
    if members::is_majority(state, row, owners)
        || state.voters().all(|node| node.id != steps.aggregator)
    {
        replace(state, ctx, job);
    }
}

/// Makes the next voter, in order of node number, the job's aggregator.
pub(super) fn replace(state: &mut State, ctx: &mut Context, job: JobId) {
    let Some(previous) = state.steps.get(&job).map(|steps| steps.aggregator) else { return };
    let voters = || state.voters().map(|node| node.id);
    let next = voters().find(|node| *node > previous).or_else(|| voters().next());
    let Some((next, steps)) = next.zip(state.steps.rows.get_mut(&job)) else { return };
    (steps.aggregator, steps.aggregator_since_ms, steps.progress_ms) =
        (next, ctx.now_ms, ctx.now_ms);
    steps.participants.iter_mut().for_each(|participant| participant.lost_aggregator = false);
    if next != previous {
        let text = format!(
            "Coordinator {next} replaces coordinator {previous} as the aggregator of job {job}."
        );
        ctx.event("job.aggregator_changed", job, text);
    }
}
