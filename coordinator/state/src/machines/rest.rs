//! Machines at rest: they finish what they have, a rent included, and get nothing new until they are to go on.

pub(crate) use crate::rows::machines::Rest;

use super::MachineRow;
use crate::{
    arrays::returns,
    command::RestMachine,
    context::Context,
    ids::{AccountId, MachineId},
    market::index_sync,
    outcome::{Outcome, Refusal},
    state::State,
};

impl MachineRow {
    /// Whether it gets nothing new.
    pub const fn rests(&self) -> bool {
        self.rest.by_owner || self.rest.by_worker
    }

    /// Whether it may be given something new: it is there, not at rest, and has shown what it was asked for.
    pub fn takes_more(&self) -> bool {
        self.available() && !self.rests() && !self.is_silent()
    }

    /// Whether it may be drawn for drilling, as soon as it has the time.
    pub fn drills(&self) -> bool {
        self.takes_more() && !self.undrilled
    }

    /// Whether somebody can rent it, or have it verify.
    pub fn may_be_hired(&self) -> bool {
        self.takes_more() && self.is_free()
    }
}

/// The owner lets a machine rest, or go on.
pub(crate) fn rest(state: &mut State, ctx: &mut Context, owner: AccountId, cmd: RestMachine) -> Outcome {
    let Some(row) = state.machines.rows.get(&cmd.machine) else { return Refusal::UnknownMachine.into() };
    if row.owner != owner {
        return Refusal::NotYourMachine.into();
    }
    if row.revoked {
        return Refusal::MachineRevoked.into();
    }
    let rest = Rest { by_owner: cmd.rests, ..row.rest };
    change(state, ctx, cmd.machine, rest);
    Outcome::DONE
}

/// The worker says whether its machine rests.
pub(crate) fn rest_by_worker(state: &mut State, ctx: &mut Context, machine: MachineId, rests: bool) {
    let Some(row) = state.machines.rows.get(&machine) else { return };
    let rest = Rest { by_worker: rests, ..row.rest };
    change(state, ctx, machine, rest);
}

fn change(state: &mut State, ctx: &mut Context, machine: MachineId, rest: Rest) {
    let Some(row) = state.machines.rows.get_mut(&machine) else { return };
    let rested = row.rests();
    row.rest = rest;
    let rests = row.rests();
    if rests == rested {
        return;
    }
    let (event, what) = if rests {
        ("machine.rests", "finishes what it has, and gets nothing new")
    } else {
        ("machine.goes_on", "gets work again")
    };
    ctx.event(event, machine, format!("Machine {machine} {what}."));
    index_sync::machine_changed(state, ctx, machine);
    returns::machine_rests(state, ctx, machine);
    ctx.look_for_work(machine);
}
