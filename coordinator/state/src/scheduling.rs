//! The scheduler, which is the only place that assigns work to machines.
//!
//! A handler that frees a machine or creates work only records a request in the [`Context`], so
//! nothing is assigned in the middle of a handler. The requests are handled in order after each
//! command and after the timers. Each log entry handles a bounded number of them and defers the
//! rest to the next entry.

use crate::{
    arrays,
    context::{Context, SchedulingRequest},
    drilling,
    ids::{JobId, MachineId},
    jobs, machines,
    rows::{
        machines::{DRILLS_IN_A_ROW_MAX, Lease, QueueRow, Slot},
        time::Timer,
    },
    state::State,
    steps, verdicts,
};

/// The scheduling steps guaranteed to each command: enough for the reporting machine, an array job
/// and its dependents.
const STEPS_PER_COMMAND_MIN: u32 = 4;

/// Handles the pending scheduling requests, including any further requests that handling them
/// creates.
pub(crate) fn run(state: &mut State, ctx: &mut Context) {
    let mut guaranteed = STEPS_PER_COMMAND_MIN;
    while let Some(request) = ctx.to_schedule.pop_front() {
        let left = if guaranteed > 0 { &mut guaranteed } else { &mut ctx.scheduling_budget };
        match (left.checked_sub(1), request) {
            (None, SchedulingRequest::Machine(machine)) => {
                state.timers.set(ctx.now_ms, Timer::Machine(machine));
            }
            (None, SchedulingRequest::Array(job)) => {
                state.timers.set(ctx.now_ms, Timer::Job(job));
            }
            (Some(rest), SchedulingRequest::Machine(machine)) => {
                *left = rest;
                assign(state, ctx, machine);
            }
            (Some(rest), SchedulingRequest::Array(job)) => {
                *left = rest;
                offer(state, ctx, job);
            }
        }
    }
}

/// Offers an array job to idle machines, in the job's order of preference.
fn offer(state: &mut State, ctx: &mut Context, job: JobId) {
    let Some(candidates) = arrays::offering::candidates(state, job) else { return };
    let mut offered = 0_u32;
    for machine in &candidates.machines {
        assign(state, ctx, *machine);
        offered = offered.saturating_add(1);
        let is_leased = || !arrays::offering::has_pending(state, job);
        if candidates.until_leased && is_leased() {
            return;
        }
        // A machine that stays idle has examined the new lease, and has set the timer at which all idle
        // machines reconsider it. Without this shortcut, each small job would cost a scan for each of them.
        if candidates.is_indivisible && is_leased() && is_free(state, *machine) {
            break;
        }
    }
    ctx.scheduling_budget = ctx.scheduling_budget.saturating_sub(offered);
    arrays::offering::after_offer(state, ctx, job, &candidates);
}

/// Fills a machine's free slot with the next lease that is still valid, and gives a machine that
/// runs array jobs as many additional leases as fit.
fn assign(state: &mut State, ctx: &mut Context, machine: MachineId) {
    while is_free(state, machine) {
        let Some(lease) = next_lease(state, ctx, machine) else {
            machines::presence::on_idle(state, ctx.now_ms, machine);
            drilling::solo::on_slot_changed(state, ctx, machine);
            return arrays::pools::mark_idle(state, machine);
        };
        let deadline_ms = match lease {
            Lease::Drill { unit, attempt } => {
                drilling::unit_leases::start_lease(state, ctx, unit, machine, attempt)
            }
            Lease::Train { job, attempt } if state.steps.contains(&job) => {
                steps::members::on_slot_assigned(state, ctx, job, machine, attempt)
            }
            Lease::Train { job, attempt } => {
                jobs::rounds::on_slot_assigned(state, ctx, job, machine, attempt)
            }
            Lease::Replay { job, segment, attempt } => {
                verdicts::replay_leases::on_slot_assigned(state, ctx, job, segment, attempt)
            }
            Lease::Array { job, attempt } => {
                arrays::leasing::on_slot_assigned(state, ctx, job, attempt)
            }
        };
        let slot =
            deadline_ms.map(|deadline_ms| Slot { lease, granted_ms: ctx.now_ms, deadline_ms });
        if slot.is_some() && state.machines.set_slot(&machine, slot) {
            ctx.notify_machine(machine);
            arrays::pools::mark_busy(state, machine);
            if let Lease::Drill { unit, .. } = lease {
                drilling::batches::form_batch(state, ctx, machine, unit);
            } else if let Some(queue) = state.queues.get_mut(&machine) {
                queue.run = None;
            }
        }
    }
    drilling::solo::on_slot_changed(state, ctx, machine);
    let slot_uncontended = state
        .queues
        .get(&machine)
        .is_none_or(|queue| queue.drills.is_empty() && queue.leases.is_empty());
    arrays::prefetch::assign_additional(state, ctx, machine, slot_uncontended);
}

/// Chooses the next lease for a machine's slot: first its additional array leases, then its queue,
/// then a new array lease. A new array lease also precedes a third consecutive drilling work unit,
/// and on a rented machine any drilling.
fn next_lease(state: &mut State, ctx: &mut Context, machine: MachineId) -> Option<Lease> {
    if let Some(lease) = arrays::prefetch::promote_next(state, machine) {
        return Some(lease);
    }
    let drilled =
        |queue: &QueueRow| queue.drills_in_a_row >= DRILLS_IN_A_ROW_MAX && queue.leases.is_empty();
    // A buyer pays for a machine's time, so a rented machine drills only while the buyer has no
    // work for it.
    let rented = state.machines.get(&machine).is_some_and(|row| row.agreement.is_some());
    let arrays_first = rented || state.queues.get(&machine).is_some_and(drilled);
    let array =
        if arrays_first { arrays::leasing::create_lease(state, ctx, machine) } else { None };
    let lease = array.or_else(|| state.queues.get_mut(&machine).and_then(QueueRow::next));
    let lease = lease.or_else(|| {
        if arrays_first { None } else { arrays::leasing::create_lease(state, ctx, machine) }
    });
    if let (Some(Lease::Array { .. }), Some(queue)) = (lease, state.queues.get_mut(&machine)) {
        queue.drills_in_a_row = 0;
    }
    lease
}

fn is_free(state: &State, machine: MachineId) -> bool {
    state.machines.get(&machine).is_some_and(|row| {
        row.available() && row.slot.is_none() && !jobs::reduce::owes_reduction(state, row)
    })
}
