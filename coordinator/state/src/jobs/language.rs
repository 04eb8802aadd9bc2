//! Rules specific to training a language model (protocol.md §2.8): eligible machines, deadlines and
//! early stopping.

use crate::{
    ids::JobId,
    leases,
    rows::{jobs::JobRow, market::OrderTerms},
    state::State,
};
use matrixai_protocol::{reading::FURTHER_CHECKS, spec::TrainingSpec};

/// The slowest link that deadlines allow for, in bytes per millisecond (10 Mbit/s).
pub(crate) const LINK_BYTES_PER_MS: u64 = 1_250;
/// The query that requires fused multiply-add. A machine without the instruction computes the same
/// bits, but thirty times slower than its measured speed.
const FMA_QUERY: &str = "fma == \"yes\"";

/// Restricts an order to machines with fused multiply-add. Returns `None` if its query would become
/// too large.
pub(super) fn require_fma(order: &OrderTerms) -> Option<OrderTerms> {
    order.with_condition(FMA_QUERY)
}

/// Returns the time, in ms, that a task gets for transfers: fetching the base model, the data, a
/// checkpoint with its momentum and all deltas of a round, and uploading one delta. An MLP's files
/// fit within every lease's slack, so it gets none.
pub(crate) fn transfer_ms(spec: &TrainingSpec) -> u64 {
    let Some(language) = spec.language() else { return 0 };
    let copies = u64::from(spec.virtual_workers).saturating_add(3);
    let numbers = language.trainable_parameters().saturating_mul(4).saturating_mul(copies);
    numbers.saturating_add(language.start_bytes()).saturating_add(spec.dataset_bytes)
        / LINK_BYTES_PER_MS
}

/// Returns the extra time, in ms, that a language model's reduction gets: for its transfers, and
/// for the slowest member to recompute a lost delta.
pub(super) fn reduction_ms(row: &JobRow) -> u64 {
    if row.spec.language().is_none() {
        return 0;
    }
    let slowest = row.members.iter().map(|member| member.speed_matched).min().unwrap_or(0);
    leases::lease_ms(row.spec.deadline_ops(), slowest).saturating_add(transfer_ms(&row.spec))
}

/// Returns the extra time, in ms, for verifying this many segments. One machine may be elected for
/// all of them, and for the further checks that a failed condition adds.
pub(crate) fn verification_ms(row: &JobRow, segments: usize) -> u64 {
    reduction_ms(row)
        .saturating_mul(segments.saturating_add(FURTHER_CHECKS) as u64)
        .min(leases::LEASE_MS_MAX)
}

/// Returns the longest time, in ms, for which a segment waits for the buyer's rewards. It is 0 for a job
/// without them.
pub(crate) fn reward_wait_ms(spec: &TrainingSpec) -> u32 {
    let terms = spec.language().and_then(|language| language.options.buyer_rewards);
    terms.map_or(0, |terms| terms.wait_ms())
}

/// Returns the reason to stop training early at the checkpoint after this round, if there is one.
pub(crate) fn early_stop_reason(state: &State, row: &JobRow, round: u32) -> Option<String> {
    let patience = row.spec.language()?.patience;
    let before = round.checked_sub(1)?;
    if let Some(steps) = state.reading(row.id, round)?.diverged_at {
        let step = u64::from(before)
            .saturating_mul(row.spec.steps_per_round.into())
            .saturating_add(steps.into());
        return Some(format!("Training diverged at step {step}."));
    }
    let wait_ms = reward_wait_ms(&row.spec);
    if wait_ms > 0 && state.reading(row.id, round)?.waited_ms() >= wait_ms {
        let seconds = wait_ms / 1_000;
        return Some(format!("The machines have waited {seconds} s for the buyer's rewards."));
    }
    let stalled = patience > 0 && round.saturating_sub(best_round(state, row.id)?) >= patience;
    let measure = row.spec.language()?.options.objective.groups().map_or("loss", |_| "reward");
    stalled.then(|| format!("The validation {measure} has not improved for {patience} rounds."))
}

/// Returns the round of the first checkpoint with the lowest validation loss.
fn best_round(state: &State, job: JobId) -> Option<u32> {
    let readings = state.jobs.readings.range((job, 0)..=(job, u32::MAX));
    let losses =
        readings.filter_map(|((_, round), reading)| Some((reading.held_back_loss_e6?, *round)));
    losses.min().map(|(_, round)| round)
}
