//! A lease of an array: blocks that one machine is to run, and how far it is with them.

pub(super) use crate::rows::arrays::{ArrayLease, LeaseState, Twin};

use super::{lending, notice, parallel_leases, remaining, turns};
use crate::{
    context::Context,
    ids::{AgreementId, JobId, MachineId},
    rows::{
        arrays::{ArrayRow, ArrayState, SPEED_SHIFT, expected_ms},
        time::Timer,
    },
    state::State,
};
use std::ops::Range;

/// What a deadline adds to the longest time that the tasks may take, ms: fetching inputs, storing records.
const LEASE_ADDED_MS: u64 = 120_000;
/// A machine that finishes leases more often than this, ms, would wait for each new one longer than it takes: it has more of them ahead,
/// up to so many.
const QUICK_MS: u64 = 100;
const AHEAD_MAX: u8 = 250;

/// Whether and where a lease begins on its machine.
#[derive(Debug, Clone, Copy)]
pub(super) struct Start {
    /// Tasks that run at once.
    pub(super) at_once: u32,
    /// Whether the machine's other leases go first.
    pub(super) waits: bool,
}

impl Start {
    /// At once, or as soon as its machine has drilled.
    pub(super) const fn now(at_once: u32) -> Self {
        Self { at_once, waits: false }
    }
}

/// A machine has finished a lease, which says how many it should have ahead.
pub(super) fn finished(state: &mut State, now_ms: u64, machine: MachineId) {
    let Some(row) = state.arrays.capacities.get_mut(&machine) else { return };
    let quick = now_ms.saturating_sub(row.finished_ms) < QUICK_MS;
    row.ahead_max = if quick { row.ahead_max.max(1).saturating_mul(2).min(AHEAD_MAX) } else { 1 };
    row.finished_ms = now_ms;
}

/// Takes a lease away and returns what of it was not reported.
pub(super) fn forget(state: &mut State, job: JobId, attempt: u32) -> Option<ArrayLease> {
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
    if let Some(twin) = lease.copy().or(lease.original()).and_then(|twin| state.arrays.leases.get_mut(&(job, twin))) {
        twin.twin = None;
    }
    remaining::forget_gaps(state, job, attempt);
    parallel_leases::drop_ahead(state, lease.machine, job, attempt);
    let row = state.arrays.rows.get(&job);
    let (owner, closed) = (row.map(|row| row.owner), row.is_some_and(|row| row.state.closed()));
    if closed && has_rented(state, job) {
        // With the last one what was rented for it goes.
        state.timers.set(state.head.now_ms(), Timer::Job(job));
    }
    if let (Some(owner), Some(member)) = (owner, state.arrays.members.get_mut(&(job, lease.machine))) {
        member.leases = member.leases.saturating_sub(1);
        if member.leases == 0 {
            let (cores, ms) = (std::mem::take(&mut member.lent), state.head.now_ms().saturating_sub(member.counted_ms));
            lending::used(state, lease.machine, owner, cores, ms);
            lending::returned(state, lease.machine, owner, cores);
        }
    }
    Some(lease)
}

/// Puts a run of blocks among those that wait, as one with those beside it. Nothing waits of an array that is closed.
pub(super) fn put_waiting(state: &mut State, job: JobId, mut first: u32, mut count: u32) {
    let Some(row) = state.arrays.rows.get_mut(&job).filter(|row| !row.state.closed()) else { return };
    row.waiting = row.waiting.saturating_add(count);
    turns::list(state, job);
    let next = (job, first.saturating_add(count));
    if let Some(more) = state.arrays.waiting.remove(&next) {
        count = count.saturating_add(more);
    }
    let before = state.arrays.waiting.at_or_before(&(job, first)).map(|((of, at), run)| (*of, *at, *run));
    if let Some((_, at, run)) = before.filter(|(of, at, run)| *of == job && at.saturating_add(*run) == first) {
        (first, count) = (at, count.saturating_add(run));
    }
    state.arrays.waiting.insert((job, first), count);
}

/// A machine takes no part in an array any more: its speed is not in the sum.
pub(super) fn leave(state: &mut State, job: JobId, machine: MachineId) {
    let Some(member) = state.arrays.members.get_mut(&(job, machine)).filter(|member| member.counted) else { return };
    member.counted = false;
    let speed = member.speed;
    if let Some(row) = state.arrays.rows.get_mut(&job) {
        row.speed = row.speed.saturating_sub(speed);
    }
}

