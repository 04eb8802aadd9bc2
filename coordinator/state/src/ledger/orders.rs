//! The money of standalone orders and their agreements. An order reserves money and passes part of
//! its hold to each agreement, which changes no account. As the machine earns the money, it is
//! locked and then paid out.

use super::{
    Change, change, from_hold,
    pool_fees::{self, Payout},
    supply,
};
use crate::{
    access::{spending, tables::Reservation},
    accounts::keys,
    context::{Context, MovementDetails},
    effect::{Cause, Reference},
    ids::{AccountId, AgreementId, OrderId},
    limits,
    money::Money,
    outcome::Refusal,
    rows::agreements::Earning,
    state::State,
};

/// A rental agreement with its buyer and its seller.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Parties {
    pub(crate) agreement: AgreementId,
    pub(crate) buyer: AccountId,
    pub(crate) seller: AccountId,
}

/// The source from which a seller is paid.
#[derive(Debug, Clone, Copy)]
pub(crate) enum PaymentSource {
    /// The payment comes from the money that the buyer has reserved.
    Hold,
    /// The payment comes from earnings that are locked on the seller's own account.
    Locked,
}

/// Reserves money for an order.
///
/// # Errors
/// Refuses with `over_budget` or `insufficient_funds`, and changes nothing.
pub(crate) fn hold(
    state: &mut State,
    ctx: &mut Context,
    payer: AccountId,
    order: OrderId,
    amount: Money,
) -> Result<(), Refusal> {
    reserve(state, ctx, payer, amount, (order.0, Reference::Order(order)))
}

/// Reserves more money for an agreement that is being extended.
///
/// # Errors
/// Refuses with `over_budget` or `insufficient_funds`, and changes nothing.
pub(crate) fn hold_more(
    state: &mut State,
    ctx: &mut Context,
    payer: AccountId,
    agreement: AgreementId,
    amount: Money,
) -> Result<(), Refusal> {
    if amount.is_zero() {
        Ok(())
    } else {
        reserve(state, ctx, payer, amount, (agreement.0, Reference::Agreement(agreement)))
    }
}

fn reserve(
    state: &mut State,
    ctx: &mut Context,
    payer: AccountId,
    amount: Money,
    (id, reference): ([u8; 20], Reference),
) -> Result<(), Refusal> {
    spending::check(state, ctx, payer, amount)?;
    if limits::spendable(state, payer) < amount {
        return Err(Refusal::InsufficientFunds);
    }
    spending::charge(state, ctx, payer, amount, Some(Reservation::Rental(id)));
    change(state, ctx, payer, Change::Hold(amount), details(Cause::Hold, reference));
    Ok(())
}

/// Refunds money that an order no longer needs, with the given `cause`.
pub(crate) fn release(
    state: &mut State,
    ctx: &mut Context,
    (payer, order): (AccountId, OrderId),
    amount: Money,
    cause: Cause,
) {
    if !amount.is_zero() {
        change(state, ctx, payer, Change::Release(amount), details(cause, Reference::Order(order)));
        spending::refund(state, Reservation::Rental(order.0), amount);
    }
}

/// Changes the seller's locked earnings from `before` to `locked`, by moving the difference from or
/// to the buyer's hold.
pub(crate) fn lock(
    state: &mut State,
    ctx: &mut Context,
    parties: Parties,
    before: Money,
    locked: Money,
) {
    let Parties { agreement, buyer, seller } = parties;
    let details = details(Cause::Earn, Reference::Agreement(agreement));
    let (more, less) = (locked.saturating_sub(before), before.saturating_sub(locked));
    for (from, to, amount) in [(buyer, seller, more), (seller, buyer, less)] {
        if !amount.is_zero() {
            change(
                state,
                ctx,
                from,
                Change::LoseHeld(amount),
                MovementDetails { counterparty: Some(to), ..details },
            );
            change(
                state,
                ctx,
                to,
                Change::GainHeld(amount),
                MovementDetails { counterparty: Some(from), ..details },
            );
        }
    }
}

/// Pays the seller's payout account, and collects any pool fee. The seller itself gets at least
/// `deposit` of the amount, because it owes that much.
pub(crate) fn pay(
    state: &mut State,
    ctx: &mut Context,
    parties: Parties,
    from: PaymentSource,
    amount: Money,
    deposit: Money,
) {
    let Parties { agreement, buyer, seller } = parties;
    let payee = keys::payee(state, seller);
    let own = if payee == seller { amount } else { deposit };
    let rent = details(Cause::PayRent, Reference::Agreement(agreement));
    for (to, amount) in [(seller, own), (payee, amount.saturating_sub(own))] {
        match from {
            PaymentSource::Hold | PaymentSource::Locked if amount.is_zero() => {}
            PaymentSource::Hold => from_hold(state, ctx, buyer, to, amount, rent),
            PaymentSource::Locked if to == seller => {
                change(
                    state,
                    ctx,
                    seller,
                    Change::Release(amount),
                    MovementDetails { counterparty: Some(buyer), ..rent },
                );
            }
            PaymentSource::Locked => from_hold(state, ctx, seller, to, amount, rent),
        }
    }
    if let Some(machine) = state.agreements.get(&agreement).map(|row| row.machine) {
        let payout = Payout { machine, payee, amount, deposit };
        pool_fees::on_pay(state, ctx, payout, Earning::Agreement(agreement));
    }
}

/// Charges the fee for a rental to the money that the buyer has reserved.
pub(crate) fn charge(state: &mut State, ctx: &mut Context, parties: Parties, fee: Money) {
    let (buyer, reference) = (parties.buyer, Reference::Agreement(parties.agreement));
    if !fee.is_zero() {
        from_hold(state, ctx, buyer, AccountId::TREASURY, fee, details(Cause::Fee, reference));
        supply::burn_share(state, ctx, fee, reference);
    }
}

/// Refunds the seller's locked earnings to the buyer.
pub(crate) fn return_earnings(
    state: &mut State,
    ctx: &mut Context,
    parties: Parties,
    amount: Money,
) {
    let Parties { agreement, buyer, seller } = parties;
    if !amount.is_zero() {
        from_hold(
            state,
            ctx,
            seller,
            buyer,
            amount,
            details(Cause::PayReturned, Reference::Agreement(agreement)),
        );
    }
}

/// Refunds the part of the buyer's hold that is no longer needed.
pub(crate) fn refund(state: &mut State, ctx: &mut Context, parties: Parties, amount: Money) {
    let Parties { agreement, buyer, .. } = parties;
    if !amount.is_zero() {
        spending::refund(state, Reservation::Rental(agreement.0), amount);
        change(
            state,
            ctx,
            buyer,
            Change::Release(amount),
            details(Cause::Refund, Reference::Agreement(agreement)),
        );
    }
}

fn details<'a>(cause: Cause, reference: Reference) -> MovementDetails<'a> {
    MovementDetails { cause, counterparty: None, reference: Some(reference), memo: None }
}
