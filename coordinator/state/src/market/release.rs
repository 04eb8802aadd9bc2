//! Releasing rented machines back to their offers.

use super::{book::reopen, index_sync};
use crate::{
    arrays::returns,
    context::Context,
    ids::{JobId, MachineId},
    power::effective,
    stakes,
    state::State,
};

/// Releases the machines of a closed job.
pub(crate) fn release_machines(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    machines: &[MachineId],
) {
    for machine in machines {
        if state.machines.get(machine).is_none_or(|row| row.job != Some(job)) {
            continue;
        }
        state.machines.set_job(machine, None);
        effective::rental_ended(state, *machine);
        on_machine_freed(state, ctx, *machine);
    }
}

/// Handles the end of a machine's rental: its offer returns to the book, unless the offer has ended
/// in the meantime.
pub(crate) fn on_machine_freed(state: &mut State, ctx: &mut Context, machine: MachineId) {
    if let Some(offer) = state.market.rented.remove(&machine) {
        reopen(state, offer);
    }
    returns::on_user_changed(state, ctx, machine);
    stakes::withdrawn(state, ctx, machine);
    index_sync::machine_changed(state, ctx, machine);
}
