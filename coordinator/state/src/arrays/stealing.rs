//! Work stealing and speculative execution at the end of an array job. When no chunks are pending,
//! idle machines take over work from the machines that will finish last.
//!
//! An idle machine first steals chunks that have not started. Only the lease's machine knows which
//! those are, so it is asked to return what it can spare. The returned chunks are leased like any
//! pending ones, so nothing runs twice. Chunks that have started get a speculative copy if that is
//! expected to finish sooner. A chunk counts once, whichever lease reports it (protocol.md §5.1,
//! rules 3 and 4).

use super::{
    copies, failed_starts, gang,
    lease::{self, LeaseStart},
    matching::{self, concurrency},
    outages, parallel_leases, remaining, returns, run_queue,
    throttle::{self, Allowance},
};
use crate::{
    command::arrays::BlocksReturned,
    context::Context,
    ids::{JobId, MachineId},
    leases,
    outcome::{Outcome, Refusal},
    rows::{
        arrays::{ArrayLease, LeaseState, expected_ms},
        machines::Lease,
        time::Timer,
    },
    state::State,
};
use matrixai_protocol::array::TaskChunks;
use std::ops::Range;

/// The maximum numbers of jobs, and of leases per job, that an idle machine scans.
const TAILS_SCANNED_MAX: usize = 32;
const LEASES_SCANNED_MAX: usize = 32;
/// The estimated time to request chunks and get them back, in ms. Stealing must save at least twice
/// this time.
const STEAL_LATENCY_MS: u64 = 100;
/// The time, in ms, that a lease may be queued behind work of unknown duration before an idle
/// machine steals all of it.
const BEHIND_MS: u64 = 200;
/// The time, in ms, after a lease's expected end at which idle machines reconsider it if its machine
/// has not answered a request for chunks.
const ANSWER_WAIT_MS: u64 = 5_000;

/// Finds work for an idle machine among jobs without pending chunks. The machine either gets a
/// speculative copy of slow chunks, or asks another machine for chunks and is woken when they are
/// returned.
pub(super) fn steal_work(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
) -> Option<Lease> {
    for job in tails(state, machine) {
        if let Some(attempt) =
            outages::copy(state, ctx, job, machine, concurrency(state, job, machine))
                .or_else(|| replace_slow_copy(state, ctx, job, machine))
        {
            return Some(Lease::Array { job, attempt });
        }
        match try_steal(state, ctx, job, machine) {
            StealOutcome::Copy(attempt) => return Some(Lease::Array { job, attempt }),
            StealOutcome::Requested => return None,
            StealOutcome::None => {}
        }
    }
    None
}

/// Returns the jobs that a machine could run on all its cores, and that have no pending chunks.
pub(super) fn tails(state: &State, machine: MachineId) -> Vec<JobId> {
    let Some(seeker) = matching::Matcher::of(state, machine) else { return Vec::new() };
    let tails = matching::users(state, machine)
        .into_iter()
        .flat_map(|user| state.arrays.tails.range(run_queue::keys_of(user)));
    tails
        .take(TAILS_SCANNED_MAX)
        .map(|((.., job), ())| *job)
        .filter(|job| seeker.fits(*job))
        .filter(|job| throttle::allowance(state, *job, machine) == Allowance::Unlimited)
        .collect()
}

enum StealOutcome {
    /// The idle machine received a speculative copy of the slowest chunks, with this fencing token.
    Copy(u32),
    /// Another machine was asked to give back chunks of tasks that it has not started.
    Requested,
    None,
}

/// An idle machine that steals work, and the speed at which it would run the job's chunks.
struct Thief {
    blocks: TaskChunks,
    at_once: u32,
    speed: u64,
}

impl Thief {
    /// Estimates how long these chunks take if they all start at once, in ms.
    fn duration_ms(&self, blocks: &Range<u32>) -> u64 {
        let tasks = self.blocks.tasks_of(blocks.start, blocks.end.saturating_sub(blocks.start));
        expected_ms(tasks.max(self.at_once.into()), self.speed)
    }
}

