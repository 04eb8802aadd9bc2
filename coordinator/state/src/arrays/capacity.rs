//! The capacity that machines declare for array jobs.

use super::{parallel_leases, returns, submit::ARCH_BYTES_MAX};
use crate::ids::AccountId;
use crate::{
    command::arrays::{Abilities, DeclareCapacity, DeclareRoom},
    context::Context,
    ids::{JobId, MachineId},
    machines::pause::set_by_worker,
    market::index_sync::machine_changed,
    outcome::{Detail, Outcome, Refusal},
    records::machines::reinstate,
    rows::arrays::{CapacityRow, SpareCapacity},
    state::State,
};
use matrixai_protocol::array::{CORES_MAX, Capacity, GPUS_MAX, check_resources, is_host};

/// The maximum length of a GPU model name, in bytes.
const MODEL_BYTES_MAX: usize = 128;

/// Records a machine's declared capacity. Leases that the machine can no longer run are reassigned
/// to other machines.
pub(crate) fn declare_capacity(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    cmd: &DeclareCapacity,
) -> Outcome {
    let room = &cmd.capacity;
    if let Err(error) = check_resources(&room.resources) {
        return Refusal::BadInventory(Detail::new(error)).into();
    }
    if !is_host(&cmd.host) {
        return Refusal::BadInventory(Detail::new("the host must be a host name or an IP address"))
            .into();
    }
    if room.cores > CORES_MAX || room.gpus > GPUS_MAX {
        return Refusal::BadInventory(Detail::new(format_args!(
            "a machine may declare at most {CORES_MAX} cores and {GPUS_MAX} GPUs"
        )))
        .into();
    }
    let features = cmd.features.as_deref();
    let is_name =
        |name: &str, max_len: usize| name.len() <= max_len && !name.contains(char::is_control);
    if features.is_some_and(|of| {
        !is_name(&of.arch, ARCH_BYTES_MAX)
            || !is_name(&of.gpu_model, MODEL_BYTES_MAX)
            || of.gpus > GPUS_MAX
    }) {
        return Refusal::BadInventory(Detail::new(
            "the architecture name, the GPU model or the number of GPUs is invalid",
        ))
        .into();
    }
    reinstate(state, ctx.now_ms, machine);
    let previous = state.arrays.capacities.get(&machine).cloned();
    let mut row = previous.clone().unwrap_or_default();
    if cmd.declared_ms < row.declared_ms {
        // A newer declaration of the machine's capacity has already been applied.
        return Outcome::DONE;
    }
    (row.room, row.host, row.declared_ms) = (room.clone(), cmd.host.clone(), cmd.declared_ms);
    row.free_bytes = cmd.free_bytes;
    state.arrays.capacities.insert(machine, row);
    let allowed = state.machines.get(&machine).map_or(cmd.programs, |row| row.programs);
    let features_changed = state.machines.set_features(machine, features);
    let step_sync_changed = state.machines.set_step_sync(machine, cmd.step_sync);
    let decoders_changed = state.machines.set_decoder_features(machine, cmd.decoder_features);
    // A machine could otherwise escape a conviction by posing as an older worker.
    let abilities = cmd.abilities.with(Abilities::DISPUTES, state.plays_disputes(machine));
    let is_confirmed = cmd.abilities.contains(Abilities::DECRYPTS)
        && state.authorisations(machine.0).next().is_some();
    let abilities = abilities.with(Abilities::CONFIRMED, is_confirmed);
    // The speed in int8 is measured anew at every start, and a different one must not disturb any task.
    let abilities_changed =
        state.abilities(machine).with_int8_speedup(abilities.int8_speedup()) != abilities;
    let claims_changed = state.machines.set_abilities(machine, abilities);
    let changes = [features_changed, step_sync_changed, decoders_changed, claims_changed];
    if allowed != cmd.programs || changes.contains(&true) {
        state.machines.set_programs(&machine, cmd.programs);
        machine_changed(state, ctx, machine);
    }
    state.machines.set_undrilled(&machine, cmd.undrilled);
    if state.has_blocks() {
        // Notify the machine, because the benchmark work units that it computes alone may now start
        // or stop.
        ctx.notify_machine(machine);
    }
    set_by_worker(state, ctx, machine, cmd.paused || cmd.shutting_down);
    set_departed(state, ctx, machine, cmd.shutting_down);
    if cmd.shutting_down {
        let leases: Vec<(JobId, u32)> = parallel_leases::leases_of(state, machine).collect();
        returns::revoke(state, ctx, machine, leases);
    }
    // A machine that only pauses, without changing its capacity, keeps the tasks that it has
    // leased.
    let same = |previous: CapacityRow| (previous.room, allowed) == (room.clone(), cmd.programs);
    if features_changed || abilities_changed || !previous.is_some_and(same) {
        parallel_leases::set_spare(state, machine, None);
        returns::on_user_changed(state, ctx, machine);
    }
    Outcome::DONE
}

