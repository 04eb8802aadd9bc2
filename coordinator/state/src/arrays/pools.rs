//! Indexes of the machines, busy and idle, that are available to each account for array jobs.

use super::{lending, matching::user, parallel_leases, run_queue};
use crate::{ids::MachineId, state::State};

/// Marks a machine as idle, so that it is found when its user submits an array job.
pub(crate) fn mark_idle(state: &mut State, machine: MachineId) {
    if state.arrays.capacities.get(&machine).is_some_and(|row| row.spare.is_some()) {
        parallel_leases::set_spare(state, machine, None);
    }
    reindex(state, machine, true);
}

/// Marks a machine as busy.
pub(crate) fn mark_busy(state: &mut State, machine: MachineId) {
    reindex(state, machine, false);
}

/// Indexes a machine under its current user, provided that it is available and accepts array jobs.
pub(super) fn reindex(state: &mut State, machine: MachineId, idle: bool) {
    let Some(capacity) = state.arrays.capacities.get(&machine) else { return };
    let (old, was_idle) = (capacity.user, capacity.idle);
    let row = state.machines.get(&machine).filter(|_| capacity.room.cores > 0);
    let new = row.and_then(|row| user(state, row));
    let idle = idle && new.is_some();
    if (old, was_idle) == (new, idle) {
        return;
    }
    if let Some(old) = old.filter(|_| was_idle) {
        state.arrays.idle.remove(&(old, machine));
    }
    if let Some(new) = new.filter(|_| idle) {
        state.arrays.idle.insert((new, machine), ());
    }
    if let Some(old) =
        old.filter(|old| Some(*old) != new && run_queue::has_waiting_gang(state, *old))
    {
        // The previous user may now have too few machines for a gang, in which case its other
        // machines can stop waiting.
        lending::wake_machines(state, old);
    }
    if old != new {
        let has_spare =
            state.arrays.capacities.get(&machine).is_some_and(|row| row.spare.is_some());
        parallel_leases::index_spare(state, machine, old, false);
        parallel_leases::index_spare(state, machine, new, has_spare);
        old.map(|old| state.arrays.pools.remove(&(old, machine)));
        new.map(|new| state.arrays.pools.insert((new, machine), ()));
    }
    if let Some(row) = state.arrays.capacities.get_mut(&machine) {
        (row.user, row.idle) = (new, idle);
    }
}
