//! Continues a step-synchronous job after a verdict.

use super::{
    checkpoints, deadlines, progress,
    rollback::{self, RollbackCause},
};
use crate::{
    context::Context,
    rows::disputes::{DisputeRow, Side, Subject, Verdict},
    state::State,
};

/// Applies the verdict on a member's shares, on a verifier's fingerprints or on a checkpoint.
pub(crate) fn on_verdict(
    state: &mut State,
    ctx: &mut Context,
    dispute: &DisputeRow,
    verdict: Verdict,
) {
    let job = dispute.job;
    deadlines::restart(state, ctx.now_ms, job);
    match dispute.subject {
        _ if !verdict.is_against(Side::Defender) => {}
        Subject::Fingerprints(segment, position) => {
            let key = (job, segment, position);
            if let Some(check) = state.steps.checks.get_mut(&key) {
                (check.verifier, check.fingerprints) = (None, None);
                state.steps.rechecks.remove(&key);
            }
        }
        Subject::Checkpoint(round) => on_checkpoint_lost(state, ctx, dispute, round),
        // The other members may still defend the shares (`objections.rs`).
        Subject::Shares(..)
        | Subject::Accuracy
        | Subject::Replay(_)
        | Subject::Delta(..)
        | Subject::Reduction(_)
        | Subject::Check(_)
        | Subject::Challenge(_) => {}
    }
    progress::advance(state, ctx, job);
}

/// Rolls back an agreed checkpoint whose defender has lost, unless another member that plays stands by
/// it. That member then defends it against the same challenger.
fn on_checkpoint_lost(state: &mut State, ctx: &mut Context, dispute: &DisputeRow, round: u32) {
    let job = dispute.job;
    let Some((row, _)) = state.training_step_rows(job) else { return };
    if !state.steps.agreed.contains(&(job, round)) {
        return;
    }
    let challenger = dispute.machine(Side::Challenger).filter(|machine| !row.is_guilty(*machine));
    let has_defender = row.active().any(|member| {
        state.is_protected(job, member.machine)
            && state.steps.vote(job, round, member.machine).is_some()
    });
    let stands = challenger.map_or(has_defender, |challenger| {
        checkpoints::challenge_agreed(state, ctx, (job, round), challenger)
    });
    if !stands {
        let (accused, id) = (dispute.accused, dispute.id);
        let text = format!("Machine {accused} has lost dispute {id} about checkpoint {round}.");
        ctx.event("job.false_share", job, text.clone());
        rollback::roll_back(state, ctx, job, RollbackCause::Conviction, &text);
    }
}
