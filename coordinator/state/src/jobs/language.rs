//! What is different where a language model is trained (protocol.md §2.8): which machines may, how long they have, and when it ends early.

use crate::{
    ids::JobId,
    leases,
    rows::{jobs::JobRow, market::OrderTerms},
    state::State,
};
use matrixai_protocol::{reading::FURTHER_CHECKS, spec::TrainingSpec};

/// The slowest link that deadlines allow for, bytes a millisecond: 10 Mbit/s.
const LINK_BYTES_PER_MS: u64 = 1_250;
/// Without the instruction a machine has the same bits, and takes thirty times as long as it was measured to.
const FUSES: &str = "fma == \"yes\"";

/// An order that takes only machines with fused multiply-add; none if its query has no room for that.
pub(super) fn fusing(order: &OrderTerms) -> Option<OrderTerms> {
    order.asking(FUSES)
}

/// What a task may take beyond its computing, ms: to fetch the base model, the data, a checkpoint with its momentum and all deltas of a
/// round, and to send as much as one of them. A perceptron's files are within every lease's slack.
pub(crate) fn transfer_ms(spec: &TrainingSpec) -> u64 {
    let Some(language) = spec.language() else { return 0 };
    let copies = u64::from(spec.virtual_workers).saturating_add(3);
    let numbers = language.trainable_parameters().saturating_mul(4).saturating_mul(copies);
    numbers.saturating_add(language.start_bytes()).saturating_add(spec.dataset_bytes) / LINK_BYTES_PER_MS
}

/// What a reduction may take more than a perceptron's, ms: its transfers, and a lost delta computed again by the slowest member.
pub(super) fn reduction_ms(row: &JobRow) -> u64 {
    if row.spec.language().is_none() {
        return 0;
    }
    let slowest = row.members.iter().map(|member| member.speed_matched).min().unwrap_or(0);
    leases::lease_ms(row.spec.task_ops().into(), slowest).saturating_add(transfer_ms(&row.spec))
}

/// The same of the verification of so many segments: one machine may be drawn for all, and for those that a failed condition adds.
pub(crate) fn verification_ms(row: &JobRow, segments: usize) -> u64 {
    reduction_ms(row).saturating_mul(segments.saturating_add(FURTHER_CHECKS) as u64).min(leases::LEASE_MS_MAX)
}

/// Why a training ends with the checkpoint behind this round, however many more were ordered.
pub(super) fn early_end(state: &State, row: &JobRow, round: u32) -> Option<String> {
    let patience = row.spec.language()?.patience;
    let before = round.checked_sub(1)?;
    if let Some(steps) = state.reading(row.id, round)?.diverged_at {
        let step = u64::from(before).saturating_mul(row.spec.steps_per_round.into()).saturating_add(steps.into());
        return Some(format!("It diverged at step {step}."));
    }
    let idle = patience > 0 && round.saturating_sub(best_round(state, row.id)?) >= patience;
    idle.then(|| format!("Its held-back loss has not fallen for {patience} rounds."))
}

/// The first checkpoint with the lowest held-back loss.
fn best_round(state: &State, job: JobId) -> Option<u32> {
    let readings = state.jobs.readings.range((job, 0)..=(job, u32::MAX));
    let losses = readings.filter_map(|((_, round), reading)| Some((reading.held_back_loss_e6?, *round)));
    losses.min().map(|(_, round)| round)
}
