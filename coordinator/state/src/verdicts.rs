//! Verification of training jobs (protocol.md §2.4). After the checkpoint chain is committed, the
//! beacon samples segments to challenge. Machines of other owners replay them bit for bit and
//! report their own trace roots before they can see the claimed ones. All results must be equal.
//!
//! If a replay differs from the claim, a third owner's machine replays the segment too, and the odd
//! one out is guilty, whether prover or verifier. If there is no third machine, or all three
//! results differ, the proof is rejected, but no machine is suspended.

pub(crate) mod draw;
pub(crate) mod replay_leases;
pub(crate) mod settle;
pub(crate) mod tables;

pub use crate::rows::replays::{ReplayReport, ReplayRow, ReplayState};

use crate::{
    closing::CloseReason,
    command::{SegmentReplayed, TaskFailed, TraceOpened},
    context::Context,
    ids::{JobId, MachineId},
    jobs::{failures, language, member_status},
    leases,
    money::Money,
    outcome::{Outcome, Refusal},
    rows::{
        jobs::{Accuracy, JobRow, JobState},
        time::Timer,
    },
    state::State,
};
use draw::assign;
use matrixai_protocol::{
    reading::{first_difference, further},
    training::{challenged, seal},
};

/// The time within which a prover must open a segment's trace after the verifier has reported, in
/// ms.
pub const OPEN_MS_MAX: u64 = 20_000;
/// The time within which a job must be verified after its challenges were sampled, in ms.
pub const VERIFY_MS_MAX: u64 = 600_000;

/// Samples the segments to replay and elects their verifiers, using the beacon value that follows
/// the commit.
pub(crate) fn challenge(state: &mut State, ctx: &mut Context, job: JobId) {
    let r = state.beats.newest().r;
    let Some(row) = state.jobs.get_mut_for_verdicts(&job) else { return };
    row.state = JobState::Verifying;
    row.challenge_beacon = Some(r);
    let (segments, spot_checks) = (row.spec.segments(), row.spec.spot_checks);
    let extra_ms = language::verification_ms(row, (spot_checks as usize).saturating_add(2));
    row.due_ms = ctx.now_ms.saturating_add(VERIFY_MS_MAX).saturating_add(extra_ms);
    state.timers.set(row.due_ms, Timer::Job(job));
    let Some(rho) = draw::rho(state, job) else { return };
    let sampled = challenged(&rho, segments, spot_checks);
    ctx.event(
        "job.challenged",
        job,
        format!("{} of {segments} segments of job {job} will be replayed.", sampled.len()),
    );
    replay_all(state, ctx, job, &sampled);
}

/// Challenges additional segments, once, because one of the proof's six conditions failed. The
/// failure alone proves nothing.
fn challenge_further(state: &mut State, ctx: &mut Context, job: JobId) {
    let Some((row, rho)) = state.jobs.get(&job).zip(draw::rho(state, job)) else { return };
    let sampled = challenged(&rho, row.spec.segments(), row.spec.spot_checks);
    let more = further(&rho, row.spec.segments(), &sampled);
    if !more.is_empty() && state.replays_of(job).count() == sampled.len() {
        let text = format!(
            "A proof condition of job {job} failed: {} more segments will be replayed.",
            more.len()
        );
        ctx.event("job.challenged", job, text);
        replay_all(state, ctx, job, &more);
    }
}

fn replay_all(state: &mut State, ctx: &mut Context, job: JobId, segments: &[u64]) {
    let Some(row) = state.jobs.get(&job) else { return };
    let workers = u64::from(row.spec.virtual_workers);
    if row.spec.language().is_some() {
        // The members hold the checkpoints, and must upload them for the verifiers.
        row.members.iter().for_each(|member| ctx.notify_machine(member.machine));
    }
    for segment in segments {
        let round = segment
            .checked_div(workers)
            .and_then(|round| u32::try_from(round).ok())
            .unwrap_or(u32::MAX);
        let worker = segment
            .checked_rem(workers)
            .and_then(|worker| u32::try_from(worker).ok())
            .unwrap_or(u32::MAX);
        let prover = state.jobs.tasks().get(&(job, round, worker)).map(|task| task.machine);
        let row = ReplayRow {
            segment: *segment,
            round,
            virtual_worker: worker,
            prover: prover.expect("a committed chain has every task"),
            verifier: None,
            price_per_hour: Money::ZERO,
            attempt: 0,
            state: ReplayState::Waiting,
            granted_ms: 0,
            due_ms: 0,
            report: None,
            opened: None,
            dissenter: None,
        };
        state.verdicts.replays.insert((job, *segment), row);
    }
    assign(state, ctx, job);
}

