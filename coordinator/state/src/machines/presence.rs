//! Machines come and go: what follows for their offers, agreements, leases and jobs.

use crate::{
    agreements::{ending, lifecycle},
    arrays::{outages, returns},
    blocks::weights,
    command::{MachineLost, MachineOnline, RevokeMachine},
    context::Context,
    drilling::{unconfirmed, unit_leases},
    ids::{AccountId, MachineId},
    jobs::failures,
    leases,
    market::{book, index_sync},
    outcome::{Outcome, Refusal},
    power,
    rows::machines::{Lease, MachineRow},
    state::State,
    verdicts::replay_leases,
};

/// A machine is there (again).
pub(crate) fn machine_online(state: &mut State, ctx: &mut Context, machine: MachineId) {
    if let Some(job) = state.machines.rows.get(&machine).and_then(|row| row.job) {
        failures::machine_online(state, ctx, job, machine);
    }
    outages::machine_online(state, machine);
    ctx.look_for_work(machine);
}

/// A machine is lost, revoked or suspended: its drills, trainings and replays go to others at once, and its arrays decide how long they
/// wait for it. Its commitments stand, in case it comes back in time to reveal.
pub(crate) fn machine_lost(state: &mut State, ctx: &mut Context, machine: MachineId) {
    let Some(row) = state.machines.rows.get_mut(&machine) else { return };
    let (slot, job) = (row.slot.take_if(|slot| !matches!(slot.lease, Lease::Array { .. })), row.job);
    let may_return = !row.revoked && !row.proven_wrong();
    let queue = leases::queue_mut(state, machine);
    queue.set.clear();
    let drills = std::mem::take(&mut queue.along).into_iter().chain(std::mem::take(&mut queue.drills));
    let drills = drills.map(|(unit, attempt)| Lease::Drill { unit, attempt });
    let leases = std::mem::take(&mut queue.leases);
    let lost: Vec<Lease> = slot.into_iter().map(|slot| slot.lease).chain(drills).chain(leases).collect();
    outages::machine_lost(state, ctx, machine, may_return);
    if let Some(job) = job {
        failures::machine_lost(state, ctx, job, machine);
    }
    for lease in lost {
        match lease {
            Lease::Drill { unit, attempt } => unit_leases::forfeit(state, ctx, unit, machine, attempt),
            Lease::Replay { job, segment, attempt } => replay_leases::verifier_gone(state, ctx, job, segment, attempt),
            // Their jobs have just been told about the machine.
            Lease::Train { .. } | Lease::Array { .. } => {}
        }
    }
}

/// Revokes a machine: its key, its offers and its leases end.
pub(crate) fn revoke(state: &mut State, ctx: &mut Context, owner: AccountId, cmd: &RevokeMachine) -> Outcome {
    let Some(row) = state.machines.rows.get_mut(&cmd.machine) else { return Refusal::UnknownMachine.into() };
    if row.owner != owner {
        return Refusal::NotYourMachine.into();
    }
    if row.revoked {
        return Refusal::MachineRevoked.into();
    }
    row.revoked = true;
    let memory = row.inventory.ram_bytes;
    state.machines.by_memory.remove(&(memory, cmd.machine));
    ctx.event("machine.revoked", cmd.machine, format!("Its owner revoked machine {}.", cmd.machine));
    withdraw(state, ctx, cmd.machine);
    Outcome::DONE
}

/// Takes a machine whose result was proven wrong out of drilling and market, for good in this version.
pub(crate) fn suspend(state: &mut State, ctx: &mut Context, machine: MachineId, why: &str) {
    power::forfeited(state, machine);
    let Some(row) = state.machines.rows.get_mut(&machine).filter(|row| !row.proven_wrong()) else { return };
    (row.suspended, row.until_shown) = (true, false);
    let memory = row.inventory.ram_bytes;
    state.machines.by_memory.remove(&(memory, machine));
    ctx.event("machine.suspended", machine, format!("Machine {machine} is suspended: {why}."));
    withdraw(state, ctx, machine);
}

