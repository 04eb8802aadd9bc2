//! The verdicts on checks of answers (`arrays/verification.rs`), and their consequences.
//!
//! A check is *equal* if its verifier's hashes open the prover's commitment. Otherwise a machine of
//! a third owner repeats it, and the machine that differs from the other two is convicted. The first
//! verifier only commits to its hashes, so the second one cannot copy them.

use super::{lease, remaining, returns, verification};
use crate::{
    command::verification::{AnswerChecked, AnswerFinding},
    context::Context,
    ids::{JobId, MachineId},
    machines::presence,
    outcome::{Outcome, Refusal},
    rows::verification::{CheckVerdict, ProverStanding},
    stakes::slash::{self, Fraud},
    state::State,
};

/// The number of verifiers that must miss a report's records before its machine is blamed.
const MISSING_MIN: u32 = 2;

/// Handles a verifier's finding. Refuses a machine that is not the check's current verifier.
pub(crate) fn checked(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    cmd: &AnswerChecked,
) -> Outcome {
    let key @ (job, _) = (cmd.job, cmd.check);
    let is_current = state.arrays.elected.contains(&(machine, job, cmd.check))
        && state.arrays.checks.get(&key).is_some_and(|check| check.attempt == cmd.attempt);
    let Some(row) = state.arrays.verifications.get_mut(&job) else {
        return Refusal::UnknownJob.into();
    };
    if !is_current {
        return Refusal::StaleAttempt.into();
    }
    row.cpu_us = row.cpu_us.saturating_add(cmd.cpu_us);
    judge(state, ctx, key, machine, &cmd.finding);
    verification::advance(state, ctx, job);
    Outcome::DONE
}

fn judge(
    state: &mut State,
    ctx: &mut Context,
    key @ (job, _): (JobId, u32),
    verifier: MachineId,
    finding: &AnswerFinding,
) {
    let Some(check) = verification::vacate(state, ctx, key) else { return };
    let (prover, task) = (check.prover(), check.task);
    let own_leaf = match (finding, check.dissent) {
        (AnswerFinding::Opened(opening, path), dissent)
            if check.commitment.is_opened_by(task, opening, path) =>
        {
            decide(state, ctx, key, CheckVerdict::Equal, Some(verifier));
            if let Some((dissenter, _)) = dissent {
                let reason = "it contradicted an answer that another verifier confirmed";
                convict(state, ctx, job, dissenter, reason);
            }
            return;
        }
        (AnswerFinding::Opened(opening, _), Some((dissenter, leaf))) => {
            if opening.leaf(&dissenter.0, task) != leaf {
                return leave_disputed(state, ctx, key, Some(verifier));
            }
            decide(state, ctx, key, CheckVerdict::Rejected, Some(verifier));
            let reason = "its answer differs from what two verifiers computed";
            return convict(state, ctx, job, prover, reason);
        }
        (AnswerFinding::Opened(opening, _), None) => opening.leaf(&verifier.0, task),
        (AnswerFinding::Differs(leaf), None) => *leaf,
        (AnswerFinding::Differs(_), Some(_))
        | (AnswerFinding::Missing | AnswerFinding::Failed, _) => {
            check.missing =
                check.missing.saturating_add((*finding == AnswerFinding::Missing).into());
            return check.failed.push(verifier);
        }
    };
    check.dissent = Some((verifier, own_leaf));
    let text = format!(
        "Machine {verifier} contradicts an answer of machine {prover} in job {job}; a second check \
         will decide."
    );
    ctx.event("job.disputed", job, text);
}

/// Ends a check for which no further verifier can be found.
pub(super) fn give_up(state: &mut State, ctx: &mut Context, key @ (job, _): (JobId, u32)) {
    let Some(check) = state.arrays.checks.get(&key) else { return };
    let (prover, is_reported) =
        (check.prover(), state.verification(job).is_some_and(|row| !row.is_serving));
    if check.dissent.is_some() {
        leave_disputed(state, ctx, key, None);
    } else if is_reported && check.missing >= MISSING_MIN {
        // The coordinators may have lost the records, so the machine keeps its deposit.
        let text = format!("The answers of machine {prover} in job {job} cannot be found.");
        ctx.event("job.answers_missing", job, text);
        reject(state, ctx, job, prover);
    } else {
        decide(state, ctx, key, CheckVerdict::Unchecked, None);
    }
}

