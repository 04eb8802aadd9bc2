//! The leases that a machine has in addition to the one in its slot: those that run in parallel
//! with it, and those that are queued so that no core becomes idle.
//!
//! The state knows how many of a lease's tasks are unreported, but not how many are running. A
//! machine that has started all of its leases therefore reports its spare capacity, and gets as
//! much more work as fits. If the first job in the run queue does not fit, its lease is queued and
//! nothing overtakes it, so small tasks cannot starve a large one.

use crate::{
    ids::{AccountId, JobId, MachineId},
    invariants::ensure,
    rows::{arrays::SpareCapacity, machines::Lease},
    state::State,
};

/// While other work wants a machine's slot, tasks of unknown duration must have run for this long,
/// in ms, before more leases start in parallel with them.
pub(super) const SHORT_MS: u64 = 1_000;

/// Removes a lease from a machine's additional leases, if it is among them.
pub(crate) fn remove_additional(state: &mut State, machine: MachineId, job: JobId, attempt: u32) {
    let at = state
        .arrays
        .capacities
        .get(&machine)
        .and_then(|row| row.additional.iter().position(|lease| *lease == (job, attempt)));
    if let Some((at, row)) = at.zip(state.arrays.capacities.get_mut(&machine)) {
        row.additional.remove(at);
        row.started = row.started.saturating_sub(u16::from(at < usize::from(row.started)));
    }
}

/// Returns how many tasks of a job a machine could start in its spare capacity.
pub(super) fn spare_concurrency(state: &State, job: JobId, machine: MachineId) -> u32 {
    let spare = state.arrays.capacities.get(&machine).and_then(|row| row.spare.as_ref());
    let array = state.arrays.rows.get(&job);
    spare
        .zip(array)
        .map_or(0, |(spare, array)| array.spec.concurrency(&spare.room, spare.memory_bytes))
}

/// Records a machine's spare capacity. A machine with spare cores is indexed, so that it is found
/// when its user submits a job.
pub(super) fn set_spare(state: &mut State, machine: MachineId, spare: Option<SpareCapacity>) {
    let spare = spare.filter(|spare| spare.room.cores > 0).map(Box::new);
    let Some(row) = state.arrays.capacities.get_mut(&machine) else { return };
    let (had_spare, has_spare, user) = (row.spare.is_some(), spare.is_some(), row.user);
    row.spare = spare;
    if had_spare != has_spare {
        index_spare(state, machine, user, has_spare);
    }
}

/// Adds a machine to its user's index of machines with spare capacity, or removes it.
pub(super) fn index_spare(
    state: &mut State,
    machine: MachineId,
    user: Option<AccountId>,
    has_spare: bool,
) {
    let Some(user) = user else { return };
    if has_spare {
        state.arrays.with_spare.insert((user, machine), ());
    } else {
        state.arrays.with_spare.remove(&(user, machine));
    }
}

/// Returns whether a lease is queued behind its machine's other leases.
pub(super) fn is_queued(state: &State, machine: MachineId, lease: (JobId, u32)) -> bool {
    let row = state.arrays.capacities.get(&machine);
    row.is_some_and(|row| {
        row.additional.iter().skip(row.started.into()).any(|ahead| *ahead == lease)
    })
}

/// Checks that exactly the machines with spare capacity are indexed under their users.
pub(super) fn check(state: &State) -> Result<(), String> {
    let mut count = 0u64;
    for (machine, row) in state.arrays.capacities.iter() {
        ensure(usize::from(row.started) <= row.additional.len(), || {
            format!("machine {machine} has started more leases than it holds")
        })?;
        if let Some(user) = row.user.filter(|_| row.spare.is_some()) {
            count = count.saturating_add(1);
            ensure(state.arrays.with_spare.contains(&(user, *machine)), || {
                format!("the spare capacity of machine {machine} is not indexed")
            })?;
        }
    }
    ensure(count == state.arrays.with_spare.len(), || {
        "the spare capacity index lists machines that have none".to_owned()
    })
}

/// Returns a machine's array leases: the one in its slot, followed by the additional ones.
pub(crate) fn leases_of(state: &State, machine: MachineId) -> impl Iterator<Item = (JobId, u32)> {
    let slot =
        state.machines.get(&machine).and_then(|row| row.slot).and_then(|slot| as_array(slot.lease));
    let ahead = state
        .arrays
        .capacities
        .get(&machine)
        .map(|row| row.additional.as_slice())
        .unwrap_or_default();
    slot.into_iter().chain(ahead.iter().copied())
}

pub(crate) const fn as_array(lease: Lease) -> Option<(JobId, u32)> {
    match lease {
        Lease::Array { job, attempt } => Some((job, attempt)),
        Lease::Drill { .. } | Lease::Train { .. } | Lease::Replay { .. } => None,
    }
}
