//! The verdicts on checks of answers (`arrays/verification.rs`), and their consequences.
//!
//! A check is *equal* if its verifier's hashes open the prover's commitment. Otherwise a machine of
//! a third owner repeats it, and the machine that differs from the other two is convicted. The first
//! verifier only commits to its hashes, so the second one cannot copy them.

use super::{lease, remaining, returns, verification};
use crate::{
    agreements::{contingent, ending},
    command::verification::AnswerFinding,
    context::Context,
    ids::{AgreementId, Hash, JobId, MachineId},
    machines::presence,
    rows::verification::{CheckVerdict, ProverStanding},
    stakes::slash::{self, Fraud},
    state::State,
};

/// The number of owners whose verifiers must miss a report's records before its machine is blamed.
const MISSING_MIN: usize = 2;

/// Applies the finding of a check's current verifier.
pub(super) fn judge(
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
            // A dissenter with the same hashes has computed correctly. It lacked only the audit
            // path, which a prover can withhold by storing other records than it committed to.
            let is_wrong = |(of, leaf): &(MachineId, Hash)| opening.leaf(&of.0, task) != *leaf;
            if let Some((dissenter, _)) = dissent.filter(is_wrong) {
                let reason = "it contradicted an answer that another verifier confirmed";
                convict(state, ctx, job, dissenter, reason);
            }
            return;
        }
        (AnswerFinding::Opened(opening, _), Some((dissenter, leaf)))
            if opening.leaf(&dissenter.0, task) == leaf =>
        {
            decide(state, ctx, key, CheckVerdict::Rejected, Some(verifier));
            let reason = "its answer differs from what two verifiers computed";
            return convict(state, ctx, job, prover, reason);
        }
        (AnswerFinding::Opened(opening, _), None) => opening.leaf(&verifier.0, task),
        (AnswerFinding::Differs(leaf), None) => *leaf,
        (AnswerFinding::Missing, _) => return check.missing.push(verifier),
        // A second verifier that agrees with neither party is replaced. If its finding ended the
        // check, any hashes at all would save a forger from conviction.
        (AnswerFinding::Opened(..) | AnswerFinding::Differs(_), Some(_))
        | (AnswerFinding::Failed | AnswerFinding::Stored(_), _) => {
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
    // The buyer stores the evidence of a streamed answer, so its absence says nothing of the prover.
    let is_reported = state.verification(job).is_some_and(|row| !row.is_serving);
    let (prover, missing) = (check.prover(), if is_reported { check.missing.len() } else { 0 });
    if missing >= MISSING_MIN {
        // The coordinators may have lost the records, so the machine keeps its deposit. It loses its
        // pay, or withholding the records of a sampled forgery would cost nothing.
        let text = format!("The answers of machine {prover} in job {job} cannot be found.");
        ctx.event("job.answers_missing", job, text);
        reject(state, ctx, job, prover);
        forfeit_pay(state, ctx, job, prover);
    } else if missing > 0 || check.dissent.is_some() {
        state.arrays.provers.insert((job, prover), ProverStanding::Disputed);
        decide(state, ctx, key, CheckVerdict::Disputed, None);
    } else {
        decide(state, ctx, key, CheckVerdict::Unchecked, None);
    }
}

/// Ends the rentals under which a machine has worked for a job, and refunds their locked pay.
fn forfeit_pay(state: &mut State, ctx: &mut Context, job: JobId, machine: MachineId) {
    // A rental for a verified program has done no work for this job.
    let row = state.machines.get(&machine).filter(|row| !contingent::excludes(state, row, job));
    let current = row.and_then(|row| row.agreement);
    let is_for_job = |id: &AgreementId| {
        let row = state.agreements.get(id);
        row.is_some_and(|row| row.machine == machine && Some(row.buyer) == state.owner_of(job))
    };
    let rentals: Vec<AgreementId> =
        lease::rentals(state, job).chain(current).filter(is_for_job).collect();
    for agreement in rentals {
        ending::forfeit(state, ctx, agreement);
    }
}

pub(super) fn decide(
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
pub(super) fn convict(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    machine: MachineId,
    reason: &str,
) {
    let text = format!("Machine {machine} was proven wrong in job {job}: {reason}.");
    ctx.event("job.convicted", job, text);
    slash::slash(state, ctx, machine, Fraud::Inference(job));
    presence::suspend(state, ctx, machine, reason);
    reject(state, ctx, job, machine);
}

/// Bars a machine from a job, disregards its accusations, and has its answers computed again.
pub(super) fn reject(state: &mut State, ctx: &mut Context, job: JobId, machine: MachineId) {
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
    // A batch loses the answers even if it is closed, because its buyer may still fetch them. The
    // report of a serving job holds no answers.
    let is_closed = state.arrays.rows.get(&job).is_none_or(|row| row.state.closed());
    if is_closed && state.verification(job).is_some_and(|row| row.is_serving) {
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