/// Moves a copy of a suspended lease to an idle machine that would finish it in less than four fifths of
/// its expected remaining time. Lateness is no reason, because no original is running, and a long task
/// would then be restarted for ever.
fn replace_slow_copy(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    machine: MachineId,
) -> Option<u32> {
    outages::suspended(state, job).next()?;
    let blocks = state.arrays.rows.get(&job).filter(|row| row.may_run())?.spec.chunks();
    let (at_once, own_speed) = (concurrency(state, job, machine), speed(state, job, machine));
    let thief = Thief { blocks, at_once, speed: own_speed };
    let ends = state.arrays.ends.range((job, 0, 0)..=(job, u64::MAX, u32::MAX)).rev();
    let (token, slow) = ends.take(LEASES_SCANNED_MAX).find_map(|((.., token), ())| {
        let copy = *state.arrays.leases.get(&(job, *token))?;
        let duration_ms =
            STEAL_LATENCY_MS.saturating_add(thief.duration_ms(&(copy.first..copy.end)));
        let is_sooner = duration_ms.saturating_mul(5)
            < copy.expected_ms.saturating_sub(ctx.now_ms).saturating_mul(4);
        let is_measured = state.arrays.members.get(&(job, copy.machine))?.tasks > 0;
        let is_running = state.replaces(job, &copy) && !outages::is_suspended(state, job, *token);
        let has_room =
            copies::may_add(state, job, state.arrays.leases.get(&(job, copy.original()?))?);
        let is_faster = is_measured && own_speed > speed(state, job, copy.machine);
        (is_sooner && is_faster && is_running && has_room).then_some((*token, copy))
    })?;
    lease::remove(state, job, token);
    let (range, start) = (slow.first..slow.end, LeaseStart::now(at_once));
    let copy = lease::grant(state, ctx, job, machine, range, slow.original(), start);
    leases::end(state, ctx, slow.machine, Lease::Array { job, attempt: token });
    copy
}

