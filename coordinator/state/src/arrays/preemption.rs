//! Preemption for urgent array jobs. If no machine is free for an urgent job, its owner's
//! lower-priority tasks are stopped after a grace period.
//!
//! The machines are notified immediately. They start no more tasks of the preempted leases, signal
//! the running ones, and return them once they have exited. Tasks that are still running when the
//! grace period ends are taken away. Preemption counts as nobody's failure, and all unreported
//! tasks run again later. Borrowers' tasks on the owner's machines are preempted regardless of
//! their priority. Borrowed machines, and the owner's jobs of equal or higher priority, are never
//! preempted.

use super::{grace, lending, matching, parallel_leases, throttle};
use crate::{
    context::Context,
    ids::{JobId, MachineId},
    rows::{
        arrays::{ArrayLease, ArrayRow},
        time::Timer,
    },
    state::State,
};

/// The maximum number of machines that are scanned for tasks to preempt in favour of one urgent
/// job.
const SCANNED_MAX: usize = 1_024;
/// A lease that is expected to end within this time, in ms, is not preempted.
pub(super) const SOON_MS: u64 = 1_000;

/// Preempts leases for the pending tasks of an urgent job, unless enough leases are already ending.
pub(super) fn preempt_for(state: &mut State, ctx: &mut Context, job: JobId) {
    let Some(row) = state.arrays.rows.get(&job).filter(|row| row.urgent && row.may_run()) else {
        return;
    };
    let (owner, blocks) = (row.owner, row.spec.chunks());
    let gang = row.spec.gang;
    // Tasks that are leased but still queued behind other work on their machine count as pending
    // too.
    let queued = state.array_leases(job).filter(|(attempt, lease)| {
        parallel_leases::is_queued(state, lease.machine, (job, *attempt))
    });
    let queued: u64 = queued.map(|(attempt, _)| state.array_remaining_tasks(job, attempt)).sum();
    let pending = u64::from(blocks.block_tasks).saturating_mul(row.waiting.into());
    let mut wanted = pending.saturating_add(queued).min(throttle::headroom(state, job));
    let (mut soon, mut victims) = (false, Vec::new());
    for machine in lending::own_machines(state, owner).take(SCANNED_MAX) {
        if wanted == 0 {
            break;
        }
        let mut leases = parallel_leases::leases_of(state, machine).peekable();
        let idle = leases.peek().is_none();
        let yields = |(of, _): &(JobId, u32)| {
            state.arrays.rows.get(of).is_some_and(|victim| is_preemptible(state, victim, job))
        };
        let victim = leases.find(yields);
        // Idle machines count only for a gang, which waits until its other machines are free as
        // well.
        if victim.is_none() && !(idle && gang)
            || !matching::fits(state, machine, job)
            || !throttle::admits(state, job, machine)
        {
            continue;
        }
        let fitting_tasks =
            if gang { 0 } else { parallel_leases::spare_concurrency(state, job, machine) };
        let at_once = if fitting_tasks > 0 {
            fitting_tasks
        } else {
            matching::concurrency(state, job, machine)
        };
        wanted = wanted.saturating_sub(at_once.into());
        let Some(lease) =
            victim.filter(|_| fitting_tasks == 0).and_then(|key| state.arrays.leases.get(&key))
        else {
            continue;
        };
        // A lease that has just started may leave spare capacity that its machine has not reported
        // yet. That is impossible if the lease has tasks that have not started.
        let all_started = |(of, attempt): (JobId, u32)| {
            state.array_remaining_tasks(of, attempt)
                <= matching::concurrency(state, of, machine).into()
        };
        let just_started =
            ctx.now_ms.saturating_sub(lease.since_ms) < SOON_MS && victim.is_some_and(all_started);
        let ends_soon =
            just_started || (1..=SOON_MS).contains(&lease.expected_ms.saturating_sub(ctx.now_ms));
        soon |= ends_soon;
        if lease.ends_ms().is_none() && !ends_soon {
            victims.push(machine);
        }
    }
    victims.into_iter().for_each(|machine| preempt_leases(state, ctx, machine, job));
    if soon {
        // Check the urgent job again soon, in case the preempted lease does not end as expected.
        state.timers.set(ctx.now_ms.saturating_add(SOON_MS), Timer::Job(job));
    }
}

/// Preempts a machine's leases that must yield to an urgent job.
fn preempt_leases(state: &mut State, ctx: &mut Context, machine: MachineId, urgent: JobId) {
    let leases: Vec<(JobId, u32)> = parallel_leases::leases_of(state, machine).collect();
    for (job, attempt) in leases {
        let row = state.arrays.rows.get(&job).filter(|row| is_preemptible(state, row, urgent));
        let Some(grace_s) = row.map(|row| row.spec.grace_s) else { continue };
        grace::preempt(state, ctx, job, attempt, grace_s);
        let text = format!(
            "Machine {machine} stops its tasks of job {job} within {grace_s} s, because an urgent \
             job preempts them."
        );
        ctx.event("job.interrupted", job, text);
    }
    ctx.notify_machine(machine);
}

/// Returns whether a job must yield to an urgent one. Borrowers' jobs always yield on the owner's machines,
/// and a member's jobs only to one whose submitter manages them. A gang never yields, because it would have to
/// restart completely.
fn is_preemptible(state: &State, row: &ArrayRow, urgent: JobId) -> bool {
    let Some(other) = state.arrays.rows.get(&urgent).filter(|_| !row.spec.gang) else {
        return false;
    };
    row.owner != other.owner
        || row.spec.priority < other.spec.priority
            && state.outranks_or_is(state.submitter(urgent), state.submitter(row.id))
}

/// Explains to users how long an urgent job may still have to wait for preempted tasks to stop.
pub(super) fn describe_wait(state: &State, job: JobId) -> Option<String> {
    let row = state.arrays.rows.get(&job).filter(|row| row.urgent)?;
    let machines = lending::own_machines(state, row.owner).take(SCANNED_MAX);
    let leases = machines.flat_map(|machine| parallel_leases::leases_of(state, machine));
    let latest = leases
        .filter_map(|key| state.arrays.leases.get(&key))
        .filter_map(ArrayLease::ends_ms)
        .max()?;
    let remaining_ms = latest.checked_sub(state.head.now_ms())?;
    Some(format!(
        "Lower-priority tasks are being preempted for it and will stop within {} s.",
        remaining_ms.div_ceil(1_000)
    ))
}
