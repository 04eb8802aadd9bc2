//! Each machine has one compute slot that holds one lease at a time, so that measured and billed
//! time belongs to a single piece of work.
//!
//! A lease waits in the machine's queue until it is assigned the slot (`scheduling.rs`). The slot
//! goes to the oldest waiting drilling lease, or else to the oldest job lease, so drilling that
//! comes due during a training job runs between two of its leases. At most two drilling leases run
//! in a row while a job is waiting, so that a busy campaign cannot starve it. Reveals and trace
//! openings need no slot. Reductions need none either, but the slot stays empty while a reduction
//! is outstanding, because it would otherwise distort the timing of a drilling work unit.

pub(crate) mod tables;

use crate::{
    arrays::parallel_leases,
    context::Context,
    ids::{JobId, MachineId},
    rows::machines::{Lease, QueueRow, Slot},
    state::State,
};

/// The minimum duration of a job's lease, in ms. Even a one-second task may run on a busy machine.
pub(crate) const LEASE_MS_MIN: u64 = 60_000;
/// A longer lease may take its expected duration times this factor, plus the margin below, in ms.
const LEASE_SLACK: u64 = 4;
const LEASE_MARGIN_MS: u64 = 10_000;
/// The maximum duration of a lease, in ms (one day). A machine's measured speed is not reliable
/// beyond that.
pub(crate) const LEASE_MS_MAX: u64 = 86_400_000;

const MS_PER_S: u128 = 1_000;

/// Returns the time, in ms, allowed for a lease of `ops` operations on a machine of this speed.
pub(crate) fn lease_ms(ops: u128, ops_per_s: u64) -> u64 {
    let expected = ops.saturating_mul(MS_PER_S).checked_div(ops_per_s.into()).unwrap_or(0);
    let expected = u64::try_from(expected).unwrap_or(LEASE_MS_MAX);
    expected
        .saturating_mul(LEASE_SLACK)
        .saturating_add(LEASE_MARGIN_MS)
        .clamp(LEASE_MS_MIN, LEASE_MS_MAX)
}

/// Returns a copy of a machine's queue, which is empty if the machine has never had one.
pub(crate) fn queue(state: &State, machine: MachineId) -> QueueRow {
    state.queues.rows.get(&machine).cloned().unwrap_or_default()
}

pub(crate) fn queue_mut(state: &mut State, machine: MachineId) -> &mut QueueRow {
    if !state.queues.rows.contains(&machine) {
        state.queues.rows.insert(machine, QueueRow::default());
    }
    state.queues.rows.get_mut(&machine).expect("the row was inserted if it was missing")
}

/// Adds a lease to a machine's queue. It is assigned after this command if the slot is free and
/// nothing is ahead of it.
pub(crate) fn enqueue(state: &mut State, ctx: &mut Context, machine: MachineId, lease: Lease) {
    let queue = queue_mut(state, machine);
    match lease {
        Lease::Drill { unit, attempt } => queue.drills.push((unit, attempt)),
        Lease::Train { .. } | Lease::Replay { .. } => queue.leases.push(lease),
        // Array jobs wait in their owner's run queue, not in a machine's queue.
        Lease::Array { .. } => {}
    }
    ctx.schedule_machine(machine);
}

/// Ends a running or queued lease that was reported or is no longer valid. The slot is reassigned
/// after this command.
pub(crate) fn end(state: &mut State, ctx: &mut Context, machine: MachineId, lease: Lease) {
    let queue = queue_mut(state, machine);
    match lease {
        Lease::Drill { unit, attempt } => {
            queue.drills.retain(|drill| *drill != (unit, attempt));
            queue.along.retain(|drill| *drill != (unit, attempt));
        }
        Lease::Train { .. } | Lease::Replay { .. } => {
            queue.leases.retain(|waiting| *waiting != lease)
        }
        Lease::Array { job, attempt } => {
            parallel_leases::remove_additional(state, machine, job, attempt);
            ctx.notify_machine(machine);
        }
    }
    let slot = state.machines.get(&machine).and_then(|row| row.slot);
    if let Some(slot) = slot.filter(|slot| slot.lease == lease) {
        // The machine's compute slot stays occupied by the remaining benchmark (drilling) work
        // units that were assigned together with this one.
        let along = state.queues.rows.get_mut(&machine).and_then(|queue| queue.along.pop());
        let next = along.map(|(unit, attempt)| Lease::Drill { unit, attempt });
        state.machines.set_slot(&machine, next.map(|lease| Slot { lease, ..slot }));
        ctx.notify_machine(machine);
    }
    ctx.schedule_machine(machine);
}

/// Ends all training and replay leases of a job that a machine is running or has queued, without
/// updating the job.
pub(crate) fn end_all(state: &mut State, ctx: &mut Context, machine: MachineId, job: JobId) {
    let of_job = |lease: &Lease| match lease {
        Lease::Drill { .. } | Lease::Array { .. } => false,
        Lease::Train { job: of, .. } | Lease::Replay { job: of, .. } => *of == job,
    };
    queue_mut(state, machine).leases.retain(|lease| !of_job(lease));
    let slot = state.machines.get(&machine).and_then(|row| row.slot);
    state.machines.set_slot(&machine, slot.filter(|slot| !of_job(&slot.lease)));
    ctx.notify_machine(machine);
    ctx.schedule_machine(machine);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::UnitId;

    const DRILL: (UnitId, u32) = (UnitId([1; 20]), 1);
    const TRAIN: Lease = Lease::Train { job: JobId([2; 20]), attempt: 1 };

    #[test]
    fn drills_go_first_but_never_starve_a_job() {
        let mut queue =
            QueueRow { drills: vec![DRILL; 4], leases: vec![TRAIN; 2], ..QueueRow::default() };
        let turns: String = std::iter::from_fn(|| queue.next())
            .map(|lease| match lease {
                Lease::Drill { .. } => 'd',
                Lease::Train { .. } | Lease::Replay { .. } | Lease::Array { .. } => 't',
            })
            .collect();
        assert_eq!(turns, "ddtddt");
    }

    #[test]
    fn a_lease_allows_for_slow_hours_but_not_for_ever() {
        assert_eq!(lease_ms(1, 1_000), LEASE_MS_MIN);
        assert_eq!(lease_ms(100_000, 1_000), 410_000);
        assert_eq!(lease_ms(u128::MAX, 1), LEASE_MS_MAX);
        assert_eq!(lease_ms(1, 0), LEASE_MS_MIN);
    }
}
