//! Grace periods. Before a lease is ended, its running tasks receive SIGTERM and get the job's
//! grace period to exit, followed by some time for storing their outputs.
//!
//! The machine is notified immediately. It returns the tasks that it has not started, and the
//! others once they have exited. Tasks that do not exit in time are taken away. If the job is
//! closed, the tasks are reported as usual however they ended, because the owner wants to see them.
//! If the job continues, they run again elsewhere. On a rented machine, tasks are notified before
//! the rental ends, so that the whole procedure falls within the paid time.

use super::parallel_leases;
use crate::{
    context::Context,
    ids::{AccountId, JobId, MachineId},
    rows::{arrays::LeaseState, machines::MachineRow, time::Timer},
    state::State,
};
use matrixai_protocol::array::{ArraySpec, NOTICE_RENTAL_DIVISOR, STORING_S};

/// The time for storing outputs after tasks have exited, in ms.
const STORING_MS: u64 = STORING_S as u64 * MS_PER_S;
const MS_PER_S: u64 = 1_000;

/// Starts a lease's grace period, and returns whether its machine was notified. If not, the caller
/// must end the lease immediately: it has not started, it is a speculative copy, its machine is
/// unreachable and has no final save to make, or the job has no grace period.
pub(super) fn end(state: &mut State, ctx: &mut Context, job: JobId, attempt: u32) -> bool {
    let (Some(row), Some(lease)) =
        (state.arrays.rows.get(&job), state.arrays.leases.get(&(job, attempt)))
    else {
        return false;
    };
    let waits = parallel_leases::is_queued(state, lease.machine, (job, attempt));
    let over = matches!(lease.state, LeaseState::Ended { .. }) && row.state.closed();
    let unreachable =
        state.arrays.suspended.contains(&(job, attempt)) && !state.has_final_save(job);
    if row.spec.notice_s() == 0 || waits || over || unreachable || lease.original().is_some() {
        return false;
    }
    let at_ms = ctx.now_ms.saturating_add(lead_time_ms(row.spec.notice_s()));
    notify(state, ctx, job, attempt, at_ms);
    true
}

/// Tells a lease's machine to end the lease within `grace_s` seconds, because an urgent job needs
/// the machine.
pub(super) fn preempt(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    attempt: u32,
    grace_s: u32,
) {
    notify(state, ctx, job, attempt, ctx.now_ms.saturating_add(lead_time_ms(grace_s)));
}

/// Notifies a lease's machine that the lease ends at `at_ms`. For a gang, this notifies all of its
/// machines, because the rest is useless without this lease.
fn notify(state: &mut State, ctx: &mut Context, job: JobId, attempt: u32, at_ms: u64) {
    if state.arrays.rows.get(&job).is_some_and(|row| row.spec.gang && row.state.is_live()) {
        let all: Vec<u32> = state.array_leases(job).map(|(attempt, _)| attempt).collect();
        all.into_iter().for_each(|attempt| notify_one(state, ctx, job, attempt, at_ms));
    } else {
        notify_one(state, ctx, job, attempt, at_ms);
    }
}

fn notify_one(state: &mut State, ctx: &mut Context, job: JobId, attempt: u32, at_ms: u64) {
    let closed = state.arrays.rows.get(&job).is_none_or(|row| row.state.closed());
    let Some(lease) = state.arrays.leases.get_mut(&(job, attempt)) else { return };
    if matches!(lease.state, LeaseState::Ended { .. }) {
        return;
    }
    let notified_ms = lease.ends_ms();
    // If the job has closed, notify the machine again, because it must now save the outputs of the
    // running tasks.
    if notified_ms.is_some_and(|notified_ms| notified_ms <= at_ms) && !closed {
        return;
    }
    let at_ms = notified_ms.map_or(at_ms, |notified_ms| notified_ms.min(at_ms));
    lease.state = LeaseState::Ending { from: lease.first, at_ms };
    ctx.notify_machine(lease.machine);
    if let Some(notified_ms) = notified_ms {
        state.timers.cancel(notified_ms, Timer::Lease { job, attempt });
    }
    state.timers.set(at_ms, Timer::Lease { job, attempt });
    if !closed && state.arrays.interactive.contains(&job) {
        // The job's timer closes it (`interactive.rs`).
        state.timers.set(ctx.now_ms, Timer::Job(job));
    }
}