/// Gives a machine a lease of these blocks; answers the fencing number.
pub(super) fn grant(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    machine: MachineId,
    blocks: Range<u32>,
    copy_of: Option<u32>,
    start: Start,
) -> Option<u32> {
    let owner = state.arrays.rows.get(&job)?.owner;
    let mut known = state.arrays.members.get(&(job, machine)).copied();
    // It had some when the machine was not shared yet.
    if known.is_some_and(|member| member.leases > 0 && member.lent == 0) && lending::counts(state, machine, owner) {
        measure(state, ctx.now_ms, job, machine, 0);
        known = state.arrays.members.get(&(job, machine)).copied();
    }
    let mut member = known.unwrap_or_default();
    if member.lent == 0 {
        member.lent = lending::taken(state, machine, owner);
    }
    // Where others go first, its time begins with the end of theirs.
    let others = parallel_leases::leases_of(state, machine).filter_map(|lease| state.arrays.leases.get(&lease));
    let begins_ms = others
        .filter(|_| start.waits)
        .try_fold(ctx.now_ms, |last_ms, other| (other.deadline_ms > 0).then(|| last_ms.max(other.deadline_ms)));
    let delays_ms = delays_ms(state, job, machine);
    let row = state.arrays.rows.get_mut(&job)?;
    row.members = row.members.saturating_add(u32::from(known.is_none()));
    row.attempts = row.attempts.saturating_add(1);
    if row.state == ArrayState::Waiting {
        (row.state, row.started_ms) = (ArrayState::Running, ctx.now_ms);
        ctx.event("job.running", job, format!("Machine {machine} took the first tasks of array {job}."));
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
    let deadline_ms =
        begins_ms.map_or(0, |begins_ms| deadline_ms(row, tasks, start.at_once, begins_ms.saturating_add(delays_ms)));
    let attempt = row.attempts;
    if deadline_ms > 0 {
        state.timers.set(deadline_ms, Timer::Lease { job, attempt });
    }
    state.arrays.members.insert((job, machine), member);
    // Its other leases go first.
    let slot =
        state.machines.get(&machine).and_then(|row| row.slot).and_then(|slot| parallel_leases::as_array(slot.lease));
    let last = state.arrays.capacities.get(&machine).and_then(|row| row.ahead.last().copied());
    let other = last.or(slot).and_then(|slot| state.arrays.leases.get(&slot)).map_or(0, |lease| lease.expected_ms);
    let expected_ms = other.max(ctx.now_ms).saturating_add(expected_ms(tasks, member.speed));
    let lease = ArrayLease {
        machine,
        first,
        end,
        deadline_ms,
        since_ms: ctx.now_ms,
        expected_ms,
        state: LeaseState::Running,
        twin: copy_of.map(Twin::Original),
    };
    state.arrays.leases.insert((job, attempt), lease);
    notice::remember_rent(state, job, machine);
    state.arrays.ends.insert((job, expected_ms, attempt), ());
    ctx.owed(machine);
    Some(attempt)
}

/// The time that a lease has beyond its tasks' time limits, ms: for a container's image and environment, whose size the ledger does not know, and
/// for an outage that keeps the machine from reporting.
pub(super) fn delays_ms(state: &State, job: JobId, machine: MachineId) -> u64 {
    const HOUR_MS: u64 = 3_600_000;
    let first = state.arrays.members.get(&(job, machine)).is_none_or(|member| member.tasks == 0);
    let fetches = first && state.custodies.get(&job).is_some_and(|custody| custody.container);
    state.away_ms(job).saturating_add(if fetches { HOUR_MS } else { 0 })
}

/// Ledger time by which tasks with a time limit are done that begin at this one, ms; 0 for tasks without.
pub(super) fn deadline_ms(row: &ArrayRow, tasks: u64, at_once: u32, begins_ms: u64) -> u64 {
    if row.spec.time_limit_s == 0 {
        return 0;
    }
    // Whoever runs into its limit is told so, and has its grace.
    let limit_ms = u64::from(row.spec.time_limit_s.saturating_add(row.spec.notice_s())).saturating_mul(1_000);
    // A gang is tried again as a whole.
    let attempts = if row.spec.gang { 1 } else { u64::from(row.spec.retries).saturating_add(1) };
    let rounds = tasks.div_ceil(at_once.max(1).into()).saturating_mul(attempts);
    begins_ms.saturating_add(limit_ms.saturating_mul(rounds)).saturating_add(LEASE_ADDED_MS)
}

/// A member has done so many tasks since it was last counted.
pub(super) fn measure(state: &mut State, now_ms: u64, job: JobId, machine: MachineId, tasks: u64) {
    let Some(member) = state.arrays.members.get_mut(&(job, machine)) else { return };
    let (lent, ms) = (member.lent, now_ms.saturating_sub(member.counted_ms));
    member.tasks = member.tasks.saturating_add(tasks);
    member.busy_ms = member.busy_ms.saturating_add(ms);
    member.counted_ms = now_ms;
    let old = if member.counted { member.speed } else { 0 };
    member.speed = (member.tasks << SPEED_SHIFT).checked_div(member.busy_ms.max(1)).unwrap_or(0).max(1);
    let new = if member.counted { member.speed } else { 0 };
    if let Some(row) = state.arrays.rows.get_mut(&job) {
        row.speed = row.speed.saturating_sub(old).saturating_add(new);
        let owner = row.owner;
        lending::used(state, machine, owner, lent, ms);
    }
}

/// A machine begins with what had to wait for others' tasks: until now it had no time for it.
pub(super) fn begins(state: &mut State, job: JobId, machine: MachineId) {
    let now_ms = state.head.now_ms();
    let owner = state.arrays.rows.get(&job).map(|row| row.owner);
    let member = state.arrays.members.get_mut(&(job, machine)).filter(|member| member.leases == 1);
    let Some((owner, member)) = owner.zip(member) else { return };
    let (cores, ms) = (member.lent, now_ms.saturating_sub(member.counted_ms));
    member.counted_ms = member.counted_ms.max(now_ms);
    lending::waited(state, machine, owner, cores, ms);
}

/// Whether machines are or were rented for an array.
pub(super) fn has_rented(state: &State, job: JobId) -> bool {
    rents(state, job).next().is_some()
}

/// Whether one of those rents is not over.
pub(super) fn still_rents(state: &State, job: JobId) -> bool {
    rents(state, job).any(|agreement| state.agreements.get(&agreement).is_some_and(|row| row.closed.is_none()))
}

pub(super) fn rents(state: &State, job: JobId) -> impl Iterator<Item = AgreementId> {
    let range = (job, AgreementId([0; 20]))..=(job, AgreementId([0xff; 20]));
    state.arrays.rents.range(range).map(|((_, agreement), ())| *agreement)
}