/// Handles a verifier's report that it has replayed a training segment, which ends its lease.
pub(crate) fn segment_replayed(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    cmd: &SegmentReplayed,
) -> Outcome {
    let Some(row) = state.jobs.get(&cmd.job) else { return Refusal::UnknownJob.into() };
    let Some(replay) = state.verdicts.replays.get_mut(&(cmd.job, cmd.segment)) else {
        return Refusal::UnknownSegment.into();
    };
    let total = cmd.validation_total;
    let is_language = row.spec.language().is_some();
    if (total == 0) != is_language || cmd.first_correct > total || cmd.last_correct > total {
        return Refusal::BadFigures.into();
    }
    let accuracy =
        Accuracy { first_correct: cmd.first_correct, last_correct: cmd.last_correct, total };
    let report = ReplayReport {
        trace_root: cmd.trace_root,
        delta: cmd.delta,
        accuracy,
        remade: cmd.remade.clone(),
    };
    let mine = replay.verifier == Some(machine) && replay.attempt == cmd.attempt;
    if mine && replay.report.as_ref() == Some(&report) {
        return Outcome::DONE;
    }
    if let Err(refusal) = check_verifying(row) {
        return refusal.into();
    }
    if !mine {
        return Refusal::StaleAttempt.into();
    }
    if replay.state != ReplayState::Waiting {
        return Refusal::AlreadyDone.into();
    }
    if replay.granted_ms == 0 {
        return Refusal::NotGranted.into();
    }
    let claimed = state.jobs.marks(cmd.job, replay.round, replay.virtual_worker);
    if is_language
        && let Some((first, last)) = first_difference(row.spec.steps_per_round, claimed, &cmd.marks)
    {
        let (job, segment) = (cmd.job, cmd.segment);
        let replay = format!("Machine {machine}'s replay of segment {segment} of job {job}");
        ctx.event(
            "job.parted",
            job,
            format!("{replay} first differs from the claim in steps {first} to {last}."),
        );
    }
    let widens =
        is_language && cmd.condition_failed && cmd.segment.saturating_add(1) == row.spec.segments();
    replay.report = Some(report);
    let (billed_ms, price, due_ms) =
        (ctx.now_ms.saturating_sub(replay.granted_ms), replay.price_per_hour, replay.due_ms);
    state.timers.cancel(due_ms, Timer::Lease { job: cmd.job, attempt: cmd.attempt });
    settle::bill(state, cmd.job, machine, price, billed_ms, cmd.cpu_us);
    leases::end(
        state,
        ctx,
        machine,
        replay_leases::replay_lease(cmd.job, cmd.segment, cmd.attempt),
    );
    if widens {
        challenge_further(state, ctx, cmd.job);
    }
    compare(state, ctx, cmd.job, cmd.segment);
    Outcome::DONE
}