/// Tries to steal or copy work from the job's leases that are expected to end last.
fn try_steal(state: &mut State, ctx: &mut Context, job: JobId, machine: MachineId) -> StealOutcome {
    // The tasks of a gang-scheduled job must run together, so they cannot move to another machine
    // individually.
    let Some(row) = state.arrays.rows.get(&job).filter(|row| !row.spec.gang) else {
        return StealOutcome::None;
    };
    let (copies, blocks) = (row.copies, row.spec.chunks());
    let (at_once, speed) = (concurrency(state, job, machine), speed(state, job, machine));
    let thief = Thief { blocks, at_once, speed };
    let minimum_ms = STEAL_LATENCY_MS.saturating_add(thief.duration_ms(&(0..0)));
    let ends = state.arrays.ends.range((job, 0, 0)..=(job, u64::MAX, u32::MAX)).rev();
    let latest: Vec<u32> =
        ends.take(LEASES_SCANNED_MAX).map(|((.., attempt), ())| *attempt).collect();
    let mut recheck_ms = u64::MAX;
    for attempt in latest {
        let lease = state.arrays.leases.get(&(job, attempt)).copied();
        let others = |lease: &ArrayLease| lease.machine != machine && lease.original().is_none();
        let Some(lease) = lease.filter(others) else { continue };
        // An unreachable machine cannot be asked to give back tasks, and its tasks do not count as
        // late.
        if [attempt]
            .into_iter()
            .chain(lease.copy())
            .any(|attempt| outages::is_suspended(state, job, attempt))
        {
            continue;
        }
        // A speculative copy may be as slow as its original, in which case it is replaced.
        let copied = match copies::of(state, (job, attempt), &lease)[..] {
            [] => None,
            [copy] => Some(copy),
            // The machine has returned from an outage, during which others took over its tasks.
            _ => continue,
        };
        let sooner = copied.map_or(lease, |(_, copy)| copy);
        let remaining_ms = remaining_ms(ctx.now_ms, &lease).min(remaining_ms(ctx.now_ms, &sooner));
        // This is the time at which the lease may be late enough to be worth copying.
        let late_ms = |duration_ms: u64| {
            sooner
                .since_ms
                .saturating_add(duration_ms.saturating_mul(OVERDUE_DIVISOR).saturating_mul(5) / 4)
        };
        let late = ctx.now_ms > lease.expected_ms;
        // A machine may never answer a request, and nothing else would wake the idle machines.
        let unanswered_ms = lease.expected_ms.max(ctx.now_ms).saturating_add(ANSWER_WAIT_MS);
        let retained_end = match lease.state {
            // If the leased tasks are not known to have started after `BEHIND_MS`, the idle machine
            // steals all of them.
            LeaseState::Running if start_is_unknown(state, job, attempt, &lease) => {
                let from_ms = lease.since_ms.saturating_add(BEHIND_MS);
                if copied.is_none() && ctx.now_ms >= from_ms {
                    request_return(state, ctx, job, attempt, lease.first, machine);
                    schedule_recheck(state, ctx, job, unanswered_ms);
                    return StealOutcome::Requested;
                }
                recheck_ms = recheck_ms.min(from_ms);
                continue;
            }
            // Most leases finish before another machine could start on them.
            LeaseState::Running if remaining_ms <= minimum_ms => {
                recheck_ms = recheck_ms.min(late_ms(minimum_ms));
                continue;
            }
            LeaseState::Running => {
                if let Some(from) =
                    split_point(state, ctx, job, attempt, &thief).filter(|_| copied.is_none())
                {
                    request_return(state, ctx, job, attempt, from, machine);
                    schedule_recheck(state, ctx, job, unanswered_ms);
                    return StealOutcome::Requested;
                }
                lease.end
            }
            LeaseState::Begun => lease.end,
            // The machine that holds the lease should have answered the request to give back tasks
            // by now. A machine that ignores the request would stall an inference job and be paid
            // meanwhile, so the requested chunks of such a job are copied once the others are done.
            LeaseState::Asked { from, .. } if late => {
                let is_stalled = state.verification(job).is_some()
                    && remaining::in_lease(state, job, attempt, lease.first, from).is_empty();
                if is_stalled { lease.end } else { from }
            }
            LeaseState::Asked { .. } => {
                recheck_ms = recheck_ms.min(unanswered_ms);
                continue;
            }
            // The lease's unfinished chunks of tasks will be returned to the job soon.
            LeaseState::Ending { .. } | LeaseState::Ended { .. } => continue,
        };
        let at_once = at_once.div_ceil(blocks.block_tasks.max(1));
        let Some((first, run)) =
            remaining::in_lease(state, job, attempt, lease.first, retained_end).into_iter().next()
        else {
            continue;
        };
        let range = first..first.saturating_add(run.min(at_once));
        let duration_ms = STEAL_LATENCY_MS.saturating_add(thief.duration_ms(&range));
        // Make a copy only if it takes less than four fifths of the original's remaining time.
        if duration_ms.saturating_mul(5) >= remaining_ms.saturating_mul(4) {
            recheck_ms = recheck_ms.min(late_ms(duration_ms));
            continue;
        }
        if !copies {
            continue;
        }
        if let Some((copy, late)) = copied {
            lease::remove(state, job, copy);
            if let Some(member) = state.arrays.members.get_mut(&(job, late.machine)) {
                member.failures = member.failures.saturating_add(1);
            }
        }
        let start = LeaseStart::now(thief.at_once);
        let Some(copy) = lease::grant(state, ctx, job, machine, range, Some(attempt), start) else {
            continue;
        };
        if let Some((attempt, late)) = copied {
            leases::end(state, ctx, late.machine, Lease::Array { job, attempt });
        }
        return StealOutcome::Copy(copy);
    }
    schedule_recheck(state, ctx, job, recheck_ms);
    StealOutcome::None
}

/// Returns whether a lease's start time is unknown. That is so if it is queued behind another job,
/// or behind its own job before any task of that job has been timed.
fn start_is_unknown(state: &State, job: JobId, attempt: u32, lease: &ArrayLease) -> bool {
    let measured = || state.arrays.rows.get(&job).is_some_and(|row| row.speed > 0);
    let slot = || state.machines.get(&lease.machine).and_then(|row| row.slot);
    let same = || {
        slot()
            .and_then(|slot| parallel_leases::as_array(slot.lease))
            .is_some_and(|(of, _)| of == job)
    };
    parallel_leases::is_queued(state, lease.machine, (job, attempt)) && !(measured() && same())
}

/// Asks a lease's machine to return its chunks from `from` onwards, on behalf of another machine.
pub(super) fn request_return(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    attempt: u32,
    from: u32,
    requester: MachineId,
) {
    if let Some(lease) = state.arrays.leases.get_mut(&(job, attempt)) {
        lease.state = LeaseState::Asked { from, by: requester };
        ctx.notify_machine(lease.machine);
    }
}