fn leave_disputed(
    state: &mut State,
    ctx: &mut Context,
    key @ (job, _): (JobId, u32),
    verifier: Option<MachineId>,
) {
    let Some(prover) = state.arrays.checks.get(&key).map(|check| check.prover()) else { return };
    state.arrays.provers.insert((job, prover), ProverStanding::Disputed);
    decide(state, ctx, key, CheckVerdict::Disputed, verifier);
}

/// Returns a machine with an answer that stayed disputed in a job.
pub(super) fn disputed_prover(state: &State, job: JobId) -> Option<MachineId> {
    let mut provers = state.provers(job);
    provers.find(|(_, standing)| *standing == ProverStanding::Disputed).map(|(machine, _)| machine)
}

fn decide(
    state: &mut State,
    ctx: &mut Context,
    key: (JobId, u32),
    verdict: CheckVerdict,
    verifier: Option<MachineId>,
) {
    let Some(check) = verification::vacate(state, ctx, key) else { return };
    (check.verdict, check.verifier) = (Some(verdict), verifier);
    state.arrays.open_checks.remove(&key);
    let Some(row) = state.arrays.verifications.get_mut(&key.0) else { return };
    row.open = row.open.saturating_sub(1);
    row.equal = row.equal.saturating_add((verdict == CheckVerdict::Equal).into());
    row.unchecked = row.unchecked.saturating_add((verdict == CheckVerdict::Unchecked).into());
}

/// Burns a machine's deposit and suspends it, which also refunds its locked pay to its buyers.
fn convict(state: &mut State, ctx: &mut Context, job: JobId, machine: MachineId, reason: &str) {
    let text = format!("Machine {machine} was proven wrong in job {job}: {reason}.");
    ctx.event("job.convicted", job, text);
    slash::slash(state, ctx, machine, Fraud::Inference(job));
    presence::suspend(state, ctx, machine, reason);
    reject(state, ctx, job, machine);
}

/// Bars a machine from a job, disregards its accusations, and has its answers computed again.
fn reject(state: &mut State, ctx: &mut Context, job: JobId, machine: MachineId) {
    state.arrays.provers.insert((job, machine), ProverStanding::Rejected);
    for number in verification::open_checks(state, job).collect::<Vec<_>>() {
        let Some(check) = state.arrays.checks.get(&(job, number)) else { continue };
        if check.prover() == machine {
            decide(state, ctx, (job, number), CheckVerdict::Rejected, None);
        } else if check.dissent.is_some_and(|(dissenter, _)| dissenter == machine)
            && let Some(check) = verification::vacate(state, ctx, (job, number))
        {
            check.dissent = None;
        }
    }
    let is_live = state.arrays.rows.get(&job).is_some_and(|row| row.state.is_live());
    if !is_live {
        return;
    }
    let own = state.array_reports(job, 0).filter(|(_, report)| report.machine == machine);
    let own: Vec<(u32, u32)> =
        own.map(|(first, report)| (first, first.saturating_add(report.count))).collect();
    // A lease that spans one of these reports may have been told to skip its tasks.
    let affected = state.array_leases(job).filter(|(_, of)| {
        of.machine == machine || own.iter().any(|(first, end)| *first < of.end && of.first < *end)
    });
    for (attempt, holder) in affected.map(|(attempt, of)| (attempt, of.machine)).collect::<Vec<_>>()
    {
        returns::revoke(state, ctx, holder, vec![(job, attempt)]);
    }
    for (first, _) in own {
        let count = remaining::remove_report(state, job, first);
        lease::add_pending(state, job, first, count);
    }
    ctx.schedule_array(job);
}
