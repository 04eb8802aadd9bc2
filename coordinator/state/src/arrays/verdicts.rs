//! The verdicts on checks of answers (`arrays/verification.rs`), and their consequences.
//!
//! A check is *equal* if its verifier's hashes open the prover's commitment. Otherwise it leads to a
//! dispute or to a vote (`disputes/vote.rs`). The first verifier only commits to its hashes, so a second
//! one cannot copy them.

use super::{lease, remaining, returns, verification};
use crate::{
    agreements::{contingent, ending},
    catalog::royalties,
    command::verification::AnswerFinding,
    context::Context,
    disputes::{
        claims, opening, turns,
        vote::{self, Ballot, Poll, Referee, Tally},
    },
    ids::{AgreementId, JobId, MachineId},
    rows::{
        disputes::{Subject, Verdict},
        verification::{AnswerCheck, CheckVerdict, ProverStanding},
    },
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
    let subject = Subject::Check(key.1);
    let Some(check) = verification::vacate(state, ctx, key) else { return };
    let (prover, &mut AnswerCheck { commitment, task, mut dissent, .. }) =
        (check.prover(), &mut *check);
    let (ballot, own_leaf) = match finding {
        AnswerFinding::Opened(opening, path) => {
            let own_leaf = opening.leaf(&verifier.0, task);
            let is_shared = dissent.is_some_and(|(of, leaf)| opening.leaf(&of.0, task) == leaf);
            if commitment.is_opened_by(task, opening, path) {
                // A dissenter with the same hashes has computed correctly. It lacked only the audit
                // path, which a prover can withhold by storing other records than it committed to.
                dissent.take_if(|_| is_shared);
                (Ballot::Confirms, own_leaf)
            } else {
                (if is_shared { Ballot::Seconds } else { Ballot::Differs }, own_leaf)
            }
        }
        AnswerFinding::Differs(leaf) => (Ballot::Differs, *leaf),
        AnswerFinding::Missing => return on_missing(state, ctx, key, verifier),
        AnswerFinding::Failed | AnswerFinding::Stored(_) => return check.failed.push(verifier),
    };
    let dissenter = dissent.map(|(machine, _)| machine);
    let poll = Poll { job, subject, accused: prover, dissenter, verifier, referee: Referee::Game };
    let (tally, claimed) =
        (vote::tally(state, &poll, ballot), claims::answer(state, job, &commitment, task));
    let Some(check) = state.arrays.checks.get_mut(&key) else { return };
    match tally {
        Tally::Confirmed(outvoted) => {
            decide(state, ctx, key, CheckVerdict::Equal, Some(verifier));
            if let Some(dissenter) = outvoted {
                outvote(
                    state,
                    ctx,
                    job,
                    dissenter,
                    "it contradicted an answer that another verifier confirmed",
                );
            }
        }
        Tally::Defended(dissenter) => {
            opening::between(state, ctx, subject, claimed, [verifier, dissenter])
        }
        Tally::Contested { challenges } => {
            check.failed.extend(dissenter);
            check.dissent = Some((verifier, own_leaf));
            if challenges {
                return opening::challenge(state, ctx, subject, claimed, verifier);
            }
            let text = format!(
                "Machine {verifier} contradicts an answer of machine {prover} in job {job}; a second check will decide."
            );
            ctx.event("job.disputed", job, text);
        }
        Tally::Refuted => {
            decide(state, ctx, key, CheckVerdict::Rejected, Some(verifier));
            outvote(state, ctx, job, prover, "its answer differs from what two verifiers computed");
        }
        // A second verifier that agrees with neither party is replaced. If its finding ended the
        // check, any hashes at all would save a forger.
        Tally::Split => check.failed.push(verifier),
    }
}

/// Handles a verifier that has not found an answer's evidence. Only the coordinators can establish
/// that a machine that plays has withheld it.
fn on_missing(
    state: &mut State,
    ctx: &mut Context,
    key @ (job, number): (JobId, u32),
    verifier: MachineId,
) {
    let (subject, is_reported) =
        (Subject::Check(number), state.verification(job).is_some_and(|row| !row.is_serving));
    let Some(commitment) = state.arrays.checks.get(&key).map(|check| check.commitment) else {
        return;
    };
    let prover = MachineId(commitment.prover);
    let is_inspected = is_reported && state.is_protected(job, prover);
    let is_stored = vote::count(state, job, subject, Verdict::Stored) > 0;
    let Some(check) = state.arrays.checks.get_mut(&key) else { return };
    if !is_inspected {
        check.missing.push(verifier);
    } else if is_stored {
        check.failed.push(verifier);
    } else {
        opening::inspect_storage(
            state,
            ctx,
            subject,
            &claims::storage(job, prover, &[commitment.evidence], 0),
        );
    }
}

/// Rejects a machine whose records are not stored. The coordinators may have lost them, so it keeps
/// its deposit. It loses its pay, or withholding the records of a sampled forgery would cost nothing.
pub(super) fn reject_missing(state: &mut State, ctx: &mut Context, job: JobId, prover: MachineId) {
    let text = format!("The answers of machine {prover} in job {job} cannot be found.");
    ctx.event("job.answers_missing", job, text);
    reject(state, ctx, job, prover);
    forfeit_pay(state, ctx, job, prover);
}

/// Ends a check for which no further verifier can be found.
pub(super) fn give_up(state: &mut State, ctx: &mut Context, key @ (job, _): (JobId, u32)) {
    let Some(check) = state.arrays.checks.get(&key) else { return };
    // The buyer stores the evidence of a streamed answer, so its absence says nothing of the prover.
    let is_reported = state.verification(job).is_some_and(|row| !row.is_serving);
    let (prover, missing) = (check.prover(), if is_reported { check.missing.len() } else { 0 });
    if missing >= MISSING_MIN {
        reject_missing(state, ctx, job, prover);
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
    turns::drop_unstarted(state, ctx, key.0, Subject::Check(key.1));
    let Some(check) = verification::vacate(state, ctx, key) else { return };
    (check.verdict, check.verifier) = (Some(verdict), verifier);
    state.arrays.open_checks.remove(&key);
    let Some(row) = state.arrays.verifications.get_mut(&key.0) else { return };
    row.open = row.open.saturating_sub(1);
    row.equal = row.equal.saturating_add((verdict == CheckVerdict::Equal).into());
    row.unchecked = row.unchecked.saturating_add((verdict == CheckVerdict::Unchecked).into());
}

/// Takes away the answers and the pay of a machine that has lost a vote.
fn outvote(state: &mut State, ctx: &mut Context, job: JobId, machine: MachineId, reason: &str) {
    vote::announce(ctx, job, machine, reason);
    reject(state, ctx, job, machine);
    forfeit_pay(state, ctx, job, machine);
}

/// Bars a machine from a job, disregards its accusations, and has its answers computed again.
pub(super) fn reject(state: &mut State, ctx: &mut Context, job: JobId, machine: MachineId) {
    let standing = state.arrays.provers.insert((job, machine), ProverStanding::Rejected);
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
    if standing != Some(ProverStanding::Rejected) {
        royalties::on_rejected(state, ctx, job, machine);
    }
    // A batch loses the answers even if it is closed, because its buyer may still fetch them. The
    // report of a serving job holds no answers, and reports whose royalties are paid are final.
    let is_closed = state.arrays.rows.get(&job).is_none_or(|row| row.state.closed());
    if is_closed
        && (state.verification(job).is_some_and(|row| row.is_serving)
            || royalties::are_settled(state, job))
    {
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
