//! The verdicts on checks, and the verification of segments.
//!
//! A check is *equal* if its verifier's results open the prover's commitment. Otherwise it leads to a
//! dispute or to a vote (`disputes/vote.rs`).

use super::{
    billing, election, ending, members, objections, rechecks,
    rollback::{self, RollbackCause},
    tables::CheckKey,
};
use crate::{
    context::Context,
    disputes::{
        claims, opening,
        vote::{self, Ballot, Poll, Referee, Tally},
    },
    ids::{Hash, JobId, MachineId},
    outcome::Refusal,
    rows::{disputes::Subject, jobs::MemberStatus, steps::StepFingerprints},
    state::State,
};
use matrixai_protocol::{
    sha256,
    steps::{ShareOpening, checked_steps},
};

/// A verifier's report of a check.
pub(super) struct Recomputation<'a> {
    pub(super) attempt: u32,
    pub(super) segment: u32,
    pub(super) openings: &'a [ShareOpening],
    pub(super) fingerprints: StepFingerprints,
    pub(super) cpu_us: u64,
}

/// Compares a verifier's results with the prover's commitment.
pub(super) fn judge(
    state: &mut State,
    ctx: &mut Context,
    (job, machine): (JobId, MachineId),
    report: &Recomputation<'_>,
) -> Result<(), Refusal> {
    let Recomputation { attempt, segment, openings, fingerprints, cpu_us } = *report;
    let (key, check) = state
        .steps
        .checks_in(job, segment..=segment)
        .find(|(_, check)| check.verifier == Some(machine) && check.attempt == attempt)
        .ok_or(Refusal::StaleAttempt)?;
    match check.fingerprints {
        None => {}
        Some(before) if before == fingerprints => return Ok(()),
        Some(_) => return Err(Refusal::AlreadyDone),
    }
    let (work, dissent) = (check.work, check.dissent);
    let rho = state.segment_rho(job, segment).ok_or(Refusal::UnknownSegment)?;
    let steps = state.jobs.get(&job).ok_or(Refusal::UnknownJob)?.spec.steps_of(segment);
    let checked = checked_steps(&rho, steps.clone());
    if openings.len() != checked.len() {
        return Err(Refusal::BadFigures);
    }
    let results = || openings.iter().zip(checked.iter().copied());
    let false_step = results()
        .find(|(opening, step)| !opening.opens(&work.commitment, *step, &steps))
        .map(|(_, step)| step);
    let leaves: Vec<Hash> = results().map(|(opening, step)| opening.leaf(step)).collect();
    let leaves = sha256(&[leaves.as_flattened()]);
    if let Some(member) = state.jobs.get_mut_for_steps(&job).and_then(|row| row.member_mut(machine))
    {
        member.cpu_us = member.cpu_us.saturating_add(cpu_us);
    }
    let prover = work.machine;
    if rechecks::compare(state, ctx, key, machine, false_step.is_none().then_some(fingerprints)) {
        return Ok(());
    }
    let ballot = match false_step {
        None => Ballot::Confirms,
        Some(_) if dissent.is_some_and(|(_, first)| first == leaves) => Ballot::Seconds,
        Some(_) => Ballot::Differs,
    };
    let (subject, dissenter) =
        (Subject::Shares(segment, key.2), dissent.map(|(machine, _)| machine));
    let referee =
        if election::can_defend(state, key, prover) { Referee::Game } else { Referee::None };
    let poll = Poll { job, subject, accused: prover, dissenter, verifier: machine, referee };
    if false_step.is_some() && state.is_refereed(job) {
        objections::record(state, key, (machine, leaves));
    }
    let tally = match vote::tally(state, &poll, ballot) {
        // A prover that contradicts its own commitment needs no opponent.
        _ if machine == prover && false_step.is_some() => Tally::Refuted,
        Tally::Refuted | Tally::Split if awaits_defender(state, key) => {
            Tally::Contested { challenges: false }
        }
        tally @ (Tally::Confirmed(_)
        | Tally::Contested { .. }
        | Tally::Defended(_)
        | Tally::Refuted
        | Tally::Split) => tally,
    };
    let record =
        state.steps.agreed.get(&(job, segment.saturating_add(1))).map(|agreed| agreed.record);
    let claimed =
        record.and_then(|record| claims::shares(state, (job, segment), (prover, &record), None));
    let check = state.steps.checks.get_mut(&key).ok_or(Refusal::StaleAttempt)?;
    let step = false_step.unwrap_or_default();
    match tally {
        Tally::Confirmed(outvoted) => {
            check.fingerprints = Some(fingerprints);
            // A prover can avoid a game by not endorsing its shares, which must not expose its verifier
            // to a vote.
            let is_exposed = |of: &MachineId| !vote::is_immune(state, job, subject, *of);
            if let Some(dissenter) = outvoted.filter(|of| machine != prover && is_exposed(of)) {
                let reason = "its check differs from both the prover's shares and another check";
                rollback::outvote(state, ctx, job, dissenter, reason);
            }
        }
        Tally::Defended(dissenter) => {
            check.verifier = None;
            opening::between(state, ctx, subject, claimed, [machine, dissenter]);
        }
        Tally::Contested { challenges } => {
            (check.verifier, check.dissent) = (None, Some((machine, leaves)));
            if challenges {
                opening::challenge(state, ctx, subject, claimed, machine);
            } else {
                let text = format!(
                    "Machine {machine} contradicts the share of machine {prover} in step {step} of job {job}; a second check will decide."
                );
                ctx.event("job.disputed", job, text);
            }
        }
        Tally::Refuted => reject_shares(state, ctx, (job, prover), segment, step),
        Tally::Split => {
            let text = format!(
                "Two checks of step {step} differ from the share of machine {prover} and from each other."
            );
            rollback::roll_back(state, ctx, job, RollbackCause::Dispute, &text);
        }
    }
    Ok(())
}

