//! Segments for which no verifier delivers a replay.
//!
//! A buyer who controls the verifiers could have them lie or stall until the job fails, and keep the
//! model for free. A refereed job is therefore paid without that replay, provided that the coordinators
//! store what a replay needs. Its buyer can then repeat the segment and challenge it.

use super::{replay_leases, settle};
use crate::{
    closing::CloseReason,
    context::Context,
    disputes::{claims, opening, vote},
    ids::{Hash, JobId},
    rows::{
        disputes::{Subject, Verdict},
        replays::{Dissent, ReplayRow, ReplayState},
    },
    state::State,
};

/// The size of one weight, in bytes.
const WEIGHT_BYTES: u64 = 4;

/// Returns how often the coordinators have lacked the inputs of a segment.
pub(super) fn storage_failures(state: &State, (job, segment): (JobId, u64)) -> usize {
    let disputes = state.disputes.about(job, Subject::Replay(segment));
    disputes
        .filter(|row| row.is_about_storage() && row.verdict == Some(Verdict::DefenderLost))
        .count()
}

/// Leaves a segment unchecked if its inputs were found to be stored, and otherwise asks whether they
/// are. Verifiers get another chance after that finding, because the inputs may have arrived late.
pub(super) fn give_up(state: &mut State, ctx: &mut Context, key @ (job, segment): (JobId, u64)) {
    let subject = Subject::Replay(segment);
    if state.is_suspect_segment(job, segment) {
        return give_up_suspect(state, ctx, key);
    }
    if vote::count(state, job, subject, Verdict::Stored) > 0 {
        return leave(state, ctx, key);
    }
    let Some((row, replay)) = state.jobs.get(&job).zip(state.verdicts.replays.get(&key)) else {
        return;
    };
    let bytes = row.spec.parameters().saturating_mul(WEIGHT_BYTES);
    let claimed = claims::storage(job, replay.prover, &inputs(state, job, replay), bytes);
    replay_leases::withdraw(state, ctx, key, ReplayState::Disputed);
    opening::inspect_storage(state, ctx, subject, &claimed);
}

/// Ends a replay that a conviction has caused. An objection to an eliminated machine's result stands
/// unless it was refuted. Missing inputs never fail the job, because that would void honest work.
fn give_up_suspect(state: &mut State, ctx: &mut Context, key @ (job, segment): (JobId, u64)) {
    let is_guilty =
        |of: &Dissent| state.jobs.get(&job).is_some_and(|row| row.is_guilty(of.accused));
    let Some(Dissent { accused, model, .. }) =
        state.verdicts.dissents.get(&key).copied().filter(is_guilty)
    else {
        return leave(state, ctx, key);
    };
    let what = settle::describe(segment, model);
    let text = format!("A replay contradicts the result of machine {accused} for {what}.");
    settle::reject(state, ctx, key, accused, (CloseReason::ProofRejected, &text));
}

/// Ends a segment's replay without a result.
fn leave(state: &mut State, ctx: &mut Context, key @ (job, segment): (JobId, u64)) {
    let text = format!(
        "No verifier has completed a replay of segment {segment} of job {job}, which stays unchecked."
    );
    ctx.event("job.segment_unchecked", job, text);
    replay_leases::withdraw(state, ctx, key, ReplayState::Unchecked);
}

/// Returns the artifacts without which a verifier cannot replay a segment. It recomputes a missing
/// delta, and a language model's checkpoint 0.
fn inputs(state: &State, job: JobId, replay: &ReplayRow) -> Vec<Hash> {
    let Some(row) = state.jobs.get(&job) else { return Vec::new() };
    let is_mlp = row.spec.language().is_none();
    let model = |round| {
        state.jobs.rounds().get(&(job, round)).filter(|_| is_mlp || round > 0).map(|of| &of.model)
    };
    let is_last = replay.segment.saturating_add(1) == row.spec.segments();
    let evaluated = [is_mlp.then_some(0), (is_mlp || is_last).then_some(row.spec.rounds)];
    let weights = evaluated
        .into_iter()
        .flatten()
        .chain([replay.round])
        .filter_map(model)
        .map(|of| of.weights);
    let remakes = state.reduced_alone(replay.round, job).any(|(round, _)| round > replay.round);
    weights.chain(model(replay.round).filter(|_| remakes).map(|of| of.momentum)).collect()
}
