//! The end of a machine's membership, and later of its owner's affiliation.

use crate::{
    agreements::periods,
    context::Context,
    ids::{AccountId, MachineId},
    market::index_sync,
    rows::{agreements::after, machines::MachineRow, time::Timer},
    state::State,
};

/// The time by which an affiliation outlasts the dispute window of the last rental, in ms.
const COOLING_OFF_MS: u64 = 86_400_000;

/// Removes a machine from its pool, if it has one, because its offer has closed. That happens when
/// the machine leaves, is revoked or convicted, or fails to start a rental.
pub(crate) fn on_offer_closed(state: &mut State, ctx: &mut Context, machine: MachineId) {
    let Some(pool) = state.pool_of(machine) else { return };
    let Some(row) = state.machines.get(&machine) else { return };
    let (operator, owner) = (pool.operator, row.owner);
    let until_ms = rented_until_ms(state, ctx.now_ms, row)
        .saturating_add(periods::dispute_ms(state))
        .saturating_add(COOLING_OFF_MS);
    ctx.event("pool.left", machine, format!("Machine {machine} left the pool {}.", pool.name));
    state.pools.members.remove(&machine);
    state.pools.by_pool.remove(&(operator, machine));
    let Some(affiliation) = state.pools.affiliations.get_mut(&owner) else { return };
    affiliation.machines = affiliation.machines.saturating_sub(1);
    if owner != operator {
        state.timers.cancel(affiliation.until_ms, Timer::Affiliation(owner));
        affiliation.until_ms = affiliation.until_ms.max(until_ms);
        state.timers.set(affiliation.until_ms, Timer::Affiliation(owner));
    }
}

/// Ends an account's affiliation after its cooling-off period, unless it has a member again.
pub(crate) fn on_affiliation_due(state: &mut State, owner: AccountId) {
    if state.pools.affiliations.get(&owner).is_some_and(|row| row.machines == 0) {
        state.pools.affiliations.remove(&owner);
        index_sync::parties_changed(state);
    }
}

/// Returns the latest ledger time at which a machine's current rental ends, in ms. A rental cannot
/// be renewed once its offer has closed.
fn rented_until_ms(state: &State, now_ms: u64, machine: &MachineRow) -> u64 {
    let agreement = machine.agreement.and_then(|id| Some(state.agreements.get(&id)?.end_ms));
    let job = machine.job.and_then(|id| Some(after(now_ms, state.jobs.get(&id)?.order.duration_s)));
    agreement.or(job).unwrap_or(now_ms).max(now_ms)
}
