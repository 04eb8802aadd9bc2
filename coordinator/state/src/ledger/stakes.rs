//! Machine deposits, which are reserved on the owner's account and later refunded or burned.

use super::{Change, change, supply};
use crate::{
    context::{Context, MovementDetails},
    effect::{Cause, Reference},
    ids::{AccountId, MachineId},
    money::Money,
    state::State,
};

/// Reserves money on an account as its machine's deposit. The caller must have checked the balance.
pub(crate) fn lock(
    state: &mut State,
    ctx: &mut Context,
    owner: AccountId,
    machine: MachineId,
    amount: Money,
) {
    change(state, ctx, owner, Change::Hold(amount), details(Cause::Stake, machine));
}

/// Refunds a machine's deposit.
pub(crate) fn unlock(
    state: &mut State,
    ctx: &mut Context,
    owner: AccountId,
    machine: MachineId,
    amount: Money,
) {
    change(state, ctx, owner, Change::Release(amount), details(Cause::Stake, machine));
}

/// Burns a machine's deposit.
pub(crate) fn burn(
    state: &mut State,
    ctx: &mut Context,
    owner: AccountId,
    machine: MachineId,
    amount: Money,
) {
    let details =
        MovementDetails { counterparty: Some(AccountId::BURN), ..details(Cause::Slash, machine) };
    supply::burn_held(state, ctx, owner, amount, details);
}

fn details<'a>(cause: Cause, machine: MachineId) -> MovementDetails<'a> {
    MovementDetails {
        cause,
        counterparty: None,
        reference: Some(Reference::Machine(machine)),
        memo: None,
    }
}