/// Returns the first chunk to steal from a lease, chosen so that both machines finish together.
/// Returns `None` if the thief could not finish one chunk before the victim finishes all of them.
/// Chunks thus move only to where they finish earlier, and never in circles.
fn split_point(
    state: &State,
    ctx: &Context,
    job: JobId,
    attempt: u32,
    thief: &Thief,
) -> Option<u32> {
    let lease = state.arrays.leases.get(&(job, attempt))?;
    let waits = parallel_leases::is_queued(state, lease.machine, (job, attempt));
    let at_once = if waits { 0 } else { concurrency(state, job, lease.machine) };
    let started = at_once.div_ceil(thief.blocks.block_tasks.max(1));
    // The chunks of tasks that have not started are at the end of the leased range.
    let left = state
        .array_remaining_chunks(job, attempt)
        .into_iter()
        .map(|(_, count)| count)
        .fold(0, u32::saturating_add);
    let unstarted = left.saturating_sub(started);
    let duration_ms = thief.duration_ms(&(lease.end.saturating_sub(1)..lease.end));
    if unstarted == 0
        || STEAL_LATENCY_MS.saturating_mul(2).saturating_add(duration_ms)
            >= remaining_ms(ctx.now_ms, lease)
    {
        return None;
    }
    let (mine, theirs) = (thief.speed, speed(state, job, lease.machine));
    let part = u128::from(unstarted)
        .saturating_mul(mine.into())
        .div_ceil(u128::from(mine.saturating_add(theirs)).max(1));
    let part = u32::try_from(part).unwrap_or(unstarted).clamp(1, unstarted);
    Some(lease.end.saturating_sub(part))
}

/// An overdue lease is assumed to need its elapsed time divided by this number (about one third) in
/// addition.
const OVERDUE_DIVISOR: u64 = 3;

/// Estimates a lease's remaining time in ms, from its expected end or from the time since its last
/// report.
fn remaining_ms(now_ms: u64, lease: &ArrayLease) -> u64 {
    let silent_ms = now_ms.saturating_sub(lease.since_ms);
    lease
        .expected_ms
        .saturating_sub(now_ms)
        .max(silent_ms.checked_div(OVERDUE_DIVISOR).unwrap_or(0))
}

/// Sets a timer for idle machines to reconsider a job at `at_ms`, unless an earlier one is pending.
fn schedule_recheck(state: &mut State, ctx: &Context, job: JobId, at_ms: u64) {
    let Some(row) = state.arrays.rows.get_mut(&job).filter(|_| at_ms < u64::MAX) else { return };
    let at_ms = at_ms.max(ctx.now_ms.saturating_add(STEAL_LATENCY_MS));
    if row.recheck_ms <= ctx.now_ms || at_ms < row.recheck_ms {
        row.recheck_ms = at_ms;
        state.timers.set(at_ms, Timer::Job(job));
    }
}

/// Returns a machine's measured speed on a job, or the mean speed of the job's machines if it has
/// not been measured.
fn speed(state: &State, job: JobId, machine: MachineId) -> u64 {
    let own = state.arrays.members.get(&(job, machine)).map_or(0, |member| member.speed);
    let mean =
        state.arrays.rows.get(&job).and_then(|row| row.speed.checked_div(row.members.into()));
    if own > 0 { own } else { mean.unwrap_or(0).max(1) }
}

