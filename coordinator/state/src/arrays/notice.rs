//! Notice before every end: what runs of a lease is told to end (SIGTERM), has its array's grace for that, and then some time in which what it
//! wrote is stored.
//!
//! Its machine is owed the word at once. It gives back what it has not begun, and the rest when that has ended; what has not ended in time is taken
//! away. Of an array that is closed everything is reported as usual, however it ended: its owner wants to see it. Of one that goes on it runs again
//! elsewhere. On a rented machine tasks are told before the rent is over, so that all of this lies within the time that is paid for.

use super::{LeaseState, parallel_leases};
use crate::{
    context::Context,
    expiry::Timer,
    ids::{AccountId, JobId, MachineId},
    machines::MachineRow,
    state::State,
};
use matrixai_protocol::array::ArraySpec;

/// Time for storing results once tasks have ended, ms.
const STORING_MS: u64 = 30_000;
/// Notice takes at most this part of a rent.
const RENT_PART: u64 = 4;
const MS_PER_S: u64 = 1_000;

/// Has a lease end. Answers whether its machine was told; otherwise the caller takes it away at once: nothing of it has begun, another machine
/// runs the same, its machine is unreachable, or its array wants no notice.
pub(super) fn end(state: &mut State, ctx: &mut Context, job: JobId, attempt: u32) -> bool {
    let (Some(row), Some(lease)) = (state.arrays.rows.get(&job), state.arrays.leases.get(&(job, attempt))) else {
        return false;
    };
    let waits = parallel_leases::waits(state, lease.machine, (job, attempt));
    let over = matches!(lease.state, LeaseState::Ended { .. }) && row.state.closed();
    let unreachable = state.arrays.suspended.contains(&(job, attempt));
    if row.spec.notice_s() == 0 || waits || over || unreachable || lease.original().is_some() {
        return false;
    }
    let at_ms = ctx.now_ms.saturating_add(notice_ms(row.spec.notice_s()));
    tell(state, ctx, job, attempt, at_ms);
    true
}

/// Tells a lease's machine to end it within so many seconds, since the machine is needed for something urgent.
pub(super) fn give(state: &mut State, ctx: &mut Context, job: JobId, attempt: u32, grace_s: u32) {
    tell(state, ctx, job, attempt, ctx.now_ms.saturating_add(notice_ms(grace_s)));
}

/// Tells a lease's machine that it ends at this time, and those of the rest of its gang, which is of no use without it.
fn tell(state: &mut State, ctx: &mut Context, job: JobId, attempt: u32, at_ms: u64) {
    if state.arrays.rows.get(&job).is_some_and(|row| row.spec.gang && row.state.is_live()) {
        let all: Vec<u32> = state.array_leases(job).map(|(attempt, _)| attempt).collect();
        all.into_iter().for_each(|attempt| tell_one(state, ctx, job, attempt, at_ms));
    } else {
        tell_one(state, ctx, job, attempt, at_ms);
    }
}

fn tell_one(state: &mut State, ctx: &mut Context, job: JobId, attempt: u32, at_ms: u64) {
    let closed = state.arrays.rows.get(&job).is_none_or(|row| row.state.closed());
    let Some(lease) = state.arrays.leases.get_mut(&(job, attempt)) else { return };
    if matches!(lease.state, LeaseState::Ended { .. }) {
        return;
    }
    let told_ms = lease.ends_ms();
    // With the array's end there is something new to say: what runs is kept.
    if told_ms.is_some_and(|told_ms| told_ms <= at_ms) && !closed {
        return;
    }
    let at_ms = told_ms.map_or(at_ms, |told_ms| told_ms.min(at_ms));
    lease.state = LeaseState::Ending { from: lease.first, at_ms };
    ctx.owed(lease.machine);
    if let Some(told_ms) = told_ms {
        state.timers.cancel(told_ms, Timer::Lease { job, attempt });
    }
    state.timers.set(at_ms, Timer::Lease { job, attempt });
}

/// How long before its end tasks with so many seconds of grace are told, ms.
const fn notice_ms(grace_s: u32) -> u64 {
    if grace_s == 0 { 0 } else { (grace_s as u64).saturating_mul(MS_PER_S).saturating_add(STORING_MS) }
}

/// Seconds that tasks of a lease still have which ends at this time.
pub(super) fn grace_s(now_ms: u64, at_ms: u64) -> u32 {
    let grace_ms = at_ms.saturating_sub(STORING_MS).saturating_sub(now_ms);
    u32::try_from(grace_ms / MS_PER_S).unwrap_or(u32::MAX)
}

/// Ledger times at which an array's tasks on a machine are told that its rent ends, and at which it does, ms; none for one that nobody rents.
fn rent_ms(state: &State, machine: &MachineRow, spec: &ArraySpec) -> Option<(u64, u64)> {
    let row = state.agreements.get(&machine.agreement?)?;
    let whole_ms = row.end_ms.saturating_sub(row.started_ms?);
    let notice_ms = notice_ms(spec.notice_s()).min(whole_ms / RENT_PART);
    Some((row.end_ms.saturating_sub(notice_ms), row.end_ms))
}

/// Whether a machine has time to begin tasks of an array.
pub(super) fn has_time(state: &State, machine: &MachineRow, spec: &ArraySpec) -> bool {
    machine.agreement.is_none()
        || rent_ms(state, machine, spec).is_none_or(|(told_ms, _)| state.head.now_ms() < told_ms)
}

/// Has a rented machine looked at when tasks of an array that it has are to be told that the rent ends.
pub(super) fn remember_rent(state: &mut State, job: JobId, machine: MachineId) {
    let Some(row) = state.machines.get(&machine).filter(|row| row.agreement.is_some()) else { return };
    let told = state.arrays.rows.get(&job).and_then(|array| rent_ms(state, row, &array.spec));
    if let Some((told_ms, _)) = told {
        state.timers.set(told_ms, Timer::Machine(machine));
    }
}

/// Tells those tasks on a rented machine whose time has come that the rent ends, and keeps the others' in mind.
pub(crate) fn mind_rent(state: &mut State, ctx: &mut Context, machine: MachineId) {
    if state.machines.get(&machine).is_none_or(|row| row.agreement.is_none()) {
        return;
    }
    let leases: Vec<(JobId, u32)> = parallel_leases::leases_of(state, machine).collect();
    for (job, attempt) in leases {
        let rows = state.machines.get(&machine).zip(state.arrays.rows.get(&job));
        match rows.and_then(|(row, array)| rent_ms(state, row, &array.spec)) {
            Some((told_ms, end_ms)) if told_ms <= ctx.now_ms => tell(state, ctx, job, attempt, end_ms),
            Some(_) | None => remember_rent(state, job, machine),
        }
    }
}

/// Whether tasks of others than this account still run on a machine: it begins for its next renter when they have ended.
pub(crate) fn others_run(state: &State, machine: MachineId, account: AccountId) -> bool {
    let owner = |(job, _): (JobId, u32)| state.arrays.rows.get(&job).map(|row| row.owner);
    parallel_leases::leases_of(state, machine).any(|lease| owner(lease) != Some(account))
}
