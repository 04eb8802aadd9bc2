//! Leases that a machine has beside the one in its slot: those that it runs at the same time, and those that wait so that no core does.
//!
//! Of a lease the ledger knows how many tasks are not reported, not how many run. So a machine that has begun all that it was given says what is left of it, and gets as much more as fits. Where what is first
//! in turn does not fit, it waits behind the others and nothing is put before it: small tasks never keep a large one waiting for ever.

pub(crate) use crate::rows::arrays::Spare;

use crate::{
    ids::{AccountId, JobId, MachineId},
    invariants::ensure,
    rows::machines::Lease,
    state::State,
};

/// Tasks of which nobody knows how long they take are waited for so long before others begin beside them, ms, while the slot is wanted for something
/// else.
pub(super) const SHORT_MS: u64 = 1_000;

/// The lease that was ahead is none any more, if it was this one.
pub(crate) fn drop_ahead(state: &mut State, machine: MachineId, job: JobId, attempt: u32) {
    let at =
        state.arrays.capacities.get(&machine).and_then(|row| row.ahead.iter().position(|has| *has == (job, attempt)));
    if let Some((at, row)) = at.zip(state.arrays.capacities.get_mut(&machine)) {
        row.ahead.remove(at);
        row.beside = row.beside.saturating_sub(u16::from(at < usize::from(row.beside)));
    }
}

/// Tasks of an array that a machine could begin beside those that it runs.
pub(super) fn room_for(state: &State, job: JobId, machine: MachineId) -> u32 {
    let spare = state.arrays.capacities.get(&machine).and_then(|row| row.spare.as_ref());
    let array = state.arrays.rows.get(&job);
    spare.zip(array).map_or(0, |(spare, array)| array.spec.concurrency(&spare.room, spare.memory_bytes))
}

/// Notes what a machine's tasks leave of it. Whoever has it finds it when an array is submitted, as long as that is something.
pub(super) fn set(state: &mut State, machine: MachineId, spare: Option<Spare>) {
    let spare = spare.filter(|spare| spare.room.cores > 0).map(Box::new);
    let Some(row) = state.arrays.capacities.get_mut(&machine) else { return };
    let (had, has, user) = (row.spare.is_some(), spare.is_some(), row.user);
    row.spare = spare;
    if had != has {
        list(state, machine, user, has);
    }
}

/// Lists a machine with room under who has it, or no more.
pub(super) fn list(state: &mut State, machine: MachineId, user: Option<AccountId>, has: bool) {
    let Some(user) = user else { return };
    if has {
        state.arrays.roomy.insert((user, machine), ());
    } else {
        state.arrays.roomy.remove(&(user, machine));
    }
}

/// Whether a lease waits for those that its machine has before it.
pub(super) fn waits(state: &State, machine: MachineId, lease: (JobId, u32)) -> bool {
    let row = state.arrays.capacities.get(&machine);
    row.is_some_and(|row| row.ahead.iter().skip(row.beside.into()).any(|ahead| *ahead == lease))
}

/// Checks that machines with room are listed under who has them.
pub(super) fn check(state: &State) -> Result<(), String> {
    let mut count = 0u64;
    for (machine, row) in state.arrays.capacities.iter() {
        ensure(usize::from(row.beside) <= row.ahead.len(), || format!("machine {machine} has begun more than it has"))?;
        if let Some(user) = row.user.filter(|_| row.spare.is_some()) {
            count = count.saturating_add(1);
            ensure(state.arrays.roomy.contains(&(user, *machine)), || {
                format!("nobody finds the room of machine {machine}")
            })?;
        }
    }
    ensure(count == state.arrays.roomy.len(), || "machines with room are listed that have none".to_owned())
}

/// The leases of arrays that a machine has: the one in its slot, and those ahead.
pub(crate) fn leases_of(state: &State, machine: MachineId) -> impl Iterator<Item = (JobId, u32)> {
    let slot = state.machines.get(&machine).and_then(|row| row.slot).and_then(|slot| as_array(slot.lease));
    let ahead = state.arrays.capacities.get(&machine).map(|row| row.ahead.as_slice()).unwrap_or_default();
    slot.into_iter().chain(ahead.iter().copied())
}

pub(crate) const fn as_array(lease: Lease) -> Option<(JobId, u32)> {
    match lease {
        Lease::Array { job, attempt } => Some((job, attempt)),
        Lease::Drill { .. } | Lease::Train { .. } | Lease::Replay { .. } => None,
    }
}
