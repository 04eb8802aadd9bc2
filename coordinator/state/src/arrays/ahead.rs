//! Leases that a machine gets beside or behind the one in its slot, so that none of its cores waits.

use super::{
    choice::{self, Choice},
    lease::{self, Start},
    leasing::take,
    outages,
    parallel_leases::{self, SHORT_MS},
    preemption::SOON_MS,
    seeking::at_once,
    stealing,
};
use crate::{
    context::Context,
    ids::{JobId, MachineId},
    rows::{arrays::Spare, machines::Lease, time::Timer},
    state::State,
};

/// Gives a machine that works for an array more: as much as it has room for beside its tasks, and a lease that waits, so that no core does.
/// One that is quickly done with small arrays has several of those. `nothing_else`: no drill and no training waits for the slot.
pub(crate) fn put_ahead(state: &mut State, ctx: &mut Context, machine: MachineId, nothing_else: bool) {
    let slot = state.machines.get(&machine).and_then(|row| row.slot);
    let Some((slot, present)) = slot.and_then(|slot| Some((slot, parallel_leases::as_array(slot.lease)?))) else {
        return;
    };
    if state.arrays.rows.get(&present.0).is_some_and(|row| row.spec.gang) {
        return;
    }
    loop {
        let Some(row) = state.arrays.capacities.get(&machine) else { return };
        let waits = row.ahead.len().saturating_sub(row.beside.into());
        let may_begin = waits == 0 && row.spare.is_some();
        if waits >= usize::from(row.ahead_max.max(1)) || !nothing_else && !may_begin {
            return;
        }
        let job = match choice::choose(state, machine) {
            Some(Choice::Take(job)) => job,
            None if may_begin && copy_beside(state, ctx, machine).is_some() => continue,
            Some(Choice::Between(_) | Choice::Begin(_) | Choice::Wait) | None => return,
        };
        let room = if may_begin { parallel_leases::room_for(state, job, machine) } else { 0 };
        if !nothing_else {
            // What waits for the slot waits for all that runs: not for more, unless nobody knows when that ends.
            let ends_ms = state.arrays.leases.get(&present).map_or(0, |lease| lease.expected_ms);
            let long_ms = ends_ms.max(slot.granted_ms.saturating_add(SHORT_MS));
            if room == 0 || ctx.now_ms < long_ms {
                if room > 0 {
                    state.timers.set(long_ms, Timer::Job(job));
                }
                return;
            }
        }
        // Of one array it has no more that wait: the others' machines would miss them at its end.
        if waits > 0 && row.ahead.iter().chain([&present]).any(|(of, _)| *of == job) {
            return;
        }
        let start = match room {
            0 => Start { at_once: at_once(state, job, machine), waits: true },
            room => Start::now(room),
        };
        let Some(attempt) = take(state, ctx, job, machine, start, u32::MAX) else { return };
        if let Some(row) = state.arrays.capacities.get_mut(&machine) {
            row.ahead.push((job, attempt));
        }
        if room > 0 {
            begun(state, machine, job, attempt);
        } else {
            // It begins as soon as there is room for it, which nobody but the machine knows.
            parallel_leases::set(state, machine, None);
            if state.arrays.rows.get(&job).is_some_and(|row| row.urgent) {
                // If that is not soon, others are stopped for it.
                state.timers.set(ctx.now_ms.saturating_add(SOON_MS), Timer::Job(job));
            }
        }
    }
}

/// Uses a machine's free cores for a copy of tasks whose own machine is unreachable; `None` if there are no such tasks.
fn copy_beside(state: &mut State, ctx: &mut Context, machine: MachineId) -> Option<()> {
    if state.arrays.suspended.is_empty() {
        return None;
    }
    let (job, attempt) = stealing::tails(state, machine).into_iter().find_map(|job| {
        let room = Some(parallel_leases::room_for(state, job, machine)).filter(|room| *room > 0)?;
        Some((job, outages::copy(state, ctx, job, machine, room)?))
    })?;
    state.arrays.capacities.get_mut(&machine)?.ahead.push((job, attempt));
    begun(state, machine, job, attempt);
    Some(())
}

/// The lease ahead takes the slot that has become free.
pub(crate) fn take_ahead(state: &mut State, machine: MachineId) -> Option<Lease> {
    if state.arrays.capacities.get(&machine)?.ahead.is_empty() {
        return None;
    }
    let row = state.arrays.capacities.get_mut(&machine)?;
    let (job, attempt) = row.ahead.remove(0);
    let waited = row.beside == 0;
    row.beside = row.beside.saturating_sub(1);
    if waited {
        lease::begins(state, job, machine);
    }
    Some(Lease::Array { job, attempt })
}

/// A machine begins its last lease, this one, beside the others.
fn begun(state: &mut State, machine: MachineId, job: JobId, attempt: u32) {
    let (Some(row), Some(lease)) = (state.arrays.rows.get(&job), state.arrays.leases.get(&(job, attempt))) else {
        return;
    };
    let tasks = row.spec.chunks().tasks_of(lease.first, lease.end.saturating_sub(lease.first));
    let spare = state.arrays.capacities.get(&machine).and_then(|row| row.spare.as_ref());
    let left = spare.map(|spare| row.spec.remaining_capacity(&spare.room, spare.memory_bytes, tasks));
    let left = left.map(|(room, memory_bytes)| Spare { room, memory_bytes });
    parallel_leases::set(state, machine, left);
    if let Some(row) = state.arrays.capacities.get_mut(&machine) {
        row.beside = row.beside.saturating_add(1);
    }
}
