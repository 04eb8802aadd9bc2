//! Payments without a hold: for a listing that is sold for download, and for storage.

use super::supply;
use crate::{
    access::{sellers, spending},
    context::{Context, MovementDetails},
    effect::{Cause, Memo},
    ids::AccountId,
    ledger, limits,
    money::Money,
    outcome::Refusal,
    rows::catalog::ListingRow,
    state::State,
};

/// Pays a listing's price to its seller, and the network's fee on top of it.
///
/// # Errors
/// Refuses with `seller_not_allowed`, `over_budget` or `insufficient_funds`, and changes nothing.
pub(crate) fn pay(
    state: &mut State,
    ctx: &mut Context,
    buyer: AccountId,
    listing: &ListingRow,
) -> Result<(), Refusal> {
    let price = listing.terms.price;
    let fee = price.fee_paid(state.administration.policy().fee_bp).unwrap_or(Money::MAX);
    let total = price.checked_add(fee).ok_or(Refusal::InsufficientFunds)?;
    if !total.is_zero() {
        sellers::check(state, ctx, buyer, listing.owner)?;
    }
    spending::check(state, ctx, buyer, total)?;
    if total > limits::spendable(state, buyer) {
        return Err(Refusal::InsufficientFunds);
    }
    spending::charge(state, ctx, buyer, total, None);
    let memo = Memo::of(&listing.terms.name);
    for (to, amount, cause) in
        [(listing.owner, price, Cause::Royalty), (AccountId::TREASURY, fee, Cause::Fee)]
    {
        if !amount.is_zero() {
            let details =
                MovementDetails { cause, counterparty: None, reference: None, memo: memo.as_ref() };
            ledger::pay(state, ctx, buyer, to, amount, details);
        }
    }
    supply::burn_share(state, ctx, fee, None);
    Ok(())
}

/// Pays as much of a storage charge to the treasury as the account can spend, and returns that amount.
pub(crate) fn pay_for_storage(
    state: &mut State,
    ctx: &mut Context,
    account: AccountId,
    charge: Money,
) -> Money {
    let (amount, memo) = (charge.at_most(limits::spendable(state, account)), Memo::of("storage"));
    if !amount.is_zero() {
        let details = MovementDetails {
            cause: Cause::Fee,
            counterparty: None,
            reference: None,
            memo: memo.as_ref(),
        };
        ledger::pay(state, ctx, account, AccountId::TREASURY, amount, details);
        supply::burn_share(state, ctx, amount, None);
    }
    amount
}
