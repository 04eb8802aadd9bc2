//! Array leases. A lease assigns a range of chunks to one machine and tracks its progress.

use super::{
    copies, grace, lending, member_limits, member_shares, parallel_leases, remaining, run_queue,
    usage,
};
use crate::{
    accounting::work,
    catalog::royalties,
    context::Context,
    ids::{AccountId, AgreementId, JobId, MachineId},
    rows::access::OWN_KEY,
    rows::{
        arrays::{
            ArrayLease, ArrayRow, ArrayState, LeaseState, SPEED_SHIFT, SpeculativeTwin, expected_ms,
        },
        time::Timer,
    },
    state::State,
};
use std::ops::Range;

/// The margin that a deadline adds to the tasks' maximum running time for fetching inputs and
/// storing records, in ms.
const DEADLINE_MARGIN_MS: u64 = 120_000;
/// A machine that finishes leases at shorter intervals than this, in ms, would spend more time
/// waiting for a lease than running it. Such a machine gets more queued leases, up to the maximum
/// below.
const QUICK_MS: u64 = 100;
const QUEUED_MAX: u8 = 250;

/// The way in which a lease of array job tasks starts on its machine.
#[derive(Debug, Clone, Copy)]
pub(super) struct LeaseStart {
    /// The number of tasks that run concurrently.
    pub(super) concurrency: u32,
    /// Whether the lease is queued behind the machine's other leases.
    pub(super) queued: bool,
}

impl LeaseStart {
    /// Starts the leased tasks immediately, or as soon as the machine has finished its benchmark
    /// (drilling) work unit.
    pub(super) const fn now(at_once: u32) -> Self {
        Self { concurrency: at_once, queued: false }
    }
}

/// Records that a machine has finished a lease, and adapts the number of leases that may be queued
/// on it.
pub(super) fn on_finished(state: &mut State, now_ms: u64, machine: MachineId) {
    let Some(row) = state.arrays.capacities.get_mut(&machine) else { return };
    let quick = now_ms.saturating_sub(row.finished_ms) < QUICK_MS;
    row.queued_max =
        if quick { row.queued_max.max(1).saturating_mul(2).min(QUEUED_MAX) } else { 1 };
    row.finished_ms = now_ms;
}

/// Removes a lease with its timers and index entries, and returns it.
pub(super) fn remove(state: &mut State, job: JobId, attempt: u32) -> Option<ArrayLease> {
    let unreported =
        usage::of_unreported(state, (job, attempt), state.arrays.leases.get(&(job, attempt))?);
    work::record(state, unreported);
    let lease = state.arrays.leases.remove(&(job, attempt))?;
    if lease.deadline_ms > 0 {
        state.timers.cancel(lease.deadline_ms, Timer::Lease { job, attempt });
    }
    if let Some(ends_ms) = lease.ends_ms() {
        state.timers.cancel(ends_ms, Timer::Lease { job, attempt });
    }
    if let Some(until_ms) = state.arrays.suspended.remove(&(job, attempt)) {
        state.timers.cancel(until_ms, Timer::Lease { job, attempt });
    }
    state.arrays.ends.remove(&(job, lease.expected_ms, attempt));
    copies::unlink(state, (job, attempt), &lease);
    remaining::remove_gaps(state, job, attempt);
    parallel_leases::remove_additional(state, lease.machine, job, attempt);
    let row = state.arrays.rows.get(&job);
    let (owner, closed) = (row.map(|row| row.owner), row.is_some_and(|row| row.state.closed()));
    if closed && (has_rented(state, job) || royalties::are_reserved(state, job)) {
        // The machines rented for the job are released, and its royalties are settled, once its last
        // lease of tasks has ended.
        state.timers.set(state.head.now_ms(), Timer::Job(job));
    }
    if let (Some(owner), Some(member)) =
        (owner, state.arrays.members.get_mut(&(job, lease.machine)))
    {
        member.leases = member.leases.saturating_sub(1);
        if member.leases == 0 {
            let (cores, ms) = (
                std::mem::take(&mut member.lent),
                state.head.now_ms().saturating_sub(member.counted_ms),
            );
            record_time(state, (job, lease.machine), (owner, cores), ms);
            lending::release_cores(state, lease.machine, owner, cores);
            member_shares::release(state, job);
        }
    }
    if state.submitter(job) != OWN_KEY {
        let is_active = state.array_leases(job).next().is_some();
        member_limits::set_active(state, job, is_active);
        member_limits::on_freed(state, job);
    }
    Some(lease)
}

/// Charges the last `ms` milliseconds of a machine to a job's loan of `lent` cores, to its member and to its usage.
fn record_time(
    state: &mut State,
    (job, machine): (JobId, MachineId),
    (owner, lent): (AccountId, u32),
    ms: u64,
) {
    lending::record_usage(state, machine, owner, lent, ms);
    member_shares::record(state, job, machine, ms);
    let usage = usage::of_model(state, (job, machine), ms);
    work::record(state, usage);
}