/// Handles a machine's return of unstarted chunks. Refuses chunks that the machine does not hold or
/// was not asked to return.
pub(crate) fn chunks_returned(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    cmd: &BlocksReturned,
) -> Outcome {
    let (job, attempt) = (cmd.job, cmd.attempt);
    let Some(row) = state.arrays.rows.get(&job) else { return Refusal::UnknownJob.into() };
    let Some(lease) =
        state.arrays.leases.get(&(job, attempt)).copied().filter(|lease| lease.machine == machine)
    else {
        return if row.state.closed() { Refusal::JobClosed } else { Refusal::StaleAttempt }.into();
    };
    let (from, requester) = match lease.state {
        LeaseState::Asked { from, by } => (from, Some(by)),
        // The machine returns the unstarted chunks first, and the others once their tasks have
        // exited.
        LeaseState::Ending { from, .. } => (from, Some(machine)),
        // The machine dispatched these chunks to its programs, but they did not start after all.
        LeaseState::Begun => (0, None),
        LeaseState::Running | LeaseState::Ended { .. } => return Refusal::AlreadyDone.into(),
    };
    if cmd.end < from {
        return Refusal::BadBlocks.into();
    }
    // The machine may have reported some of the requested chunks in the meantime.
    let end = cmd.end.clamp(lease.first, lease.end);
    if failed_starts::has_never_connected(row) && end == lease.first {
        failed_starts::end_unpaid(state, ctx, job, attempt);
        return Outcome::DONE;
    }
    if row.spec.gang && row.state.is_live() {
        if remaining::in_lease(state, job, attempt, lease.first, end).is_empty() {
            gang::on_lease_ended(state, ctx, job, attempt);
        }
        return Outcome::DONE;
    }
    let mut tasks = row.spec.chunks().tasks_of(end, lease.end.saturating_sub(end));
    // Returned chunks that a speculative copy holds must not be leased a third time.
    let copies = copies::of(state, (job, attempt), &lease);
    for (copy, overlapping) in copies.into_iter().filter(|(_, copy)| copy.end > end) {
        if remaining::in_lease(state, job, attempt, lease.first, end).is_empty() {
            returns::requeue(state, ctx, job, attempt);
            leases::end(state, ctx, machine, Lease::Array { job, attempt });
            return Outcome::DONE;
        }
        lease::remove(state, job, copy);
        leases::end(state, ctx, overlapping.machine, Lease::Array { job, attempt: copy });
    }
    for chunk in cmd.before.iter().copied().filter(|chunk| (lease.first..end).contains(chunk)) {
        if !remaining::in_lease(state, job, attempt, chunk, chunk.saturating_add(1)).is_empty() {
            returns::requeue_chunk(state, ctx, (job, attempt), chunk);
            tasks = tasks.saturating_add(1);
        }
    }
    let saved_ms = expected_ms(tasks, speed(state, job, machine));
    if let Some(lease) = state.arrays.leases.get_mut(&(job, attempt)) {
        lease.end = end;
        lease.state = match lease.state {
            LeaseState::Ending { .. } | LeaseState::Ended { .. } => lease.state,
            LeaseState::Running | LeaseState::Asked { .. } | LeaseState::Begun if end > from => {
                LeaseState::Begun
            }
            LeaseState::Running | LeaseState::Asked { .. } | LeaseState::Begun => {
                LeaseState::Running
            }
        };
    }
    set_expected_end(
        state,
        job,
        attempt,
        lease.expected_ms.saturating_sub(saved_ms).max(ctx.now_ms),
    );
    if lease.original().is_none() {
        let back = remaining::in_lease(state, job, attempt, end, lease.end);
        back.into_iter().for_each(|(first, count)| lease::add_pending(state, job, first, count));
    }
    ctx.notify_machine(machine);
    let nothing_left = remaining::in_lease(state, job, attempt, lease.first, end).is_empty();
    if nothing_left {
        lease::remove(state, job, attempt);
    }
    // The machine that asked gets the first chance, because it will finish the chunks sooner.
    match requester {
        Some(requester) => ctx.schedule_machine(requester),
        None => ctx.schedule_array(job),
    }
    if nothing_left {
        leases::end(state, ctx, machine, Lease::Array { job, attempt });
    }
    ctx.schedule_array(job);
    Outcome::DONE
}

/// Recomputes the expected end of a machine's leases of a job after a report.
pub(super) fn update_estimates(state: &mut State, now_ms: u64, job: JobId, attempt: u32) {
    let Some(machine) = state.arrays.leases.get(&(job, attempt)).map(|lease| lease.machine) else {
        return;
    };
    let ahead = state
        .arrays
        .capacities
        .get(&machine)
        .and_then(|row| row.additional.iter().find(|(of, _)| *of == job).copied());
    let mut from_ms = now_ms;
    for attempt in [Some(attempt), ahead.map(|(_, ahead)| ahead).filter(|ahead| *ahead != attempt)]
        .into_iter()
        .flatten()
    {
        let tasks = state.array_remaining_tasks(job, attempt);
        if tasks == 0 {
            continue;
        }
        from_ms = from_ms.saturating_add(expected_ms(tasks, speed(state, job, machine)));
        set_expected_end(state, job, attempt, from_ms);
    }
}

/// Sets a lease's expected end and updates the index of expected ends.
pub(super) fn set_expected_end(state: &mut State, job: JobId, attempt: u32, expected_ms: u64) {
    let Some(lease) = state.arrays.leases.get_mut(&(job, attempt)) else { return };
    let before = std::mem::replace(&mut lease.expected_ms, expected_ms);
    state.arrays.ends.remove(&(job, before, attempt));
    state.arrays.ends.insert((job, expected_ms, attempt), ());
}