/// A machine has not shown in time the rows behind a drilling result. It keeps its leases and agreements, for it may be slow for honest
/// reasons; until it shows them it gets nothing new, and its power counts as nothing, for silence must not pay.
pub(crate) fn withhold(state: &mut State, ctx: &mut Context, machine: MachineId) {
    let Some(row) = state.machines.rows.get_mut(&machine).filter(|row| !row.suspended) else { return };
    (row.suspended, row.until_shown) = (true, true);
    let memory = row.inventory.ram_bytes;
    state.machines.by_memory.remove(&(memory, machine));
    let text = format!(
        "Machine {machine} has not shown the rows behind a drilling result: it keeps what it has, and gets nothing new before it does."
    );
    ctx.event("machine.silent", machine, text);
    index_sync::machine_changed(state, ctx, machine);
    returns::machine_rests(state, ctx, machine);
    unit_leases::forfeit_queued(state, ctx, machine);
    ctx.look_for_work(machine);
}

/// A machine has nothing to do. One that gets nothing either is no use to whoever rents it: he waits for it as for one that is away.
pub(crate) fn has_nothing(state: &mut State, now_ms: u64, machine: MachineId) {
    if state.machines.rows.get(&machine).is_some_and(MachineRow::is_silent) {
        lifecycle::machine_lost(state, now_ms, machine, 0);
    }
}

/// A silent machine has shown all that it was asked for.
pub(crate) fn restore(state: &mut State, ctx: &mut Context, machine: MachineId) {
    let owes = !leases::queue(state, machine).rows.is_empty();
    let Some(row) = state.machines.rows.get_mut(&machine).filter(|row| row.until_shown && !owes) else { return };
    (row.suspended, row.until_shown) = (false, false);
    if !row.revoked {
        state.machines.by_memory.insert((row.inventory.ram_bytes, machine), row.owner);
    }
    ctx.event("machine.restored", machine, format!("Machine {machine} has shown what it owed and takes part again."));
    lifecycle::machine_online(state, ctx.now_ms, machine);
    index_sync::machine_changed(state, ctx, machine);
    returns::machine_rests(state, ctx, machine);
    machine_online(state, ctx, machine);
}

/// A coordinator holds a live session of a machine.
pub(crate) fn online(state: &mut State, ctx: &mut Context, cmd: &MachineOnline) -> Outcome {
    let Some(row) = state.machines.rows.get_mut(&cmd.machine) else { return Refusal::UnknownMachine.into() };
    if row.revoked {
        return Refusal::MachineRevoked.into();
    }
    row.round_trip_us = cmd.round_trip_us;
    ctx.owed(cmd.machine);
    if row.online {
        return Outcome::DONE;
    }
    row.online = true;
    row.seen_ms = ctx.now_ms;
    state.machines.online.insert(cmd.machine, ());
    unconfirmed::update_newcomer(state, cmd.machine);
    ctx.event("machine.online", cmd.machine, format!("Machine {} is online.", cmd.machine));
    machine_online(state, ctx, cmd.machine);
    lifecycle::machine_online(state, ctx.now_ms, cmd.machine);
    index_sync::machine_changed(state, ctx, cmd.machine);
    Outcome::DONE
}

/// No coordinator has had a live session of a machine for a whole timeout.
pub(crate) fn lost(state: &mut State, ctx: &mut Context, cmd: &MachineLost) -> Outcome {
    let Some(row) = state.machines.rows.get(&cmd.machine) else { return Refusal::UnknownMachine.into() };
    if !row.online {
        return Refusal::MachineOffline.into();
    }
    ctx.event("machine.lost", cmd.machine, format!("Machine {} is lost.", cmd.machine));
    offline(state, ctx, cmd.machine, cmd.silent_ms);
    Outcome::DONE
}

/// What revocation and suspension for good have in common.
fn withdraw(state: &mut State, ctx: &mut Context, machine: MachineId) {
    book::withdraw_all(state, ctx, machine);
    ending::machine_gone(state, ctx, machine);
    offline(state, ctx, machine, 0);
    weights::withdrawn(state, ctx, machine);
}

fn offline(state: &mut State, ctx: &mut Context, machine: MachineId, silent_ms: u64) {
    if let Some(row) = state.machines.rows.get_mut(&machine) {
        row.online = false;
        row.seen_ms = ctx.now_ms;
    }
    state.machines.online.remove(&machine);
    unconfirmed::update_newcomer(state, machine);
    lifecycle::machine_lost(state, ctx.now_ms, machine, silent_ms);
    index_sync::machine_changed(state, ctx, machine);
    machine_lost(state, ctx, machine);
    ctx.owed(machine);
}