/// Adds a range of chunks to the job's pending ranges, merging it with its neighbours. Does nothing
/// if the job is closed.
pub(super) fn add_pending(state: &mut State, job: JobId, mut first: u32, mut count: u32) {
    let Some(row) = state.arrays.rows.get_mut(&job).filter(|row| !row.state.closed()) else {
        return;
    };
    row.waiting = row.waiting.saturating_add(count);
    run_queue::reindex(state, job);
    let next = (job, first.saturating_add(count));
    if let Some(more) = state.arrays.waiting.remove(&next) {
        count = count.saturating_add(more);
    }
    let before =
        state.arrays.waiting.at_or_before(&(job, first)).map(|((of, at), run)| (*of, *at, *run));
    if let Some((_, at, run)) =
        before.filter(|(of, at, run)| *of == job && at.saturating_add(*run) == first)
    {
        (first, count) = (at, count.saturating_add(run));
    }
    state.arrays.waiting.insert((job, first), count);
}

/// Removes a machine's speed from the job's total, because the machine no longer takes part in the
/// job.
pub(super) fn leave(state: &mut State, job: JobId, machine: MachineId) {
    let Some(member) =
        state.arrays.members.get_mut(&(job, machine)).filter(|member| member.counted)
    else {
        return;
    };
    member.counted = false;
    let speed = member.speed;
    if let Some(row) = state.arrays.rows.get_mut(&job) {
        row.speed = row.speed.saturating_sub(speed);
    }
}

/// Returns whether a machine has done a task of this job, or finished any lease after the ledger time `since_ms`.
pub(super) fn has_served(state: &State, job: JobId, machine: MachineId, since_ms: u64) -> bool {
    state.arrays.capacities.get(&machine).is_some_and(|row| row.finished_ms > since_ms)
        || state.arrays.members.get(&(job, machine)).is_some_and(|member| member.tasks > 0)
}

/// Leases a range of chunks to a machine, and returns the lease's fencing token.
pub(super) fn grant(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    machine: MachineId,
    blocks: Range<u32>,
    copy_of: Option<u32>,
    start: LeaseStart,
) -> Option<u32> {
    let owner = state.arrays.rows.get(&job)?.owner;
    let mut existing = state.arrays.members.get(&(job, machine)).copied();
    // The machine already had leases of this job before it was shared with other accounts.
    if existing.is_some_and(|member| member.leases > 0 && member.lent == 0)
        && lending::is_counted(state, machine, owner)
    {
        measure(state, ctx.now_ms, job, machine, 0);
        existing = state.arrays.members.get(&(job, machine)).copied();
    }
    let mut member = existing.unwrap_or_default();
    if member.lent == 0 {
        member.lent = lending::acquire_cores(state, machine, owner);
    }
    if member.leases == 0 {
        member_shares::acquire(state, job);
        member_limits::set_active(state, job, true);
    }
    // A queued lease's time starts at the latest deadline of the leases before it.
    let others = parallel_leases::leases_of(state, machine)
        .filter_map(|lease| state.arrays.leases.get(&lease));
    let start_ms = others.filter(|_| start.queued).try_fold(ctx.now_ms, |last_ms, other| {
        (other.deadline_ms > 0).then(|| last_ms.max(other.deadline_ms))
    });
    let allowance_ms = allowance_ms(state, job, machine);
    let row = state.arrays.rows.get_mut(&job)?;
    row.members = row.members.saturating_add(u32::from(existing.is_none()));
    row.attempts = row.attempts.saturating_add(1);
    if row.state == ArrayState::Waiting {
        (row.state, row.started_ms) = (ArrayState::Running, ctx.now_ms);
        ctx.event(
            "job.running",
            job,
            format!("Machine {machine} started the first tasks of array job {job}."),
        );
    }
    if !member.counted {
        row.speed = row.speed.saturating_add(member.speed);
    }
    if member.leases == 0 {
        member.counted_ms = ctx.now_ms;
    }
    (member.counted, member.leases) = (true, member.leases.saturating_add(1));
    let Range { start: first, end } = blocks;
    let tasks = row.spec.chunks().tasks_of(first, end.saturating_sub(first));
    let deadline_ms = start_ms.map_or(0, |start_ms| {
        deadline_ms(row, tasks, start.concurrency, start_ms.saturating_add(allowance_ms))
    });
    let attempt = row.attempts;
    if deadline_ms > 0 {
        state.timers.set(deadline_ms, Timer::Lease { job, attempt });
    }
    state.arrays.members.insert((job, machine), member);
    // The machine's other leases run first.
    let slot = state
        .machines
        .get(&machine)
        .and_then(|row| row.slot)
        .and_then(|slot| parallel_leases::as_array(slot.lease));
    let last = state.arrays.capacities.get(&machine).and_then(|row| row.additional.last().copied());
    let other = last
        .or(slot)
        .and_then(|slot| state.arrays.leases.get(&slot))
        .map_or(0, |lease| lease.expected_ms);
    let expected_ms = other.max(ctx.now_ms).saturating_add(expected_ms(tasks, member.speed));
    let lease = ArrayLease {
        machine,
        first,
        end,
        deadline_ms,
        since_ms: ctx.now_ms,
        expected_ms,
        state: LeaseState::Running,
        twin: copy_of.map(SpeculativeTwin::Original),
    };
    state.arrays.leases.insert((job, attempt), lease);
    if let Some(original) = copy_of {
        copies::link(state, (job, original), attempt);
    }
    grace::set_rental_timer(state, job, machine);
    state.arrays.ends.insert((job, expected_ms, attempt), ());
    ctx.notify_machine(machine);
    Some(attempt)
}