/// Handles the command in which the machine that computed a training segment opens its commitment
/// to the step trace.
pub(crate) fn trace_opened(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    cmd: &TraceOpened,
) -> Outcome {
    let Some(row) = state.jobs.get(&cmd.job) else { return Refusal::UnknownJob.into() };
    let Some(replay) = state.verdicts.replays.get_mut(&(cmd.job, cmd.segment)) else {
        return Refusal::UnknownSegment.into();
    };
    if replay.prover != machine {
        return Refusal::NotAMember.into();
    }
    match replay.opened {
        None => {}
        Some(opened) if opened == cmd.trace_root => return Outcome::DONE,
        Some(_) => return Refusal::AlreadyDone.into(),
    }
    if let Err(refusal) = check_verifying(row) {
        return refusal.into();
    }
    if replay.state != ReplayState::Replayed {
        return Refusal::WrongState.into();
    }
    let (round, worker) = (replay.round, replay.virtual_worker);
    let key = row.member(machine).map(|member| member.key);
    let sealed = state.jobs.tasks().get(&(cmd.job, round, worker)).map(|task| task.seal);
    let opened = key.map(|key| seal(&cmd.job.0, round, worker, &key, &cmd.trace_root, &cmd.salt));
    if opened.is_none() || opened != sealed {
        return Refusal::WrongSeal.into();
    }
    replay.opened = Some(cmd.trace_root);
    let due_ms = replay.due_ms;
    state.timers.cancel(due_ms, Timer::Open { job: cmd.job, segment: cmd.segment });
    ctx.notify_machine(machine);
    compare(state, ctx, cmd.job, cmd.segment);
    Outcome::DONE
}

/// Handles a prover that has not opened a trace in time. The delta matched, so the job continues,
/// but that lease is not paid.
pub(crate) fn on_open_due(state: &mut State, ctx: &mut Context, job: JobId, segment: u64) {
    if state.jobs.get(&job).is_none_or(|row| row.state != JobState::Verifying) {
        return;
    }
    let Some(replay) = state.verdicts.replays.get_mut(&(job, segment)) else { return };
    if replay.state != ReplayState::Replayed {
        return;
    }
    replay.state = ReplayState::Unopened;
    let prover = replay.prover;
    ctx.notify_machine(prover);
    ctx.event(
        "job.unopened",
        job,
        format!(
            "Machine {prover} did not open the sealed trace of segment {segment} of job {job}."
        ),
    );
    settle::conclude(state, ctx, job);
}

/// Handles the timeout of a verifier's lease to replay a training segment.
pub(crate) fn on_lease_due(state: &mut State, ctx: &mut Context, job: JobId, attempt: u32) {
    let late =
        state.replays_of(job).find(|replay| replay.attempt == attempt).map(|replay| replay.segment);
    if let Some(segment) = late {
        replay_leases::verifier_gone(state, ctx, job, segment, attempt);
    }
}

/// Handles a machine's failure during verification: of a replay or, with attempt 0, of its trace
/// openings.
pub(crate) fn task_failed(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    cmd: &TaskFailed,
) -> Outcome {
    let mine = |replay: &&ReplayRow| match cmd.attempt {
        0 => replay.prover == machine && replay.state == ReplayState::Replayed,
        attempt => {
            replay.verifier == Some(machine)
                && replay.attempt == attempt
                && replay.state == ReplayState::Waiting
        }
    };
    let segments: Vec<u64> =
        state.replays_of(cmd.job).filter(mine).map(|replay| replay.segment).collect();
    if segments.is_empty() {
        return Refusal::StaleAttempt.into();
    }
    for segment in segments {
        match cmd.attempt {
            0 => on_open_due(state, ctx, cmd.job, segment),
            attempt => replay_leases::verifier_gone(state, ctx, cmd.job, segment, attempt),
        }
    }
    Outcome::DONE
}

/// Compares a verifier's report with as much of the claim as has been opened.
fn compare(state: &mut State, ctx: &mut Context, job: JobId, segment: u64) {
    if state.verdicts.replays.get(&(job, segment)).is_none_or(|replay| replay.report.is_none()) {
        return;
    }
    if contradicted_claim(state, job, segment).is_some() {
        return dispute(state, ctx, job, segment);
    }
    let Some(replay) = state.verdicts.replays.get_mut(&(job, segment)) else { return };
    let prover = replay.prover;
    if replay.opened.is_none() {
        replay.state = ReplayState::Replayed;
        replay.due_ms = ctx.now_ms.saturating_add(OPEN_MS_MAX);
        state.timers.set(replay.due_ms, Timer::Open { job, segment });
        return ctx.notify_machine(prover);
    }
    replay.state = ReplayState::Equal;
    let dissenter = replay.dissenter;
    ctx.event(
        "job.segment_equal",
        job,
        format!("Segment {segment} of job {job} was replayed with bit-identical results."),
    );
    if let Some(machine) = dissenter {
        failures::convict(
            state,
            ctx,
            job,
            machine,
            "its replay of a segment differs from both the prover's result and another replay",
        );
    }
    settle::conclude(state, ctx, job);
}