/// Returns whether a vote must not decide about a check yet, because a member that plays could still
/// confirm it (`objections.rs`). No vote decides about the shares of an eliminated prover.
fn awaits_defender(state: &State, key @ (job, ..): CheckKey) -> bool {
    state.jobs.get(&job).zip(state.steps.checks.get(&key)).is_some_and(|(row, check)| {
        let mut others = election::eligible(state, row, key, check).into_iter();
        election::is_orphaned(state, job, check.work.machine)
            || others.any(|member| election::could_defend(state, key, member))
    })
}

/// Handles a share that two verifiers agree is false. A prover that has not endorsed its shares keeps
/// its earlier pay, because the aggregator could have forged them. So does one that plays.
fn reject_shares(
    state: &mut State,
    ctx: &mut Context,
    (job, prover): (JobId, MachineId),
    segment: u32,
    step: u32,
) {
    let text = format!(
        "The share of machine {prover} in step {step} differs from what two other members computed."
    );
    ctx.event("job.false_share", job, text.clone());
    let vote = state.steps.vote(job, segment.saturating_add(1), prover);
    let cause = if vote.is_some_and(|vote| vote.endorses) && !state.is_protected(job, prover) {
        let reason = format!("its share in step {step} differs from what two verifiers computed");
        rollback::outvote(state, ctx, job, prover, &reason);
        RollbackCause::Conviction
    } else {
        members::exclude(state, ctx, job, prover, MemberStatus::Left);
        RollbackCause::Aggregator
    };
    rollback::roll_back(state, ctx, job, cause, &text);
}

