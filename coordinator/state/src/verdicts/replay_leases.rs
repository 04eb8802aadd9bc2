//! The replays of a training job's segments, their deadline, and the leases under which verifiers run them.

use crate::{
    beacon,
    context::Context,
    ids::{AccountId, JobId, MachineId},
    jobs::language,
    leases,
    money::Money,
    power::speeds,
    rows::{
        agreements::Earning,
        jobs::{JobRow, JobState},
        machines::Lease,
        replays::{ReplayRow, ReplayState},
        time::Timer,
    },
    state::State,
};

/// The time within which a job must be verified after its challenges were sampled or its latest
/// dispute has ended, in ms.
pub const VERIFY_MS_MAX: u64 = 600_000;

/// A machine that is eligible to verify a training segment by replaying it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Candidate {
    pub(super) machine: MachineId,
    pub(super) party: AccountId,
    pub(super) price_per_hour: Money,
}

/// Returns the time within which a job must be verified, in ms.
pub(super) fn allowed_ms(row: &JobRow) -> u64 {
    let segments = (row.spec.spot_checks as usize).saturating_add(2);
    VERIFY_MS_MAX.saturating_add(language::verification_ms(row, segments))
}

/// Restarts the time within which a job must be verified.
pub(super) fn extend_deadline(state: &mut State, now_ms: u64, job: JobId) {
    let Some(row) = state.jobs.get_mut_for_verdicts(&job) else { return };
    row.due_ms = now_ms.saturating_add(allowed_ms(row));
    state.timers.set(row.due_ms, Timer::Job(job));
}

/// Creates the replays of these segments, which then wait for the election of their verifiers.
pub(super) fn create(state: &mut State, ctx: &mut Context, job: JobId, segments: &[u64]) {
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
        state.verdicts.dissents.remove(&(job, *segment));
    }
}

pub(super) const fn replay_lease(job: JobId, segment: u64, attempt: u32) -> Lease {
    Lease::Replay { job, segment, attempt }
}

pub(super) fn lease(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    segment: u64,
    attempt: u32,
    verifier: Candidate,
) {
    let Some(replay) = state.verdicts.replays.get_mut(&(job, segment)) else { return };
    replay.verifier = Some(verifier.machine);
    replay.price_per_hour = verifier.price_per_hour;
    replay.attempt = attempt;
    replay.granted_ms = 0;
    replay.report = None;
    state.pools.record_sale(verifier.machine, Earning::Job(job));
    leases::enqueue(state, ctx, verifier.machine, replay_lease(job, segment, attempt));
}

/// Handles a replay lease that takes its machine's slot, which starts billing. Returns the lease's
/// deadline, or `None` if the lease no longer exists.
pub(crate) fn on_slot_assigned(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    segment: u64,
    attempt: u32,
) -> Option<u64> {
    let row = state.jobs.get(&job).filter(|row| row.state == JobState::Verifying)?;
    let ops = row.spec.deadline_ops();
    let replay =
        state.verdicts.replays.get(&(job, segment)).filter(|replay| replay.attempt == attempt)?;
    let speed = speeds::fgemm(state, replay.verifier?);
    let due_ms = ctx
        .now_ms
        .saturating_add(leases::lease_ms(ops, speed))
        .saturating_add(language::transfer_ms(&row.spec));
    let replay = state.verdicts.replays.get_mut(&(job, segment))?;
    replay.granted_ms = ctx.now_ms;
    replay.due_ms = due_ms;
    state.timers.set(due_ms, Timer::Lease { job, attempt });
    Some(due_ms)
}

/// Handles a verifier that is lost, late or unable to replay. Another one is elected in the next
/// beacon round.
pub(crate) fn verifier_gone(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    segment: u64,
    attempt: u32,
) {
    if state.jobs.get(&job).is_none_or(|row| row.state != JobState::Verifying) {
        return;
    }
    let Some(replay) = state.verdicts.replays.get_mut(&(job, segment)) else { return };
    if replay.attempt != attempt || replay.state != ReplayState::Waiting {
        return;
    }
    let Some(machine) = replay.verifier.take() else { return };
    let due_ms = replay.due_ms;
    state.timers.cancel(due_ms, Timer::Lease { job, attempt });
    let next = state.beats.newest().number.saturating_add(1);
    beacon::wait_for(state, job, next);
    ctx.event(
        "job.verifier_gone",
        job,
        format!("Machine {machine} did not replay segment {segment} of job {job}."),
    );
    leases::end(state, ctx, machine, replay_lease(job, segment, attempt));
}

/// Ends a replay's lease, if it has one, and puts the replay into a state that needs no verifier.
pub(super) fn withdraw(
    state: &mut State,
    ctx: &mut Context,
    (job, segment): (JobId, u64),
    next: ReplayState,
) {
    let Some(replay) = state.verdicts.replays.get_mut(&(job, segment)) else { return };
    let is_leased = std::mem::replace(&mut replay.state, next) == ReplayState::Waiting;
    let (attempt, due_ms) = (replay.attempt, replay.due_ms);
    if let Some(machine) = replay.verifier.take_if(|_| is_leased && replay.report.is_none()) {
        state.timers.cancel(due_ms, Timer::Lease { job, attempt });
        leases::end(state, ctx, machine, replay_lease(job, segment, attempt));
    }
}
