//! The one place that gives machines something to do.
//!
//! Whatever frees a machine, or has something for one, only notes that in the [`Context`]: no handler grants anything in the middle of
//! what it does. Behind each command, and behind what was due, the notes are served in their order. An entry serves a bounded number of
//! them; the others' turn comes with the next one.

use crate::{
    arrays,
    context::{Context, Unsettled},
    drilling,
    expiry::Timer,
    ids::{JobId, MachineId},
    jobs,
    leases::{DRILLS_IN_A_ROW_MAX, QueueRow},
    machines::{self, Lease, Slot},
    state::State,
    verdicts,
};

/// What each command may have served in any case: the machine that it comes from, an array and who follows that.
const SERVED_PER_COMMAND_MIN: u32 = 4;

/// Serves what was noted, and what that leads to.
pub(crate) fn settle(state: &mut State, ctx: &mut Context) {
    let mut own = SERVED_PER_COMMAND_MIN;
    while let Some(unsettled) = ctx.unsettled.pop_front() {
        let left = if own > 0 { &mut own } else { &mut ctx.served };
        match (left.checked_sub(1), unsettled) {
            (None, Unsettled::Machine(machine)) => {
                state.timers.set(ctx.now_ms, Timer::Machine(machine));
            }
            (None, Unsettled::Array(job)) => {
                state.timers.set(ctx.now_ms, Timer::Job(job));
            }
            (Some(rest), Unsettled::Machine(machine)) => {
                *left = rest;
                grant(state, ctx, machine);
            }
            (Some(rest), Unsettled::Array(job)) => {
                *left = rest;
                offer(state, ctx, job);
            }
        }
    }
}

/// Has machines without work look at an array, those first that it likes best.
fn offer(state: &mut State, ctx: &mut Context, job: JobId) {
    let Some(asked) = arrays::offering::machines_to_ask(state, job) else { return };
    for machine in &asked.machines {
        grant(state, ctx, *machine);
        if asked.until_leased && !arrays::offering::waits(state, job) {
            return;
        }
    }
    ctx.served = ctx.served.saturating_sub(u32::try_from(asked.machines.len()).unwrap_or(u32::MAX));
    arrays::offering::asked(state, ctx, job, &asked);
}

/// Gives a free slot to whatever is next and still holds, and a machine that works for arrays as much more as it has room for.
fn grant(state: &mut State, ctx: &mut Context, machine: MachineId) {
    while is_free(state, machine) {
        let Some(lease) = next(state, ctx, machine) else {
            machines::presence::has_nothing(state, ctx.now_ms, machine);
            drilling::solo::on_slot_changed(state, ctx, machine);
            return arrays::crews::put_idle(state, machine);
        };
        let deadline_ms = match lease {
            Lease::Drill { unit, attempt } => drilling::unit_leases::start_lease(state, ctx, unit, machine, attempt),
            Lease::Train { job, attempt } => jobs::rounds::granted(state, ctx, job, machine, attempt),
            Lease::Replay { job, segment, attempt } => {
                verdicts::replay_leases::granted(state, ctx, job, segment, attempt)
            }
            Lease::Array { job, attempt } => arrays::leasing::granted(state, ctx, job, attempt),
        };
        let slot = deadline_ms.map(|deadline_ms| Slot { lease, granted_ms: ctx.now_ms, deadline_ms });
        if slot.is_some() && state.machines.set_slot(&machine, slot) {
            ctx.owed(machine);
            arrays::crews::put_busy(state, machine);
            if let Lease::Drill { unit, .. } = lease {
                drilling::batches::form_batch(state, ctx, machine, unit);
            } else if let Some(queue) = state.queues.get_mut(&machine) {
                queue.run = None;
            }
        }
    }
    drilling::solo::on_slot_changed(state, ctx, machine);
    let nothing_else =
        state.queues.get(&machine).is_none_or(|queue| queue.drills.is_empty() && queue.leases.is_empty());
    arrays::ahead::put_ahead(state, ctx, machine, nothing_else);
}

/// What the slot does next: what is left of an array's leases, what waits in the queue, or a part of an array, which also goes
/// before a third drill in a row, and on a rented machine before any.
fn next(state: &mut State, ctx: &mut Context, machine: MachineId) -> Option<Lease> {
    if let Some(lease) = arrays::ahead::take_ahead(state, machine) {
        return Some(lease);
    }
    let drilled = |queue: &QueueRow| queue.drills_in_a_row >= DRILLS_IN_A_ROW_MAX && queue.leases.is_empty();
    // Whoever rents a machine pays for its time: it only drills while there is nothing to do for them.
    let rented = state.machines.get(&machine).is_some_and(|row| row.agreement.is_some());
    let arrays_first = rented || state.queues.get(&machine).is_some_and(drilled);
    let array = if arrays_first { arrays::leasing::lease(state, ctx, machine) } else { None };
    let lease = array.or_else(|| state.queues.get_mut(&machine).and_then(QueueRow::next));
    let lease = lease.or_else(|| if arrays_first { None } else { arrays::leasing::lease(state, ctx, machine) });
    if let (Some(Lease::Array { .. }), Some(queue)) = (lease, state.queues.get_mut(&machine)) {
        queue.drills_in_a_row = 0;
    }
    lease
}

fn is_free(state: &State, machine: MachineId) -> bool {
    state
        .machines
        .get(&machine)
        .is_some_and(|row| row.available() && row.slot.is_none() && !jobs::reduce::owes_reduction(state, row))
}
