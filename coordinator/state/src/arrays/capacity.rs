//! What machines say that they take of arrays.

use super::{parallel_leases, returns, submit::ARCH_BYTES_MAX};
use crate::{
    command::arrays::{DeclareCapacity, DeclareRoom},
    context::Context,
    ids::{JobId, MachineId},
    machines::rest::rest_by_worker,
    market::index_sync::machine_changed,
    outcome::{Detail, Outcome, Refusal},
    rows::arrays::{CapacityRow, Spare},
    state::State,
};
use matrixai_protocol::array::{CORES_MAX, GPUS_MAX, Capacity, check_resources, is_host};

/// Longest name of a GPU's model, bytes.
const MODEL_BYTES_MAX: usize = 128;

/// A machine says what it takes. What it has of arrays and would not take any more is leased to others.
pub(crate) fn declare_capacity(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    cmd: &DeclareCapacity,
) -> Outcome {
    let room = &cmd.room;
    if let Err(error) = check_resources(&room.resources) {
        return Refusal::BadInventory(Detail::new(error)).into();
    }
    if !is_host(&cmd.host) {
        return Refusal::BadInventory(Detail::new("a host is a name or an address")).into();
    }
    if room.cores > CORES_MAX || room.gpus > GPUS_MAX {
        return Refusal::BadInventory(Detail::new(format_args!("at most {CORES_MAX} cores and {GPUS_MAX} GPUs")))
            .into();
    }
    let features = cmd.features.as_deref();
    let is_name = |name: &str, most: usize| name.len() <= most && !name.contains(char::is_control);
    if features.is_some_and(|of| {
        !is_name(&of.arch, ARCH_BYTES_MAX) || !is_name(&of.gpu_model, MODEL_BYTES_MAX) || of.gpus > GPUS_MAX
    }) {
        return Refusal::BadInventory(Detail::new("its architecture or its GPUs are none")).into();
    }
    let known = state.arrays.capacities.get(&machine).cloned();
    let mut row = known.clone().unwrap_or_default();
    if cmd.said_ms < row.said_ms {
        // A later one was faster.
        return Outcome::DONE;
    }
    (row.room, row.host, row.said_ms) = (room.clone(), cmd.host.clone(), cmd.said_ms);
    row.free_bytes = cmd.free_bytes;
    state.arrays.capacities.insert(machine, row);
    let allowed = state.machines.get(&machine).map_or(cmd.programs, |row| row.programs);
    let other_features = state.machines.set_features(machine, features);
    if allowed != cmd.programs || other_features {
        state.machines.set_programs(&machine, cmd.programs);
        machine_changed(state, ctx, machine);
    }
    state.machines.set_undrilled(&machine, cmd.undrilled);
    if state.has_blocks() {
        // Its own units begin or end.
        ctx.owed(machine);
    }
    rest_by_worker(state, ctx, machine, cmd.rests || cmd.leaves);
    set_departed(state, ctx, machine, cmd.leaves);
    if cmd.leaves {
        let leases: Vec<(JobId, u32)> = parallel_leases::leases_of(state, machine).collect();
        returns::take_back(state, ctx, machine, leases);
    }
    // What it has stays when it only rests.
    let same = |known: CapacityRow| (known.room, allowed) == (room.clone(), cmd.programs);
    if other_features || !known.is_some_and(same) {
        parallel_leases::set(state, machine, None);
        returns::changes_hands(state, ctx, machine);
    }
    Outcome::DONE
}

/// Keeps a rented machine whose worker leaves from getting its tasks back. Resting does not do that, because a rental outlasts it; and the
/// job would then wait for the machine as it does in an outage.
fn set_departed(state: &mut State, ctx: &mut Context, machine: MachineId, leaves: bool) {
    let departed = leaves && state.machines.get(&machine).is_some_and(|row| row.agreement.is_some());
    if departed == state.arrays.departed.contains(&machine) {
        return;
    }
    if departed {
        state.arrays.departed.insert(machine, ());
    } else {
        state.arrays.departed.remove(&machine);
    }
    returns::machine_rests(state, ctx, machine);
    ctx.look_for_work(machine);
}

/// A machine has begun all that it has of arrays, and says what is left of it.
pub(crate) fn declare_room(state: &mut State, ctx: &mut Context, machine: MachineId, cmd: &DeclareRoom) -> Outcome {
    if let Err(error) = check_resources(&cmd.room.resources) {
        return Refusal::BadInventory(Detail::new(error)).into();
    }
    let works = state
        .machines
        .get(&machine)
        .and_then(|row| row.slot)
        .and_then(|slot| parallel_leases::as_array(slot.lease))
        .is_some();
    let Some(row) = state.arrays.capacities.get_mut(&machine).filter(|_| works) else { return Outcome::DONE };
    // No more than it has.
    let (cores, gpus) = (cmd.room.cores.min(row.room.cores), cmd.room.gpus.min(row.room.gpus));
    let room = Capacity { cores, gpus, resources: cmd.room.resources.clone() };
    row.beside = u16::try_from(row.ahead.len()).unwrap_or(u16::MAX);
    parallel_leases::set(state, machine, Some(Spare { room, memory_bytes: cmd.memory_bytes }));
    ctx.look_for_work(machine);
    Outcome::DONE
}
