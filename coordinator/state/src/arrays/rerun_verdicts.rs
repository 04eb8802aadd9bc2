//! The verdicts on the reruns of a verified program (`arrays/reruns.rs`), and their consequences.
//!
//! A majority of the coordinators compares each rerun. If it differs in the virtual machine, they replay
//! the task themselves. A vote decides about native programs and about tasks that are too long for that:
//!
//! | outcome | native program | virtual machine |
//! |---|---|---|
//! | One machine differs from two others. | It loses its results and its pay for the job. | The same. |
//! | Three machines differ. | The job is not reproducible. | Another machine breaks the tie. |
//! | Two differ, and there is no third. | The job is not reproducible. | The same. |

use super::{lease, reruns, verdicts, verification};
use crate::{
    agreements::{contingent, ending},
    closing::CloseReason,
    command::verification::{AnswerFinding, RerunCompared, RerunFinding},
    context::Context,
    disputes::{
        claims, opening, quorum,
        vote::{self, Ballot, Poll, Referee, Tally},
    },
    ids::{AgreementId, JobId, MachineId, NodeId},
    outcome::Refusal,
    rows::{
        disputes::Subject,
        verification::{CheckVerdict, ProverStanding},
    },
    state::State,
};
use matrixai_protocol::reruns::{REPLAYED_FUEL_MAX, TrackRecord};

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

/// Counts a coordinator's comparison, and applies it once a majority has the same. Refuses one whose rerun no longer waits for it.
pub(super) fn judge(
    state: &mut State,
    ctx: &mut Context,
    node: NodeId,
    cmd: &RerunCompared,
) -> Result<(), Refusal> {
    let key @ (job, _) = (cmd.job, cmd.check);
    let is_exact = state.reruns(job).ok_or(Refusal::UnknownJob)?.is_exact;
    let is_current = state.arrays.checks.get(&key).is_some_and(|of| of.attempt == cmd.attempt);
    let rerun = state.arrays.comparisons.get(&key).copied().filter(|_| is_current);
    let rerun @ (verifier, _) = rerun.ok_or(Refusal::StaleAttempt)?;
    let mut findings = state.arrays.findings.get(&key).cloned().unwrap_or_default();
    if quorum::add(state, &mut findings, node, &(cmd.finding, cmd.fuel))?.is_none() {
        state.arrays.findings.insert(key, findings);
        return Ok(());
    }
    // A cancelled job has given up its rentals, so a verdict could no longer refund their pay.
    if reruns::is_abandoned(state, job) {
        give_up(state, ctx, key);
        return Ok(());
    }
    let is_credible = !verification::is_rejected(state, job, verifier);
    let Some(check) = verification::vacate(state, ctx, key) else { return Ok(()) };
    let (prover, dissenter) = (check.prover(), check.dissent.map(|(machine, _)| machine));
    let (report, task, subject) = (check.commitment, check.task, Subject::Check(cmd.check));
    let (ballot, dissenter) = match cmd.finding {
        RerunFinding::BadOriginal => {
            // The coordinators may have lost the records, so the machine keeps its deposit.
            let reason = "its task records are missing or do not match its report";
            dismiss(state, ctx, job, prover, reruns::is_paid(state, job, prover), reason);
            return Ok(());
        }
        _ if !is_credible => return Ok(()),
        RerunFinding::BadRerun => {
            check.failed.push(verifier);
            return Ok(());
        }
        RerunFinding::Confirms => (Ballot::Confirms, dissenter),
        RerunFinding::ConfirmsBoth => (Ballot::Confirms, None),
        RerunFinding::ConfirmsDissent => (Ballot::Seconds, dissenter),
        RerunFinding::Differs => (Ballot::Differs, dissenter),
    };
    let referee = if is_exact { Referee::Replay } else { Referee::None };
    let tally = vote::tally(
        state,
        &Poll { job, subject, accused: prover, dissenter, verifier, referee },
        ballot,
    );
    let Some(check) = state.arrays.checks.get_mut(&key) else { return Ok(()) };
    match tally {
        Tally::Confirmed(outvoted) => {
            verdicts::decide(state, ctx, key, CheckVerdict::Equal, Some(verifier));
            contingent::credit(state, job, verifier, cmd.fuel);
            update_record(state, (prover, reruns::is_paid(state, job, prover)), |record| {
                record.confirmed = record.confirmed.saturating_add(1);
            });
            outvoted
                .into_iter()
                .for_each(|dissenter| outvote(state, ctx, (job, prover), dissenter));
        }
        Tally::Refuted => {
            verdicts::decide(state, ctx, key, CheckVerdict::Rejected, Some(verifier));
            dissenter
                .into_iter()
                .chain([verifier])
                .for_each(|machine| contingent::credit(state, job, machine, cmd.fuel));
            outvote(state, ctx, (job, prover), prover);
        }
        Tally::Contested { challenges } => {
            check.failed.extend(dissenter);
            check.dissent = Some(rerun);
            if challenges {
                // The verifier keeps this pay only if it wins.
                contingent::credit(state, job, verifier, cmd.fuel.min(REPLAYED_FUEL_MAX));
                opening::challenge(
                    state,
                    ctx,
                    subject,
                    claims::task(state, job, (&report, task), Some(rerun)),
                    verifier,
                );
            } else {
                let text = format!(
                    "Machines {prover} and {verifier} differ on task {task} of job {job}; a third will decide."
                );
                ctx.event("job.disputed", job, text);
            }
        }
        Tally::Split if !is_exact => give_up(state, ctx, key),
        Tally::Split | Tally::Defended(_) => check.failed.push(verifier),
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

/// Dismisses the machine that differs from two others on a task of `prover`. Money is at stake only
/// if all three are rented, because a buyer controls the machines that it owns or borrows.
fn outvote(
    state: &mut State,
    ctx: &mut Context,
    (job, prover): (JobId, MachineId),
    machine: MachineId,
) {
    let reason = "its result differs from what two other machines computed";
    dismiss(state, ctx, job, machine, reruns::is_paid(state, job, prover), reason);
}

/// Discards a machine's results and, if `is_paid`, its pay under the job's own rentals. Any other
/// rental stays paid, because the buyer could use it for other work at the same time.
pub(super) fn dismiss(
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