/// Marks a rented machine whose worker is shutting down, so that its tasks are not leased to it
/// again. Pausing is not enough, because a rental overrides a pause, and the job would then wait
/// for the machine as it does in an outage.
fn set_departed(state: &mut State, ctx: &mut Context, machine: MachineId, leaves: bool) {
    let departed =
        leaves && state.machines.get(&machine).is_some_and(|row| row.agreement.is_some());
    if departed == state.arrays.departed.contains(&machine) {
        return;
    }
    if departed {
        state.arrays.departed.insert(machine, ());
    } else {
        state.arrays.departed.remove(&machine);
    }
    returns::on_pause_changed(state, ctx, machine);
    ctx.schedule_machine(machine);
}

/// Records the spare capacity that a machine reports after it has started all of its array leases.
pub(crate) fn declare_spare_capacity(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    cmd: &DeclareRoom,
) -> Outcome {
    if let Err(error) = check_resources(&cmd.capacity.resources) {
        return Refusal::BadInventory(Detail::new(error)).into();
    }
    let runs_array = state
        .machines
        .get(&machine)
        .and_then(|row| row.slot)
        .and_then(|slot| parallel_leases::as_array(slot.lease))
        .is_some();
    let Some(row) = state.arrays.capacities.get_mut(&machine).filter(|_| runs_array) else {
        return Outcome::DONE;
    };
    // Spare capacity cannot exceed the declared capacity.
    let (cores, gpus) =
        (cmd.capacity.cores.min(row.room.cores), cmd.capacity.gpus.min(row.room.gpus));
    let room = Capacity { cores, gpus, resources: cmd.capacity.resources.clone() };
    row.started = u16::try_from(row.additional.len()).unwrap_or(u16::MAX);
    parallel_leases::set_spare(
        state,
        machine,
        Some(SpareCapacity { room, memory_bytes: cmd.memory_bytes }),
    );
    ctx.schedule_machine(machine);
    Outcome::DONE
}

/// Keeps an owner's new signature on one of its machines in place of the previous one. The refusals are, in order:
/// the machine is unknown, belongs to another account or is revoked.
pub(crate) fn confirm_machine(
    state: &mut State,
    ctx: &mut Context,
    owner: AccountId,
    machine: MachineId,
) -> Result<(), Refusal> {
    let row = state.machines.get(&machine).ok_or(Refusal::UnknownMachine)?;
    if row.owner != owner {
        return Err(Refusal::NotYourMachine);
    }
    if row.revoked {
        return Err(Refusal::MachineRevoked);
    }
    ctx.keep_envelope(machine.0, false);
    let abilities = state.abilities(machine);
    if state.machines.set_abilities(
        machine,
        abilities.with(Abilities::CONFIRMED, abilities.contains(Abilities::DECRYPTS)),
    ) {
        machine_changed(state, ctx, machine);
    }
    Ok(())
}
