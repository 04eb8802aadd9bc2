//! Continues a step-synchronous job after a verdict.

use super::{
    deadlines, progress,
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
    let has_fallen = verdict.is_against(Side::Defender);
    let spoiled = match dispute.subject {
        Subject::Shares(segment, position) => {
            let check = state.steps.checks.get_mut(&(job, segment, position));
            if let Some(check) = check.filter(|_| verdict == Verdict::ChallengerLost) {
                check.dissent = None;
            }
            Some(format!("its shares in segment {segment}"))
        }
        Subject::Fingerprints(segment, position) => {
            let key = (job, segment, position);
            if let Some(check) = state.steps.checks.get_mut(&key).filter(|_| has_fallen) {
                (check.verifier, check.fingerprints) = (None, None);
                state.steps.rechecks.remove(&key);
            }
            None
        }
        Subject::Checkpoint(round) => {
            state.steps.agreed.contains(&(job, round)).then(|| format!("checkpoint {round}"))
        }
        Subject::Accuracy
        | Subject::Replay(_)
        | Subject::Delta(..)
        | Subject::Reduction(_)
        | Subject::Check(_)
        | Subject::Challenge(_) => None,
    };
    if let Some(what) = spoiled.filter(|_| has_fallen && state.training_step_rows(job).is_some()) {
        let text =
            format!("Machine {} has lost dispute {} about {what}.", dispute.accused, dispute.id);
        ctx.event("job.false_share", job, text.clone());
        rollback::roll_back(state, ctx, job, RollbackCause::Conviction, &text);
    }
    progress::advance(state, ctx, job);
}
