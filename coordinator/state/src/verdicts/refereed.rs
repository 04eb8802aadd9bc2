//! Continues the verification of a training job after a verdict, or at its deadline.

use super::{draw, replay_leases, settle, unchecked};
use crate::{
    closing::CloseReason,
    context::Context,
    ids::JobId,
    jobs::close,
    rows::{
        disputes::{DisputeRow, Side, Subject, Verdict},
        jobs::JobState,
        replays::ReplayState,
    },
    state::State,
};
use matrixai_proto::v1::dispute_case::Claim;

/// The number of findings that a segment's inputs are missing at which its job fails. The first one
/// can precede a slow upload.
const STORAGE_FAILURES_MAX: usize = 2;

/// Applies the verdict on a replay or on the accuracy.
pub(crate) fn on_verdict(
    state: &mut State,
    ctx: &mut Context,
    dispute: &DisputeRow,
    verdict: Verdict,
) {
    let job = dispute.job;
    if state.jobs.get(&job).is_none_or(|row| row.state != JobState::Verifying) {
        return;
    }
    replay_leases::extend_deadline(state, ctx.now_ms, job);
    if let Subject::Replay(segment) = dispute.subject {
        let key = (job, segment);
        if unchecked::storage_failures(state, key) >= STORAGE_FAILURES_MAX {
            return fail(state, ctx, job);
        }
        if let Some(replay) = state.verdicts.replays.get_mut(&key) {
            (replay.state, replay.report) = (ReplayState::Waiting, None);
            if verdict == Verdict::ChallengerLost
                && replay
                    .dissenter
                    .take_if(|of| Some(*of) == dispute.machine(Side::Challenger))
                    .is_some()
            {
                state.verdicts.dissents.remove(&key);
            }
        }
        if verdict.is_against(Side::Defender) && !dispute.is_about_storage() {
            let what = if let Some(Claim::Reduction(claim)) = dispute.case().claim {
                settle::describe(segment, Some(claim.round))
            } else {
                "a segment of the training".to_owned()
            };
            let text = format!(
                "Machine {} has lost dispute {} about {what}.",
                dispute.accused, dispute.id
            );
            settle::reject(state, ctx, key, dispute.accused, (CloseReason::ProofRejected, &text));
        }
    }
    draw::assign(state, ctx, job);
}

/// Handles a job that has not been verified in time.
pub(crate) fn on_deadline(state: &mut State, ctx: &mut Context, job: JobId) {
    let Some(row) = state.jobs.get(&job) else { return };
    // The members may have been unable to store the inputs of the replays.
    if state.have_trainings_stalled_since(row.due_ms.saturating_sub(replay_leases::allowed_ms(row)))
    {
        return replay_leases::extend_deadline(state, ctx.now_ms, job);
    }
    if !state.is_refereed(job) && !state.disputes.delay(job) {
        return fail(state, ctx, job);
    }
    replay_leases::extend_deadline(state, ctx.now_ms, job);
    let waiting = state
        .replays_of(job)
        .filter(|replay| replay.state == ReplayState::Waiting && state.is_refereed(job));
    for segment in waiting.map(|replay| replay.segment).collect::<Vec<_>>() {
        unchecked::give_up(state, ctx, (job, segment));
    }
    settle::conclude(state, ctx, job);
}

fn fail(state: &mut State, ctx: &mut Context, job: JobId) {
    close::close(
        state,
        ctx,
        job,
        JobState::Failed,
        CloseReason::Undecided,
        "It was not verified in time.",
    );
}