/// Returns the machine whose claim the latest replay contradicts, and a description of the claim.
/// The machine is the segment's prover or the only reducer of a model.
fn contradicted_claim(state: &State, job: JobId, segment: u64) -> Option<(MachineId, String)> {
    let replay = state.verdicts.replays.get(&(job, segment))?;
    let report = replay.report.as_ref()?;
    let claimed =
        state.jobs.tasks().get(&(job, replay.round, replay.virtual_worker)).map(|task| task.delta);
    if claimed != Some(report.delta)
        || replay.opened.is_some_and(|opened| opened != report.trace_root)
    {
        return Some((replay.prover, format!("segment {segment} of a training")));
    }
    let mut remade = report.remade.iter();
    let differs = |(round, _): &(u32, MachineId)| {
        let claimed = state
            .jobs
            .rounds()
            .get(&(job, *round))
            .map(|round_row| round_row.model.fingerprint(state.reading(job, *round)));
        claimed.as_ref() != remade.next()
    };
    let (round, reducer) = state.reduced_alone(replay.round, job).find(differs)?;
    Some((reducer, format!("model {round} of a training")))
}

/// Handles a replay that differs from the claim. Another owner's machine replays the segment,
/// unless one has already disagreed.
fn dispute(state: &mut State, ctx: &mut Context, job: JobId, segment: u64) {
    let Some(replay) = state.verdicts.replays.get_mut(&(job, segment)) else { return };
    let Some(fingerprint) = replay.report.as_ref().map(ReplayReport::fingerprint) else { return };
    if replay.dissenter.is_some() {
        if state.verdicts.dissents.get(&(job, segment)) == Some(&fingerprint) {
            return reject(state, ctx, job, segment);
        }
        // At least one of the two verifiers is wrong, so only one credible accusation remains.
        let reason =
            format!("Two replays of segment {segment} differ from its proof and from each other.");
        return settle::reject_as(state, ctx, job, segment, CloseReason::Undecided, &reason);
    }
    state.verdicts.dissents.insert((job, segment), fingerprint);
    replay.state = ReplayState::Waiting;
    replay.dissenter = replay.verifier.take();
    ctx.event(
        "job.disputed",
        job,
        format!(
            "A replay of segment {segment} of job {job} differs from the claim; a second replay \
             will decide."
        ),
    );
    assign(state, ctx, job);
}

/// Rejects a job whose claim differs from the equal replays of two owners. No machine is paid, and
/// the prover is suspended.
fn reject(state: &mut State, ctx: &mut Context, job: JobId, segment: u64) {
    let Some((machine, what)) = contradicted_claim(state, job, segment) else { return };
    member_status::mark_guilty(state, job, machine);
    let reason = format!("What machine {machine} gave as {what} is not what a replay gives.");
    settle::reject_as(state, ctx, job, segment, CloseReason::ProofRejected, &reason);
    failures::convict(
        state,
        ctx,
        job,
        machine,
        &format!("its {what} differs from the result of a replay"),
    );
}

fn check_verifying(row: &JobRow) -> Result<(), Refusal> {
    match row.state {
        JobState::Verifying => Ok(()),
        JobState::Waiting | JobState::Seeding | JobState::Training | JobState::Challenging => {
            Err(Refusal::WrongState)
        }
        JobState::Settled
        | JobState::Cancelled
        | JobState::Expired
        | JobState::Failed
        | JobState::Rejected => Err(Refusal::JobClosed),
    }
}
