//! Applies verdicts to inference jobs and verified programs.

use super::{rerun_verdicts, reruns, verdicts, verification, verifiers};
use crate::{
    context::Context,
    ids::{JobId, MachineId},
    rows::{
        disputes::{DisputeRow, Side, Subject, Verdict},
        verification::CheckVerdict,
    },
    state::State,
};

/// Discards the results of a machine that has lost a dispute about a result of `prover`.
pub(crate) fn dismiss(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    (prover, machine): (MachineId, MachineId),
) {
    if state.reruns(job).is_some() {
        let is_paid = reruns::is_paid(state, job, prover);
        rerun_verdicts::dismiss(state, ctx, job, machine, is_paid, "it has lost a dispute");
    } else {
        verdicts::reject(state, ctx, job, machine);
    }
}

/// Continues a job's checks after a verdict. The loser has been dismissed, which has also decided the
/// checks of its answers and withdrawn its objections.
pub(crate) fn on_verdict(
    state: &mut State,
    ctx: &mut Context,
    dispute: &DisputeRow,
    verdict: Verdict,
) {
    let job = dispute.job;
    if let Subject::Check(number) = dispute.subject {
        if verdict == Verdict::DefenderLost && dispute.is_about_storage() {
            verdicts::reject_missing(state, ctx, job, dispute.accused);
        }
        if let Some(check) = state.arrays.checks.get_mut(&(job, number))
            && check.verdict == Some(CheckVerdict::Rejected)
            && verdict == Verdict::DefenderLost
        {
            check.verifier = dispute.machine(Side::Challenger);
        }
        verification::renew(state, ctx.now_ms, (job, number));
    }
    verifiers::advance(state, ctx, job);
}
