//! Machines going online and offline, and the consequences for their offers, agreements, leases and
//! jobs.

use super::observations;
use crate::{
    agreements::{ending, lifecycle},
    arrays::{outages, returns},
    blocks::weights,
    command::{MachineLost, MachineOnline, RevokeMachine},
    context::Context,
    drilling::{unconfirmed, unit_leases},
    ids::{AccountId, MachineId, NodeId},
    jobs::failures,
    leases,
    market::{book, index_sync},
    outcome::{Outcome, Refusal},
    power,
    records::machines::reinstate,
    rows::machines::{Lease, MachineRow},
    state::State,
    steps::members,
    verdicts::replay_leases,
};

/// Resumes the jobs and leases of a machine that has come online.
pub(crate) fn machine_online(state: &mut State, ctx: &mut Context, machine: MachineId) {
    match state.machines.rows.get(&machine).and_then(|row| row.job) {
        Some(job) if state.steps.contains(&job) => members::wake(state, ctx, job),
        Some(job) => failures::machine_online(state, ctx, job, machine),
        None => {}
    }
    outages::machine_online(state, machine);
    ctx.schedule_machine(machine);
}

/// Handles a machine that is lost, revoked or suspended. Its drilling, training and replay leases
/// move to other machines immediately, while each array job decides how long to wait. Its drilling
/// commitments remain valid, in case it returns in time to reveal them.
pub(crate) fn machine_lost(state: &mut State, ctx: &mut Context, machine: MachineId) {
    let Some(row) = state.machines.rows.get_mut(&machine) else { return };
    let (slot, job) =
        (row.slot.take_if(|slot| !matches!(slot.lease, Lease::Array { .. })), row.job);
    let may_return = !row.revoked && !row.proven_wrong();
    let queue = leases::queue_mut(state, machine);
    queue.set.clear();
    let drills =
        std::mem::take(&mut queue.along).into_iter().chain(std::mem::take(&mut queue.drills));
    let drills = drills.map(|(unit, attempt)| Lease::Drill { unit, attempt });
    let leases = std::mem::take(&mut queue.leases);
    let lost: Vec<Lease> =
        slot.into_iter().map(|slot| slot.lease).chain(drills).chain(leases).collect();
    outages::machine_lost(state, ctx, machine, may_return);
    match job {
        Some(job) if state.steps.contains(&job) => members::machine_lost(state, ctx, job, machine),
        Some(job) => failures::machine_lost(state, ctx, job, machine),
        None => {}
    }
    for lease in lost {
        match lease {
            Lease::Drill { unit, attempt } => {
                unit_leases::forfeit(state, ctx, unit, machine, attempt)
            }
            Lease::Replay { job, segment, attempt } => {
                replay_leases::verifier_gone(state, ctx, job, segment, attempt)
            }
            // The training and array jobs that hold these leases were already notified above that
            // the machine is lost.
            Lease::Train { .. } | Lease::Array { .. } => {}
        }
    }
}

/// Revokes a machine, which ends its key, its offers and its leases.
pub(crate) fn revoke(
    state: &mut State,
    ctx: &mut Context,
    owner: AccountId,
    cmd: &RevokeMachine,
) -> Outcome {
    let Some(row) = state.machines.rows.get_mut(&cmd.machine) else {
        return Refusal::UnknownMachine.into();
    };
    if row.owner != owner {
        return Refusal::NotYourMachine.into();
    }
    if row.revoked {
        return Refusal::MachineRevoked.into();
    }
    row.revoked = true;
    let memory = row.inventory.ram_bytes;
    state.machines.by_memory.remove(&(memory, cmd.machine));
    ctx.event(
        "machine.revoked",
        cmd.machine,
        format!("Machine {} was revoked by its owner.", cmd.machine),
    );
    withdraw(state, ctx, cmd.machine);
    Outcome::DONE
}

/// Excludes a machine whose result was proven wrong from all work, until it is pardoned.
pub(crate) fn suspend(state: &mut State, ctx: &mut Context, machine: MachineId, reason: &str) {
    power::forfeited(state, machine);
    let Some(row) = state.machines.rows.get_mut(&machine).filter(|row| !row.proven_wrong()) else {
        return;
    };
    (row.suspended, row.until_answered) = (true, false);
    let memory = row.inventory.ram_bytes;
    state.machines.by_memory.remove(&(memory, machine));
    ctx.event("machine.suspended", machine, format!("Machine {machine} is suspended: {reason}."));
    withdraw(state, ctx, machine);
}

/// Checks that a machine can be pardoned. The refusals are, in order: it is unknown, is revoked or is not
/// suspended.
pub(crate) fn check_pardon(state: &State, machine: MachineId) -> Result<(), Refusal> {
    match state.machines.get(&machine) {
        None => Err(Refusal::UnknownMachine),
        Some(row) if row.revoked => Err(Refusal::MachineRevoked),
        Some(row) if !row.proven_wrong() => Err(Refusal::NotSuspended),
        Some(_) => Ok(()),
    }
}

/// Lifts the suspension of a machine that was proven wrong. Its deposit, its pay, its computing power
/// and its offers do not return.
pub(crate) fn pardon(state: &mut State, ctx: &mut Context, machine: MachineId) {
    let Some(row) = state.machines.rows.get_mut(&machine) else { return };
    // The machine must still answer its open row challenges.
    row.until_answered = true;
    let text = format!("The administrators have pardoned machine {machine}.");
    ctx.event("machine.pardoned", machine, text);
    restore(state, ctx, machine);
    unconfirmed::update_newcomer(state, machine);
}