/// Returns how long before a lease's end its tasks are notified, in ms, given their grace period.
const fn lead_time_ms(grace_s: u32) -> u64 {
    if grace_s == 0 {
        0
    } else {
        (grace_s as u64).saturating_mul(MS_PER_S).saturating_add(STORING_MS)
    }
}

/// Returns the remaining grace period, in seconds, of the tasks of a lease that ends at `at_ms`.
pub(super) fn grace_s(now_ms: u64, at_ms: u64) -> u32 {
    let grace_ms = at_ms.saturating_sub(STORING_MS).saturating_sub(now_ms);
    u32::try_from(grace_ms / MS_PER_S).unwrap_or(u32::MAX)
}

/// Returns the ledger times, in ms, at which a job's tasks on a machine are notified of the
/// rental's end and at which the rental ends. Returns `None` if the machine is not rented.
fn rental_times_ms(state: &State, machine: &MachineRow, spec: &ArraySpec) -> Option<(u64, u64)> {
    let row = state.agreements.get(&machine.agreement?)?;
    let whole_ms = row.end_ms.saturating_sub(row.started_ms?);
    let lead_time_ms = lead_time_ms(spec.notice_s()).min(whole_ms / NOTICE_RENTAL_DIVISOR);
    Some((row.end_ms.saturating_sub(lead_time_ms), row.end_ms))
}

/// Returns whether a machine's rental, if any, leaves enough time to start tasks of a job.
pub(super) fn has_time(state: &State, machine: &MachineRow, spec: &ArraySpec) -> bool {
    machine.agreement.is_none()
        || rental_times_ms(state, machine, spec)
            .is_none_or(|(notified_ms, _)| state.head.now_ms() < notified_ms)
}

/// Sets a timer for the time at which a job's tasks on a rented machine must be notified of the
/// rental's end.
pub(super) fn set_rental_timer(state: &mut State, job: JobId, machine: MachineId) {
    let Some(row) = state.machines.get(&machine).filter(|row| row.agreement.is_some()) else {
        return;
    };
    let times =
        state.arrays.rows.get(&job).and_then(|array| rental_times_ms(state, row, &array.spec));
    if let Some((notified_ms, _)) = times {
        state.timers.set(notified_ms, Timer::Machine(machine));
    }
}

/// Notifies the tasks on a rented machine whose grace period has begun, and sets timers for the
/// others.
pub(crate) fn check_rental_end(state: &mut State, ctx: &mut Context, machine: MachineId) {
    if state.machines.get(&machine).is_none_or(|row| row.agreement.is_none()) {
        return;
    }
    let leases: Vec<(JobId, u32)> = parallel_leases::leases_of(state, machine).collect();
    for (job, attempt) in leases {
        let rows = state.machines.get(&machine).zip(state.arrays.rows.get(&job));
        match rows.and_then(|(row, array)| rental_times_ms(state, row, &array.spec)) {
            Some((notified_ms, end_ms)) if notified_ms <= ctx.now_ms => {
                notify(state, ctx, job, attempt, end_ms)
            }
            Some(_) | None => set_rental_timer(state, job, machine),
        }
    }
}

/// Returns whether tasks of other accounts are still running on a machine. The next rental starts
/// only when they have ended.
pub(crate) fn runs_other_accounts_tasks(
    state: &State,
    machine: MachineId,
    account: AccountId,
) -> bool {
    let owner = |(job, _): (JobId, u32)| state.arrays.rows.get(&job).map(|row| row.owner);
    parallel_leases::leases_of(state, machine).any(|lease| owner(lease) != Some(account))
}