/// Rolls back if a check is disputed and no member of a third owner can repeat it. Returns whether
/// it has changed the job.
///
/// A rollback recruits a further owner. If that has been tried, or the job is ending, a verifier that
/// contradicts a prover that plays but cannot challenge it is excluded instead, so that it cannot void
/// the prover's pay.
pub(super) fn roll_back_if_undecidable(state: &mut State, ctx: &mut Context, job: JobId) -> bool {
    let Some((row, steps)) = state.training_step_rows(job) else { return false };
    let undecidable = state.steps.unverified_checks(job).find(|(key, check)| {
        !state.disputes.delay(job)
            && check.dissent.is_some()
            && check.verifier.is_none()
            && election::eligible(state, row, *key, check).is_empty()
    });
    let Some((key @ (_, segment, position), check)) = undecidable else { return false };
    if objections::awaits_absent_defender(state, ctx.now_ms, job) {
        return false;
    }
    let (prover, is_last_resort) =
        (check.work.machine, steps.closing_ms.is_some() || steps.undecided_rollbacks > 0);
    if election::is_orphaned(state, job, prover) {
        let text = format!(
            "Machine {prover} is eliminated, and no member defends its shares in segment {segment}."
        );
        ctx.event("job.false_share", job, text.clone());
        rollback::roll_back(state, ctx, job, RollbackCause::Conviction, &text);
        return true;
    }
    let is_immune = election::can_defend(state, key, prover)
        && vote::is_immune(state, job, Subject::Shares(segment, position), prover);
    if let Some((dissenter, _)) = check.dissent.filter(|_| is_immune && is_last_resort) {
        let text = format!(
            "Machine {dissenter} contradicts machine {prover} in job {job}, but cannot open a dispute, so it leaves the job."
        );
        ctx.event("job.disputed", job, text);
        objections::withdraw(state, key, &[dissenter]);
        members::exclude(state, ctx, job, dissenter, MemberStatus::Left);
        return true;
    }
    let text = format!(
        "A check of machine {} in segment {segment} differs from its shares, and no third member \
         can tell who is wrong.",
        check.work.machine
    );
    rollback::roll_back(state, ctx, job, RollbackCause::Dispute, &text);
    true
}

/// Decides the first unverified segment if all of its checks are equal, and returns whether it did.
pub(super) fn decide_next(state: &mut State, ctx: &mut Context, job: JobId) -> bool {
    let Some((row, steps)) = state.training_step_rows(job) else { return false };
    let (segment, end) = (steps.verified, steps.verified.saturating_add(1));
    let Some(agreed) = state.steps.agreed.get(&(job, end)) else { return false };
    let checks = state.steps.checks_in(job, segment..=segment);
    let fingerprints: Option<Vec<_>> = checks.map(|(_, check)| check.fingerprints).collect();
    let Some(fingerprints) = fingerprints.filter(|_| !state.disputes.delay(job)) else {
        return false;
    };
    // The aggregator and the members drop the steps before the last verified checkpoint, which a
    // member that is catching up still needs. Nor can such a member repeat a check yet.
    if !row.active().all(|member| state.steps.has_reported(job, end, member.machine)) {
        return false;
    }
    let aggregator = agreed.aggregator;
    let sum = fingerprints.iter().fold(0u64, |sum, of| sum.wrapping_add(of.shares));
    if fingerprints.iter().any(|of| of.totals != sum) {
        if rechecks::begin(state, ctx, job, segment) {
            return false;
        }
        let text = format!(
            "According to the verifiers, the totals that coordinator {aggregator} sent in segment \
             {segment} are not the sums of the shares."
        );
        ctx.event("job.false_total", job, text.clone());
        rollback::roll_back(state, ctx, job, RollbackCause::Aggregator, &text);
        return true;
    }
    let (step, all) = (row.spec.steps_before(end), row.spec.steps());
    ctx.event("job.verified", job, format!("{step} of {all} steps of job {job} are verified."));
    billing::bill_segment(state, ctx.now_ms, job, segment);
    state.steps.remove_votes(job, |round, _, _| round < end);
    let Some(steps) = state.steps.rows.get_mut(&job) else { return false };
    (steps.verified, steps.progress_ms) = (end, ctx.now_ms);
    (steps.undecided_rollbacks, steps.members_wanted) = (0, members::OWNERS_MIN);
    ending::commit_if_verified(state, ctx, job);
    true
}