/// Handles a machine that has not answered a row challenge in time. It keeps its leases and
/// agreements, because it may be slow for honest reasons. Until it answers, it gets no new work and
/// its power counts as zero, so that ignoring a challenge does not pay.
pub(crate) fn mark_unresponsive(state: &mut State, ctx: &mut Context, machine: MachineId) {
    let Some(row) = state.machines.rows.get_mut(&machine).filter(|row| !row.suspended) else {
        return;
    };
    (row.suspended, row.until_answered) = (true, true);
    let memory = row.inventory.ram_bytes;
    state.machines.by_memory.remove(&(memory, machine));
    let text = format!(
        "Machine {machine} has not answered a row challenge for a drilling result: it keeps its \
         current work, and gets no new work until it answers."
    );
    ctx.event("machine.silent", machine, text);
    index_sync::machine_changed(state, ctx, machine);
    returns::on_pause_changed(state, ctx, machine);
    unit_leases::forfeit_queued(state, ctx, machine);
    ctx.schedule_machine(machine);
}

/// Handles a machine that has become idle. An unresponsive machine can get no new work and is
/// useless to its buyer, so its rental treats it as offline.
pub(crate) fn on_idle(state: &mut State, now_ms: u64, machine: MachineId) {
    if state.machines.rows.get(&machine).is_some_and(MachineRow::is_unresponsive) {
        lifecycle::machine_lost(state, now_ms, machine, 0);
    }
}

/// Restores an unresponsive machine once it has no open row challenge. The coordinators can settle a
/// challenge without an answer, so the machine may be offline.
pub(crate) fn restore(state: &mut State, ctx: &mut Context, machine: MachineId) {
    let has_open_challenges = !leases::queue(state, machine).rows.is_empty();
    let Some(row) = state
        .machines
        .rows
        .get_mut(&machine)
        .filter(|row| row.until_answered && !has_open_challenges)
    else {
        return;
    };
    (row.suspended, row.until_answered) = (false, false);
    let is_online = row.online;
    if !row.revoked {
        state.machines.by_memory.insert((row.inventory.ram_bytes, machine), row.owner);
    }
    ctx.event(
        "machine.restored",
        machine,
        format!("Machine {machine} has no open row challenge, and can get work again."),
    );
    lifecycle::machine_online(state, ctx.now_ms, machine);
    index_sync::machine_changed(state, ctx, machine);
    returns::on_pause_changed(state, ctx, machine);
    if is_online {
        machine_online(state, ctx, machine);
    }
}

/// Handles a coordinator's report that it has a live session with a machine.
pub(crate) fn online(
    state: &mut State,
    ctx: &mut Context,
    node: NodeId,
    cmd: &MachineOnline,
) -> Outcome {
    if state.machines.rows.get(&cmd.machine).is_some_and(|row| row.revoked) {
        return Refusal::MachineRevoked.into();
    } else if !state.machines.rows.contains(&cmd.machine) {
        return Refusal::UnknownMachine.into();
    }
    let decided = observations::decide(state, ctx, (node, cmd.machine), false, cmd.round_trip_us);
    let (Ok(Some(round_trip_us)), Some(row)) =
        (&decided, state.machines.rows.get_mut(&cmd.machine))
    else {
        return decided.map(|_| Outcome::DONE).into();
    };
    row.round_trip_us = *round_trip_us;
    ctx.notify_machine(cmd.machine);
    if row.online {
        return Outcome::DONE;
    }
    row.online = true;
    row.seen_ms = ctx.now_ms;
    state.machines.online.insert(cmd.machine, ());
    reinstate(state, ctx.now_ms, cmd.machine);
    unconfirmed::update_newcomer(state, cmd.machine);
    ctx.event("machine.online", cmd.machine, format!("Machine {} is online.", cmd.machine));
    machine_online(state, ctx, cmd.machine);
    lifecycle::machine_online(state, ctx.now_ms, cmd.machine);
    index_sync::machine_changed(state, ctx, cmd.machine);
    Outcome::DONE
}

/// Handles a report that no coordinator has had a live session with a machine for a full timeout
/// period.
pub(crate) fn lost(
    state: &mut State,
    ctx: &mut Context,
    node: NodeId,
    cmd: &MachineLost,
) -> Outcome {
    let Some(row) = state.machines.rows.get(&cmd.machine) else {
        return Refusal::UnknownMachine.into();
    };
    if !row.online {
        return Refusal::MachineOffline.into();
    }
    let silent_ms = match observations::decide(state, ctx, (node, cmd.machine), true, cmd.silent_ms)
    {
        Ok(Some(silent_ms)) => silent_ms,
        undecided => return undecided.map(|_| Outcome::DONE).into(),
    };
    ctx.event("machine.lost", cmd.machine, format!("Machine {} is lost.", cmd.machine));
    offline(state, ctx, cmd.machine, silent_ms);
    Outcome::DONE
}

/// Performs the steps that revocation and permanent suspension have in common.
fn withdraw(state: &mut State, ctx: &mut Context, machine: MachineId) {
    book::withdraw_all(state, ctx, machine);
    ending::machine_gone(state, ctx, machine);
    offline(state, ctx, machine, 0);
    weights::clear(state, ctx, machine);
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
    ctx.notify_machine(machine);
}
