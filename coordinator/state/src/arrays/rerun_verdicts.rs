//! The verdicts on the reruns of a verified program (`arrays/reruns.rs`), and their consequences.
//!
//! | outcome | ordinary program | virtual machine |
//! |---|---|---|
//! | One machine differs from two others. | It loses its results and its pay for the job. | It also loses its deposit. |
//! | Three machines differ. | The job is not reproducible. | Another machine breaks the tie. |
//! | Two differ, and there is no third. | The job is not reproducible. | The job is not reproducible. |

use super::{lease, reruns, verdicts, verification};
use crate::{
    agreements::{contingent, ending},
    closing::CloseReason,
    command::verification::{AnswerFinding, RerunCompared, RerunFinding},
    context::Context,
    ids::{AgreementId, JobId, MachineId},
    outcome::Refusal,
    rows::verification::{CheckVerdict, ProverStanding},
    state::State,
};
use matrixai_protocol::reruns::TrackRecord;

/// Queues a verifier's rerun for its comparison, or notes that the verifier has failed.
pub(super) fn on_finding(
    state: &mut State,
    ctx: &mut Context,
    key: (JobId, u32),
    verifier: MachineId,
    finding: &AnswerFinding,
) {
    let Some(check) = verification::vacate(state, ctx, key) else { return };
    if let AnswerFinding::Stored(records) = finding {
        state.arrays.comparisons.insert(key, (verifier, *records));
    } else {
        check.failed.push(verifier);
    }
}

/// Applies a coordinator's comparison. Refuses one whose rerun no longer waits for it.
pub(super) fn judge(
    state: &mut State,
    ctx: &mut Context,
    cmd: &RerunCompared,
) -> Result<(), Refusal> {
    let key @ (job, _) = (cmd.job, cmd.check);
    let is_exact = state.reruns(job).ok_or(Refusal::UnknownJob)?.is_exact;
    let is_current = state.arrays.checks.get(&key).is_some_and(|of| of.attempt == cmd.attempt);
    let rerun = state.arrays.comparisons.get(&key).copied().filter(|_| is_current);
    let rerun @ (verifier, _) = rerun.ok_or(Refusal::StaleAttempt)?;
    // A cancelled job has given up its rentals, so a verdict could no longer refund their pay.
    if reruns::is_abandoned(state, job) {
        give_up(state, ctx, key);
        return Ok(());
    }
    let is_credible = !verification::is_rejected(state, job, verifier);
    let Some(check) = verification::vacate(state, ctx, key) else { return Ok(()) };
    let (prover, dissenter) = (check.prover(), check.dissent.map(|(machine, _)| machine));
    match (cmd.finding, dissenter) {
        (RerunFinding::BadOriginal, _) => {
            // The coordinators may have lost the records, so the machine keeps its deposit.
            let reason = "its task records are missing or do not match its report";
            dismiss(state, ctx, job, prover, reruns::is_paid(state, job, prover), reason);
        }
        _ if !is_credible => {}
        (RerunFinding::Confirms | RerunFinding::ConfirmsBoth, _) => {
            verdicts::decide(state, ctx, key, CheckVerdict::Equal, Some(verifier));
            contingent::credit(state, job, verifier, cmd.fuel);
            update_record(state, (prover, reruns::is_paid(state, job, prover)), |record| {
                record.confirmed = record.confirmed.saturating_add(1);
            });
            if let Some(dissenter) = dissenter.filter(|_| cmd.finding == RerunFinding::Confirms) {
                outvote(state, ctx, (job, prover), dissenter, is_exact);
            }
        }
        (RerunFinding::ConfirmsDissent, Some(dissenter)) => {
            verdicts::decide(state, ctx, key, CheckVerdict::Rejected, Some(verifier));
            contingent::credit(state, job, verifier, cmd.fuel);
            contingent::credit(state, job, dissenter, cmd.fuel);
            outvote(state, ctx, (job, prover), prover, is_exact);
        }
        (RerunFinding::Differs | RerunFinding::ConfirmsDissent, None) => {
            check.dissent = Some(rerun);
            let text = format!(
                "Machines {prover} and {verifier} differ on task {} of job {job}; a third will decide.",
                check.task
            );
            ctx.event("job.disputed", job, text);
        }
        (RerunFinding::Differs, Some(_)) if !is_exact => give_up(state, ctx, key),
        (RerunFinding::Differs | RerunFinding::BadRerun, _) => check.failed.push(verifier),
    }
    Ok(())
}

/// Ends a check without a majority. If machines have differed, the job is not reproducible.
pub(super) fn give_up(state: &mut State, ctx: &mut Context, key @ (job, _): (JobId, u32)) {
    let Some(check) = state.arrays.checks.get(&key) else { return };
    let (prover, task) = (check.prover(), check.task);
    if check.dissent.is_none() {
        return verdicts::decide(state, ctx, key, CheckVerdict::Unchecked, None);
    }
    state.arrays.provers.insert((job, prover), ProverStanding::Disputed);
    verdicts::decide(state, ctx, key, CheckVerdict::Disputed, None);
    if let Some(row) = state.arrays.reruns.get_mut(&job).filter(|row| !row.is_irreproducible) {
        row.is_irreproducible = true;
        let text = format!("Job {job} is not reproducible: no two machines agree on task {task}.");
        ctx.event("job.not_reproducible", job, text);
    }
}

/// Ends the rentals of a job whose fuel has used up the money that is reserved for them.
pub(super) fn end_spent_rentals(state: &mut State, ctx: &mut Context, job: JobId) {
    let spent =
        lease::rentals(state, job).filter(|id| contingent::is_spent(state, *id, ctx.now_ms));
    for agreement in spent.collect::<Vec<_>>() {
        ending::close(state, ctx, agreement, CloseReason::Completed);
    }
}

/// Punishes the machine that differs from two others on a task of `prover`. Money is at stake only
/// if all three are rented, because a buyer controls the machines that it owns or borrows.
fn outvote(
    state: &mut State,
    ctx: &mut Context,
    (job, prover): (JobId, MachineId),
    machine: MachineId,
    is_exact: bool,
) {
    let reason = "its result differs from what two other machines computed";
    let is_paid = reruns::is_paid(state, job, prover);
    if is_exact && is_paid {
        verdicts::convict(state, ctx, job, machine, reason);
    }
    dismiss(state, ctx, job, machine, is_paid, reason);
}

/// Discards a machine's results and, if `is_paid`, its pay under the job's own rentals. Any other
/// rental stays paid, because the buyer could use it for other work at the same time.
fn dismiss(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    machine: MachineId,
    is_paid: bool,
    reason: &str,
) {
    let text = format!("The results of machine {machine} in job {job} are discarded: {reason}.");
    ctx.event("job.results_rejected", job, text);
    update_record(state, (machine, is_paid), |record| {
        *record = TrackRecord { confirmed: 0, outvoted: record.outvoted.saturating_add(1) };
    });
    verdicts::reject(state, ctx, job, machine);
    let is_forfeited =
        |id: &AgreementId| is_paid && state.agreement(*id).is_some_and(|of| of.machine == machine);
    for agreement in lease::rentals(state, job).filter(is_forfeited).collect::<Vec<_>>() {
        ending::forfeit(state, ctx, agreement);
    }
}

fn update_record(state: &mut State, key: (MachineId, bool), update: impl FnOnce(&mut TrackRecord)) {
    let mut record = state.arrays.track_records.get(&key).copied().unwrap_or_default();
    update(&mut record);
    state.arrays.track_records.insert(key, record);
}
