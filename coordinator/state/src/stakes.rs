//! Security deposits (stakes) of offered machines. Proven fraud costs a machine its deposit in
//! addition to its locked pay.
//!
//! ```text
//! offered → locked from the owner's balance, the rest from earnings → full
//!    ─ no longer offered or rented → dispute window → returned to the owner
//! ```
//! The administrators set the amount, which is zero by default. Joining remains free: a machine
//! whose owner has no money can still be offered, and half of each payment for it is withheld until
//! its deposit is full. A machine has one deposit however many offers it has, because only one of
//! them can be rented at a time.

pub(crate) mod slash;
pub(crate) mod tables;

pub use crate::rows::machines::StakeRow;

use crate::{
    agreements::periods,
    context::Context,
    disputes::stalls,
    ids::{AccountId, MachineId},
    invariants::ensure,
    ledger::stakes as ledger,
    limits,
    market::index_sync,
    money::Money,
    rows::time::Timer,
    state::State,
};

/// The share of a payment that is withheld until the deposit is full, in basis points.
const WITHHELD_BP: u32 = 5_000;
/// The interval at which the return of a deposit is reconsidered while a dispute freezes it, in ms.
const FROZEN_RECHECK_MS: u64 = 600_000;

impl State {
    /// Returns a machine's deposit, if it has one.
    pub fn stake(&self, machine: MachineId) -> Option<&StakeRow> {
        self.stakes.rows.get(&machine)
    }

    /// Returns all deposits in order of machine id.
    pub(crate) fn stakes(&self) -> impl Iterator<Item = &StakeRow> {
        self.stakes.rows.iter().map(|(_, row)| row)
    }
}

/// Handles a new offer of a machine: cancels any pending return of its deposit, and tops the
/// deposit up as far as the owner can afford.
pub(crate) fn offered(state: &mut State, ctx: &mut Context, owner: AccountId, machine: MachineId) {
    if let Some(due_ms) = state.stakes.rows.get_mut(&machine).and_then(|row| row.returns_ms.take())
    {
        state.timers.cancel(due_ms, Timer::Stake(machine));
    }
    let amount = missing(state, machine).at_most(limits::spendable(state, owner));
    add_to_deposit(state, ctx, owner, machine, amount);
}

/// Handles the end of an offer or rental. Once the machine is neither offered nor rented, its
/// deposit is scheduled for return after the dispute window.
pub(crate) fn withdrawn(state: &mut State, ctx: &Context, machine: MachineId) {
    if state.stakes.rows.is_empty() || in_market(state, machine) {
        return;
    }
    let due_ms = ctx.now_ms.saturating_add(periods::dispute_ms(state));
    let Some(row) = state.stakes.rows.get_mut(&machine).filter(|row| row.returns_ms.is_none())
    else {
        return;
    };
    row.returns_ms = Some(due_ms);
    state.timers.set(due_ms, Timer::Stake(machine));
}

/// Returns a deposit to its owner when the dispute window has passed, unless a dispute freezes it.
pub(crate) fn on_due(state: &mut State, ctx: &mut Context, machine: MachineId) {
    let due = |row: &StakeRow| row.returns_ms.is_some_and(|due_ms| due_ms <= ctx.now_ms);
    if !state.stakes.rows.get(&machine).is_some_and(due) {
        return;
    }
    if (state.is_deposit_frozen(machine)
        || stalls::has_shortened(state, periods::dispute_ms(state)))
        && let Some(row) = state.stakes.rows.get_mut(&machine)
    {
        let due_ms = ctx.now_ms.saturating_add(FROZEN_RECHECK_MS);
        row.returns_ms = Some(due_ms);
        return state.timers.set(due_ms, Timer::Stake(machine));
    }
    if let Some(StakeRow { owner, locked, .. }) = state.stakes.rows.remove(&machine) {
        ledger::unlock(state, ctx, owner, machine, locked);
    }
}

/// Returns the part of a payment for a machine that is withheld for its deposit, regardless of who
/// receives the rest.
pub(crate) fn withheld_share(state: &State, machine: MachineId, payment: Money) -> Money {
    // Most clusters require no security deposit, so that case skips the lookups.
    if state.administration.policy().stake.is_zero() || !in_market(state, machine) {
        return Money::ZERO;
    }
    payment.fee_paid(WITHHELD_BP).unwrap_or(Money::ZERO).at_most(missing(state, machine))
}

/// Moves `amount` from the owner's balance into the machine's deposit.
pub(crate) fn add_to_deposit(
    state: &mut State,
    ctx: &mut Context,
    owner: AccountId,
    machine: MachineId,
    amount: Money,
) {
    if amount.is_zero() {
        return;
    }
    ledger::lock(state, ctx, owner, machine, amount);
    match state.stakes.rows.get_mut(&machine) {
        Some(row) => row.locked = row.locked.checked_add(amount).unwrap_or(Money::MAX),
        None => {
            state.stakes.rows.insert(machine, StakeRow { owner, locked: amount, returns_ms: None });
        }
    }
}

fn missing(state: &State, machine: MachineId) -> Money {
    let locked = state.stakes.rows.get(&machine).map_or(Money::ZERO, |row| row.locked);
    state.administration.policy().stake.saturating_sub(locked)
}

fn in_market(state: &State, machine: MachineId) -> bool {
    let rented = state.machines.get(&machine).is_some_and(|row| !row.is_free());
    rented || index_sync::is_offered(state, machine)
}

/// Checks that every deposit is non-zero, and is scheduled for return exactly when its machine has
/// left the market.
pub(crate) fn check(state: &State) -> Result<(), String> {
    state.stakes.rows.iter().try_for_each(|(machine, row)| {
        let consistent = match row.returns_ms {
            Some(due_ms) => {
                !in_market(state, *machine) && state.timers.is_set(due_ms, Timer::Stake(*machine))
            }
            None => in_market(state, *machine),
        };
        ensure(consistent && !row.locked.is_zero(), || {
            format!("the deposit of machine {machine} is stuck: {row:?}")
        })
    })
}
