//! Additional leases that run in parallel with the lease in a machine's slot or are queued behind
//! it, so that no core is idle.

use super::{
    choice::{self, Choice},
    lease::{self, LeaseStart},
    leasing::take,
    matching::concurrency,
    outages,
    parallel_leases::{self, SHORT_MS},
    preemption::SOON_MS,
    stealing, throttle,
};
use crate::{
    context::Context,
    ids::{JobId, MachineId},
    rows::{arrays::SpareCapacity, machines::Lease, time::Timer},
    state::State,
};

/// Gives more leases to a machine that is already running an array job: as many as fit beside its
/// running tasks, plus a queued lease so that no core becomes idle. A machine that finishes small
/// jobs quickly gets several queued leases. `slot_uncontended` means that no drilling or training
/// work is waiting for the machine's slot.
pub(crate) fn assign_additional(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    slot_uncontended: bool,
) {
    let slot = state.machines.get(&machine).and_then(|row| row.slot);
    let Some((slot, current)) =
        slot.and_then(|slot| Some((slot, parallel_leases::as_array(slot.lease)?)))
    else {
        return;
    };
    if state.arrays.rows.get(&current.0).is_some_and(|row| row.spec.gang) {
        return;
    }
    loop {
        let Some(row) = state.arrays.capacities.get(&machine) else { return };
        let queued = row.additional.len().saturating_sub(row.started.into());
        let can_start = queued == 0 && row.spare.is_some();
        if queued >= usize::from(row.queued_max.max(1)) || !slot_uncontended && !can_start {
            return;
        }
        let job = match choice::choose(state, machine) {
            Some(Choice::Take(job)) => job,
            None if can_start && copy_in_parallel(state, ctx, machine).is_some() => continue,
            Some(Choice::Backfill(_) | Choice::StartGang(_) | Choice::Wait) | None => return,
        };
        let fitting_tasks =
            if can_start { parallel_leases::spare_concurrency(state, job, machine) } else { 0 };
        if !slot_uncontended {
            // Work that is waiting for the slot must wait for all running leases, so add another
            // only if the current lease is overdue and its end is unknown.
            let ends_ms = state.arrays.leases.get(&current).map_or(0, |lease| lease.expected_ms);
            let overdue_ms = ends_ms.max(slot.granted_ms.saturating_add(SHORT_MS));
            if fitting_tasks == 0 || ctx.now_ms < overdue_ms {
                if fitting_tasks > 0 {
                    state.timers.set(overdue_ms, Timer::Job(job));
                }
                return;
            }
        }
        // Do not queue a second lease of the same job, because other machines would lack those
        // tasks near the end of the job.
        if queued > 0 && row.additional.iter().chain([&current]).any(|(of, _)| *of == job) {
            return;
        }
        // Tasks that wait behind another job would use up a limit without running.
        if fitting_tasks == 0 && current.0 != job && throttle::limit(state, job).is_some() {
            return;
        }
        let start = match fitting_tasks {
            0 => LeaseStart { concurrency: concurrency(state, job, machine), queued: true },
            fitting_tasks => LeaseStart::now(fitting_tasks),
        };
        let Some(attempt) = take(state, ctx, job, machine, start, u32::MAX) else { return };
        if let Some(row) = state.arrays.capacities.get_mut(&machine) {
            row.additional.push((job, attempt));
        }
        if fitting_tasks > 0 {
            mark_started(state, machine, job, attempt);
        } else {
            // The queued lease starts as soon as capacity is free, and only the machine knows when
            // that is.
            parallel_leases::set_spare(state, machine, None);
            if state.arrays.rows.get(&job).is_some_and(|row| row.urgent) {
                // If the urgent lease does not start soon, other leases are preempted for it.
                state.timers.set(ctx.now_ms.saturating_add(SOON_MS), Timer::Job(job));
            }
        }
    }
}

/// Uses a machine's free cores for a speculative copy of tasks whose own machine is unreachable.
/// Returns `None` if there are no such tasks.
fn copy_in_parallel(state: &mut State, ctx: &mut Context, machine: MachineId) -> Option<()> {
    if state.arrays.suspended.is_empty() {
        return None;
    }
    let (job, attempt) = stealing::tails(state, machine).into_iter().find_map(|job| {
        let room = Some(parallel_leases::spare_concurrency(state, job, machine))
            .filter(|room| *room > 0)?;
        Some((job, outages::copy(state, ctx, job, machine, room)?))
    })?;
    state.arrays.capacities.get_mut(&machine)?.additional.push((job, attempt));
    mark_started(state, machine, job, attempt);
    Some(())
}

/// Moves the machine's next additional lease into its slot, which has become free.
pub(crate) fn promote_next(state: &mut State, machine: MachineId) -> Option<Lease> {
    if state.arrays.capacities.get(&machine)?.additional.is_empty() {
        return None;
    }
    let row = state.arrays.capacities.get_mut(&machine)?;
    let (job, attempt) = row.additional.remove(0);
    let waited = row.started == 0;
    row.started = row.started.saturating_sub(1);
    if waited {
        lease::on_started(state, job, machine);
    }
    Some(Lease::Array { job, attempt })
}

/// Records that the machine starts its newest lease in parallel with its other leases, and reduces
/// its spare capacity accordingly.
fn mark_started(state: &mut State, machine: MachineId, job: JobId, attempt: u32) {
    let (Some(row), Some(lease)) =
        (state.arrays.rows.get(&job), state.arrays.leases.get(&(job, attempt)))
    else {
        return;
    };
    let tasks = row.spec.chunks().tasks_of(lease.first, lease.end.saturating_sub(lease.first));
    let spare = state.arrays.capacities.get(&machine).and_then(|row| row.spare.as_ref());
    let left =
        spare.map(|spare| row.spec.remaining_capacity(&spare.room, spare.memory_bytes, tasks));
    let left = left.map(|(room, memory_bytes)| SpareCapacity { room, memory_bytes });
    parallel_leases::set_spare(state, machine, left);
    if let Some(row) = state.arrays.capacities.get_mut(&machine) {
        row.started = row.started.saturating_add(1);
    }
}
