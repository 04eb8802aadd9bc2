//! Verification of training jobs (protocol.md §2.4). After the checkpoint chain is committed, the
//! beacon samples segments to challenge. Machines of other owners replay them bit for bit and
//! report their own trace roots before they can see the claimed ones. All results must be equal.
//!
//! A replay that differs from the claim leads to a dispute or to a vote (`disputes/vote.rs`). If a
//! claim falls, the proof is rejected. The other machines of a refereed job are still paid, once
//! their own segments have been replayed. After a conviction, further segments are replayed
//! (`verdicts/suspects.rs`), and a rollback may replace the rejection (`jobs/rollback.rs`).

pub(crate) mod commitment;
pub(crate) mod draw;
pub(crate) mod payments;
pub(crate) mod refereed;
pub(crate) mod replay_leases;
pub(crate) mod settle;
pub(crate) mod suspects;
pub(crate) mod tables;
mod unchecked;

pub use crate::rows::replays::{ReplayReport, ReplayRow, ReplayState};

use crate::{
    closing::CloseReason,
    command::{
        TaskFailed,
        rounds::{SegmentReplayed, TraceOpened},
    },
    context::Context,
    disputes::{
        claims, opening,
        vote::{self, Ballot, Poll, Referee, Tally},
    },
    ids::{Hash, JobId, MachineId},
    jobs::failures,
    leases,
    outcome::{Outcome, Refusal},
    rows::{
        disputes::Subject,
        jobs::{Accuracy, JobRow, JobState},
        replays::Dissent,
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
pub use replay_leases::VERIFY_MS_MAX;

/// Samples the segments to replay and elects their verifiers, using the beacon value that follows
/// the commit.
pub(crate) fn challenge(state: &mut State, ctx: &mut Context, job: JobId, r: Hash) {
    let Some(row) = state.jobs.get_mut_for_verdicts(&job) else { return };
    row.state = JobState::Verifying;
    row.challenge_beacon = Some(r);
    let (segments, spot_checks) = (row.spec.segments(), row.spec.spot_checks);
    replay_leases::extend_deadline(state, ctx.now_ms, job);
    let Some(rho) = commitment::rho(state, job) else { return };
    let sampled = challenged(&rho, segments, spot_checks);
    ctx.event(
        "job.challenged",
        job,
        format!("{} of {segments} segments of job {job} will be replayed.", sampled.len()),
    );
    replay_sample(state, ctx, job, &sampled);
}

/// Challenges additional segments, once, because one of the proof's six conditions failed. The
/// failure alone proves nothing.
fn challenge_further(state: &mut State, ctx: &mut Context, job: JobId) {
    let Some((row, rho)) = state.jobs.get(&job).zip(commitment::rho(state, job)) else { return };
    let sampled = challenged(&rho, row.spec.segments(), row.spec.spot_checks);
    let more = further(&rho, row.spec.segments(), &sampled);
    if !more.is_empty() && state.sample_of(job).count() == sampled.len() {
        let text = format!(
            "A proof condition of job {job} failed: {} more segments will be replayed.",
            more.len()
        );
        ctx.event("job.challenged", job, text);
        replay_sample(state, ctx, job, &more);
    }
}

/// Replays segments as part of the proof, even if they were replayed before a rollback.
fn replay_sample(state: &mut State, ctx: &mut Context, job: JobId, segments: &[u64]) {
    for segment in segments {
        state.verdicts.suspects.remove(&(job, *segment));
    }
    replay_leases::create(state, ctx, job, segments);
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
    if state.is_suspect_segment(cmd.job, cmd.segment) {
        // One verifier may have to replay a whole batch.
        replay_leases::extend_deadline(state, ctx.now_ms, cmd.job);
    }
    if widens {
        challenge_further(state, ctx, cmd.job);
    }
    match cmd.false_delta {
        Some(false_delta) => accuse_delta(state, ctx, (cmd.job, cmd.segment), machine, false_delta),
        None => compare(state, ctx, cmd.job, cmd.segment),
    }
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
    let (key, subject) = ((job, segment), Subject::Replay(segment));
    let Some(replay) = state.verdicts.replays.get(&key) else { return };
    let Some((verifier, report)) = replay.verifier.zip(replay.report.as_ref()) else { return };
    let (objection, earlier) =
        (objection(state, job, replay, report), state.verdicts.dissents.get(&key).copied());
    let (prover, dissenter, opened) = (replay.prover, replay.dissenter, replay.opened);
    // A convicted machine has no pay left that its opening would earn.
    if objection.is_none() && opened.is_none() && !state.is_suspect_segment(job, segment) {
        let due_ms = ctx.now_ms.saturating_add(OPEN_MS_MAX);
        update(state, key, |replay| {
            (replay.state, replay.due_ms) = (ReplayState::Replayed, due_ms)
        });
        state.timers.set(due_ms, Timer::Open { job, segment });
        return ctx.notify_machine(prover);
    }
    let ballot = match objection {
        None => Ballot::Confirms,
        Some(_) if objection == earlier => Ballot::Seconds,
        Some(_) => Ballot::Differs,
    };
    let disputed = objection.or(earlier);
    let accused = disputed.map_or(prover, |dissent| dissent.accused);
    let place = (replay.round, replay.virtual_worker);
    let claim = |state: &State| match disputed?.model {
        Some(round) => claims::chained(state, (job, round), accused),
        None => claims::segment(state, job, place, opened),
    };
    let poll = Poll { job, subject, accused, dissenter, verifier, referee: Referee::Game };
    match vote::tally(state, &poll, ballot) {
        Tally::Confirmed(outvoted) => {
            update(state, key, |replay| replay.state = ReplayState::Equal);
            let text =
                format!("Segment {segment} of job {job} was replayed with bit-identical results.");
            ctx.event("job.segment_equal", job, text);
            if let Some(machine) = outvoted {
                let reason = "its replay of a segment differs from both the prover's result and another replay";
                failures::outvote(state, ctx, job, machine, reason);
            }
        }
        Tally::Defended(dissenter) => {
            update(state, key, |replay| {
                (replay.state, replay.verifier) = (ReplayState::Disputed, None)
            });
            opening::between(state, ctx, subject, claim(state), [verifier, dissenter]);
        }
        Tally::Contested { challenges } => {
            objection.map(|dissent| state.verdicts.dissents.insert(key, dissent));
            let next = if challenges { ReplayState::Disputed } else { ReplayState::Waiting };
            update(state, key, |replay| {
                (replay.state, replay.dissenter) = (next, replay.verifier.take())
            });
            if challenges {
                opening::challenge(state, ctx, subject, claim(state), verifier);
            } else {
                let text = format!(
                    "A replay of segment {segment} of job {job} differs from the claim; a second replay will decide."
                );
                ctx.event("job.disputed", job, text);
            }
        }
        Tally::Refuted => {
            let what = settle::describe(segment, disputed.and_then(|dissent| dissent.model));
            if state.jobs.get(&job).is_some_and(|row| !row.is_guilty(accused)) {
                let reason = format!("its {what} differs from the result of two replays");
                failures::outvote(state, ctx, job, accused, &reason);
            }
            let text = format!("Replays contradict the result of machine {accused} for {what}.");
            settle::reject(state, ctx, key, accused, (CloseReason::ProofRejected, &text));
        }
        Tally::Split => {
            // At least one of the two verifiers is wrong, so only one credible accusation remains.
            let text = format!(
                "Two replays of segment {segment} differ from its proof and from each other."
            );
            settle::reject(state, ctx, key, accused, (CloseReason::Undecided, &text));
        }
    }
    assign(state, ctx, job);
}

fn update(state: &mut State, key: (JobId, u64), change: impl FnOnce(&mut ReplayRow)) {
    state.verdicts.replays.get_mut(&key).map(change);
}

/// Returns the first claim that a replay contradicts: the segment, or a model with only one reducer.
fn objection(
    state: &State,
    job: JobId,
    replay: &ReplayRow,
    report: &ReplayReport,
) -> Option<Dissent> {
    let fingerprint = report.fingerprint();
    let claimed =
        state.jobs.tasks().get(&(job, replay.round, replay.virtual_worker)).map(|task| task.delta);
    if claimed != Some(report.delta)
        || replay.opened.is_some_and(|opened| opened != report.trace_root)
    {
        return Some(Dissent { fingerprint, accused: replay.prover, model: None });
    }
    let mut remade = report.remade.iter();
    let differs = |(round, _): &(u32, MachineId)| {
        let model = state.jobs.rounds().get(&(job, *round));
        model.map(|of| of.model.fingerprint(state.reading(job, *round))).as_ref() != remade.next()
    };
    let (round, accused) = state.reduced_alone(replay.round, job).find(differs)?;
    // A replay that a conviction has caused must not expose another member to a vote.
    let is_spared = state.is_suspect_segment(job, replay.segment)
        && state.jobs.get(&job).is_some_and(|row| !row.is_guilty(accused))
        && !vote::is_immune(state, job, Subject::Replay(replay.segment), accused);
    (!is_spared).then_some(Dissent { fingerprint, accused, model: Some(round) })
}

/// Handles a verifier that could not recompute a model because one of its deltas is false. Without
/// that delta it cannot play about the model, so it challenges the delta's own segment.
fn accuse_delta(
    state: &mut State,
    ctx: &mut Context,
    key @ (job, segment): (JobId, u64),
    verifier: MachineId,
    (virtual_worker, delta): (u32, Hash),
) {
    let subject = Subject::Replay(segment);
    let Some(replay) = state.verdicts.replays.get(&key) else { return };
    let (place, attempt) = ((replay.round, virtual_worker), replay.attempt);
    let task = state.jobs.tasks().get(&(job, place.0, place.1));
    let accused = task
        .filter(|task| task.delta == delta && task.machine != verifier)
        .map(|task| task.machine);
    let poll = accused.map(|accused| Poll {
        job,
        subject,
        accused,
        dissenter: None,
        verifier,
        referee: Referee::Game,
    });
    match poll.map(|poll| vote::tally(state, &poll, Ballot::Differs)) {
        Some(Tally::Contested { challenges: true }) => {
            update(state, key, |replay| {
                (replay.state, replay.verifier) = (ReplayState::Disputed, None)
            });
            opening::challenge(
                state,
                ctx,
                subject,
                claims::segment(state, job, place, None),
                verifier,
            );
        }
        // A vote needs no game, so the verifier's report of the model counts.
        Some(_)
            if state
                .reduced_alone(place.0, job)
                .all(|(_, reducer)| !vote::is_immune(state, job, subject, reducer)) =>
        {
            compare(state, ctx, job, segment);
        }
        Some(_) | None => replay_leases::verifier_gone(state, ctx, job, segment, attempt),
    }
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
