//! Machines' leases on benchmark work units: starting them, timing them out and forfeiting them.

use crate::{
    context::Context,
    ids::{MachineId, UnitId},
    leases,
    plants::{InjectedBug, is_injected},
    power,
    rows::{
        drilling::{ReplicaState, UnitState},
        machines::Lease,
    },
    state::State,
};

/// Starts a member's lease on a unit. Returns the deadline, or `None` if the unit no longer needs
/// this member.
pub(crate) fn start_lease(
    state: &mut State,
    ctx: &mut Context,
    unit: UnitId,
    machine: MachineId,
    attempt: u32,
) -> Option<u64> {
    let row = state.drilling.units.get_mut(&unit).filter(|unit| unit.state == UnitState::Open)?;
    let replica = row.replica_mut(machine).filter(|replica| replica.attempt == attempt)?;
    if replica.state != ReplicaState::Waiting {
        return None;
    }
    replica.state = ReplicaState::Leased;
    replica.granted_ms = ctx.now_ms;
    let (due_ms, timer) = row.lease_timer(ctx.now_ms, machine, attempt);
    state.timers.set(due_ms, timer);
    Some(due_ms)
}

/// Handles the expiry of a machine's lease on a benchmark work unit.
pub(crate) fn on_lease_due(
    state: &mut State,
    ctx: &mut Context,
    unit: UnitId,
    machine: MachineId,
    attempt: u32,
) {
    if !is_injected(InjectedBug::LateReportTaken) {
        forfeit(state, ctx, unit, machine, attempt);
    }
}

/// Removes a member that has not committed because it disconnected or was too slow. The next beacon
/// round samples a replacement.
pub(crate) fn forfeit(
    state: &mut State,
    ctx: &mut Context,
    unit: UnitId,
    machine: MachineId,
    attempt: u32,
) {
    if vacate(state, ctx, unit, machine, attempt) {
        power::missed(state, machine);
        let text = format!("Machine {machine} did not deliver unit {unit}.");
        ctx.event("unit.forfeited", unit, text);
        leases::end(state, ctx, machine, Lease::Drill { unit, attempt });
    }
}

/// Gives up a machine's place in a unit's quorum, unless it has committed. Returns whether it did.
fn vacate(
    state: &mut State,
    ctx: &Context,
    unit: UnitId,
    machine: MachineId,
    attempt: u32,
) -> bool {
    let Some(row) = state.drilling.units.get_mut(&unit) else { return false };
    let Some(replica) = row.replica_mut(machine).filter(|replica| replica.attempt == attempt)
    else {
        return false;
    };
    if !matches!(replica.state, ReplicaState::Waiting | ReplicaState::Leased) {
        return false;
    }
    replica.state = ReplicaState::Forfeited;
    let granted_ms = replica.granted_ms;
    let (due_ms, timer) = row.lease_timer(granted_ms, machine, attempt);
    row.short_since_ms = row.short_since_ms.or(Some(ctx.now_ms));
    state.timers.cancel(due_ms, timer);
    state.drilling.short_units.insert((state.beats.newest().number.saturating_add(1), unit), ());
    true
}

/// Withdraws the queued units of a machine whose slot a job is about to occupy for a long time, so
/// that other machines are sampled. The units do not count as missed.
pub(crate) fn withdraw_queued(state: &mut State, ctx: &Context, machine: MachineId) {
    for (unit, attempt) in std::mem::take(&mut leases::queue_mut(state, machine).drills) {
        vacate(state, ctx, unit, machine, attempt);
    }
}

/// Forfeits the queued units of a machine that gets no work for now, so that other machines are
/// sampled. The machine may still deliver the unit that it is computing.
pub(crate) fn forfeit_queued(state: &mut State, ctx: &mut Context, machine: MachineId) {
    for (unit, attempt) in std::mem::take(&mut leases::queue_mut(state, machine).drills) {
        forfeit(state, ctx, unit, machine, attempt);
    }
}
