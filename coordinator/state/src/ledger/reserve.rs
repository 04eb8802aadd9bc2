//! The movements of money between accounts and the reserve contract. A zero amount moves nothing.

use super::{Change, change, supply};
use crate::{
    context::{Context, MovementDetails},
    effect::{Cause, Memo},
    ids::AccountId,
    money::Money,
    state::State,
};

/// Mints money for a pay-in or a refund. The caller must have checked that the total ever minted stays
/// within [`Money::MAX`].
pub(crate) fn mint(
    state: &mut State,
    ctx: &mut Context,
    (account, amount): (AccountId, Money),
    cause: Cause,
    memo: &Memo,
) {
    if !amount.is_zero() {
        supply::mint(state, ctx, account, amount, details(cause, Some(AccountId::MINT), memo));
        state.reserve.count_minted(amount);
    }
}

/// Burns money for a withdrawal. The caller must have checked the balance.
pub(crate) fn burn(
    state: &mut State,
    ctx: &mut Context,
    (account, amount): (AccountId, Money),
    memo: &Memo,
) {
    if !amount.is_zero() {
        let details = details(Cause::Withdrawal, Some(AccountId::BURN), memo);
        supply::burn(state, ctx, account, amount, details);
        state.reserve.count_burned(amount);
    }
}

/// Holds money for an unexplained withdrawal. The caller must have checked the balance.
pub(crate) fn hold(
    state: &mut State,
    ctx: &mut Context,
    (account, amount): (AccountId, Money),
    memo: &Memo,
) {
    if !amount.is_zero() {
        let details = details(Cause::WithdrawalHold, None, memo);
        change(state, ctx, account, Change::Hold(amount), details);
    }
}

/// Releases money that was held for an unexplained withdrawal.
pub(crate) fn release(
    state: &mut State,
    ctx: &mut Context,
    (account, amount): (AccountId, Money),
    memo: &Memo,
) {
    if !amount.is_zero() {
        let details = details(Cause::WithdrawalHold, None, memo);
        change(state, ctx, account, Change::Release(amount), details);
    }
}

const fn details(
    cause: Cause,
    counterparty: Option<AccountId>,
    memo: &Memo,
) -> MovementDetails<'_> {
    MovementDetails { cause, counterparty, reference: None, memo: Some(memo) }
}
