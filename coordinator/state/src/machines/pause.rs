//! Paused machines. A paused machine finishes its current work, including a rental, and gets no new
//! work until it is resumed.

use crate::{
    arrays::returns,
    context::Context,
    ids::MachineId,
    market::index_sync,
    rows::machines::{MachineRow, PauseState},
    state::State,
};

impl MachineRow {
    /// Returns whether the machine is paused, by its owner or by its worker.
    pub const fn is_paused(&self) -> bool {
        self.pause.by_owner || self.pause.by_worker
    }

    /// Returns whether the machine may get new work: it is available, is not paused, and has no
    /// overdue row challenge.
    pub fn accepts_work(&self) -> bool {
        self.available() && !self.is_paused() && !self.is_unresponsive()
    }

    /// Returns whether the machine may be sampled for benchmark (drilling) work once it has time.
    pub fn drills(&self) -> bool {
        self.accepts_work() && !self.undrilled
    }

    /// Returns whether the machine can be rented or elected as a verifier.
    pub fn may_be_hired(&self) -> bool {
        self.accepts_work() && self.is_free()
    }
}

/// Pauses or resumes a machine for its owner or for the administrators.
pub(crate) fn set_by_owner(state: &mut State, ctx: &mut Context, machine: MachineId, paused: bool) {
    let Some(row) = state.machines.rows.get(&machine) else { return };
    let pause = PauseState { by_owner: paused, ..row.pause };
    change(state, ctx, machine, pause);
}

/// Records whether a machine's worker has paused it.
pub(crate) fn set_by_worker(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    paused: bool,
) {
    let Some(row) = state.machines.rows.get(&machine) else { return };
    let pause = PauseState { by_worker: paused, ..row.pause };
    change(state, ctx, machine, pause);
}

fn change(state: &mut State, ctx: &mut Context, machine: MachineId, pause: PauseState) {
    let Some(row) = state.machines.rows.get_mut(&machine) else { return };
    let was_paused = row.is_paused();
    row.pause = pause;
    let paused = row.is_paused();
    if paused == was_paused {
        return;
    }
    let (event, what) = if paused {
        ("machine.rests", "is paused: it finishes its current work and gets no new work")
    } else {
        ("machine.goes_on", "is resumed and gets work again")
    };
    ctx.event(event, machine, format!("Machine {machine} {what}."));
    index_sync::machine_changed(state, ctx, machine);
    returns::on_pause_changed(state, ctx, machine);
    ctx.schedule_machine(machine);
}