/// Returns the time that a lease gets beyond its tasks' time limits, in ms. This covers fetching a
/// container's image and environment, whose size the state does not know, and an outage that keeps
/// the machine from reporting.
pub(super) fn allowance_ms(state: &State, job: JobId, machine: MachineId) -> u64 {
    const HOUR_MS: u64 = 3_600_000;
    let first = state.arrays.members.get(&(job, machine)).is_none_or(|member| member.tasks == 0);
    let fetches = first && state.custodies.get(&job).is_some_and(|custody| custody.container);
    state.away_ms(job).saturating_add(if fetches { HOUR_MS } else { 0 })
}

/// Returns the ledger time, in ms, by which tasks that start at the given time must be done.
/// Returns 0 if they have no time limit.
pub(super) fn deadline_ms(row: &ArrayRow, tasks: u64, at_once: u32, start_ms: u64) -> u64 {
    if row.spec.time_limit_s == 0 {
        return 0;
    }
    // A task that reaches its time limit still gets its grace period.
    let limit_ms =
        u64::from(row.spec.time_limit_s.saturating_add(row.spec.notice_s())).saturating_mul(1_000);
    // A gang-scheduled job is retried as a whole under new leases, so each lease allows only one
    // attempt per task.
    let attempts = if row.spec.gang { 1 } else { u64::from(row.spec.retries).saturating_add(1) };
    let rounds = tasks.div_ceil(at_once.max(1).into()).saturating_mul(attempts);
    start_ms.saturating_add(limit_ms.saturating_mul(rounds)).saturating_add(DEADLINE_MARGIN_MS)
}

/// Updates a machine's measured speed and loan usage with the number of tasks that it has finished
/// since the last update.
pub(super) fn measure(state: &mut State, now_ms: u64, job: JobId, machine: MachineId, tasks: u64) {
    let Some(member) = state.arrays.members.get_mut(&(job, machine)) else { return };
    let (lent, ms) = (member.lent, now_ms.saturating_sub(member.counted_ms));
    member.tasks = member.tasks.saturating_add(tasks);
    member.busy_ms = member.busy_ms.saturating_add(ms);
    member.counted_ms = now_ms;
    let old = if member.counted { member.speed } else { 0 };
    member.speed =
        (member.tasks << SPEED_SHIFT).checked_div(member.busy_ms.max(1)).unwrap_or(0).max(1);
    let new = if member.counted { member.speed } else { 0 };
    if let Some(row) = state.arrays.rows.get_mut(&job) {
        row.speed = row.speed.saturating_sub(old).saturating_add(new);
        let owner = row.owner;
        record_time(state, (job, machine), (owner, lent), ms);
    }
}

/// Records that a queued lease starts, so that its time in the queue does not count as busy time.
pub(super) fn on_started(state: &mut State, job: JobId, machine: MachineId) {
    let now_ms = state.head.now_ms();
    let owner = state.arrays.rows.get(&job).map(|row| row.owner);
    let member = state.arrays.members.get_mut(&(job, machine)).filter(|member| member.leases == 1);
    let Some((owner, member)) = owner.zip(member) else { return };
    let (cores, ms) = (member.lent, now_ms.saturating_sub(member.counted_ms));
    member.counted_ms = member.counted_ms.max(now_ms);
    lending::record_wait(state, machine, owner, cores, ms);
}

/// Returns whether machines are or were rented for an array job.
pub(super) fn has_rented(state: &State, job: JobId) -> bool {
    rentals(state, job).next().is_some()
}

/// Returns whether any of the job's rentals is still active.
pub(super) fn has_active_rental(state: &State, job: JobId) -> bool {
    rentals(state, job)
        .any(|agreement| state.agreements.get(&agreement).is_some_and(|row| row.closed.is_none()))
}

pub(super) fn rentals(state: &State, job: JobId) -> impl Iterator<Item = AgreementId> {
    let range = (job, AgreementId([0; 20]))..=(job, AgreementId([0xff; 20]));
    state.arrays.rentals.range(range).map(|((_, agreement), ())| *agreement)
}
