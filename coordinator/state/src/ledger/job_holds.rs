//! The escrow of training jobs and of royalties: money that is held until a job settles.

use super::{Change, supply};
use crate::{
    access::{spending, tables::Reservation},
    context::{Context, MovementDetails},
    effect::{Cause, Reference},
    ids::{AccountId, JobId},
    ledger, limits,
    money::Money,
    outcome::Refusal,
    plants::{InjectedBug, is_injected},
    rows::ledger::{HoldRow, LockedPayment},
    state::State,
};

/// Reserves `amount` of `payer`'s balance for a job. A job only ever has one hold.
///
/// # Errors
/// Refuses with `over_budget` or `insufficient_funds`, and changes nothing.
pub(crate) fn hold_for_job(
    state: &mut State,
    ctx: &mut Context,
    payer: AccountId,
    job: JobId,
    amount: Money,
) -> Result<(), Refusal> {
    assert!(!state.ledger.job_holds.contains(&job), "a job's money is held once");
    reserve(state, ctx, payer, job, amount)?;
    let row = HoldRow {
        job,
        payer,
        held: amount,
        paid: Money::ZERO,
        fees: Money::ZERO,
        refunded: Money::ZERO,
        open: true,
    };
    state.ledger.job_holds.insert(job, row);
    Ok(())
}

/// Raises a job's open hold to `held`, unless it is that high already. The payer must be able to
/// spend the difference.
pub(crate) fn raise(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    held: Money,
) -> Result<(), Refusal> {
    let row = state.ledger.job_holds.get(&job).filter(|row| row.open).cloned();
    let row = row.ok_or(Refusal::JobClosed)?;
    if held > row.held {
        reserve(state, ctx, row.payer, job, held.saturating_sub(row.held))?;
        state.ledger.job_holds.insert(job, HoldRow { held, ..row });
    }
    Ok(())
}

fn reserve(
    state: &mut State,
    ctx: &mut Context,
    payer: AccountId,
    job: JobId,
    amount: Money,
) -> Result<(), Refusal> {
    spending::check(state, ctx, payer, amount)?;
    if limits::spendable(state, payer) < amount {
        return Err(Refusal::InsufficientFunds);
    }
    spending::charge(state, ctx, payer, amount, Some(Reservation::Job(job)));
    let details = MovementDetails {
        cause: Cause::Hold,
        counterparty: None,
        reference: Some(Reference::Job(job)),
        memo: None,
    };
    ledger::change(state, ctx, payer, Change::Hold(amount), details);
    Ok(())
}

/// Lowers a job's hold to `held` and refunds the excess (cause "unspent"). This is used at the
/// match, when the agreed price is below the order's limit. Does nothing if the hold is not higher
/// than `held`.
pub(crate) fn release(state: &mut State, ctx: &mut Context, job: JobId, held: Money) {
    let Some(row) = state.ledger.job_holds.get_mut(&job).filter(|row| row.open) else { return };
    let excess = row.held.saturating_sub(held).at_most(row.remaining());
    if excess.is_zero() {
        return;
    }
    row.held = row.held.saturating_sub(excess);
    let payer = row.payer;
    let details = MovementDetails {
        cause: Cause::Unspent,
        counterparty: None,
        reference: Some(Reference::Job(job)),
        memo: None,
    };
    ledger::change(state, ctx, payer, Change::Release(excess), details);
    spending::refund(state, Reservation::Job(job), excess);
}

/// Pays a machine's earnings or a seller's royalty from a job's hold. Returns the amount paid,
/// which never exceeds what remains on hold.
pub(crate) fn pay_from_hold(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    to: AccountId,
    amount: Money,
    cause: Cause,
) -> Money {
    let Some((payer, amount)) = record_payment(state, job, to, amount) else { return Money::ZERO };
    ledger::from_hold(state, ctx, payer, to, amount, about(job, cause, None));
    amount
}

/// Works like [`pay_from_hold`], but leaves the money on hold on the recipient's account.
pub(crate) fn lock_from_hold(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    payment: LockedPayment,
) -> Money {
    let (owner, cause) = (payment.owner, payment.work.cause());
    let Some((payer, amount)) = record_payment(state, job, owner, payment.amount) else {
        return Money::ZERO;
    };
    ledger::change(state, ctx, payer, Change::LoseHeld(amount), about(job, cause, Some(owner)));
    ledger::change(state, ctx, owner, Change::GainHeld(amount), about(job, cause, Some(payer)));
    amount
}

/// Releases a locked payment to its recipient's own balance, or to that of its payout account.
pub(crate) fn pay_locked(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    payment: LockedPayment,
    to: AccountId,
) {
    let LockedPayment { owner, work, amount } = payment;
    let details = about(job, work.cause(), state.hold(job).map(|row| row.payer));
    if amount.is_zero() {
        return;
    }
    if to == owner {
        ledger::change(state, ctx, owner, Change::Release(amount), details);
    } else {
        ledger::from_hold(state, ctx, owner, to, amount, details);
    }
}

/// Refunds a locked payment to the job's payer.
pub(crate) fn refund_locked(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    payment: LockedPayment,
) {
    let payer = state.hold(job).expect("a job with locked pay does not retire").payer;
    let details = about(job, Cause::PayReturned, None);
    ledger::from_hold(state, ctx, payment.owner, payer, payment.amount, details);
}

/// Counts as much of a payment as an open hold covers. Returns the hold's payer and that amount, unless
/// it is zero.
fn record_payment(
    state: &mut State,
    job: JobId,
    to: AccountId,
    amount: Money,
) -> Option<(AccountId, Money)> {
    let row = state.ledger.job_holds.get_mut(&job).filter(|row| row.open)?;
    let amount = amount.at_most(row.remaining());
    if amount.is_zero() || !state.accounts.contains(&to) {
        return None;
    }
    row.paid = row.paid.checked_add(amount).expect("paid stays within the hold");
    Some((row.payer, amount))
}

const fn about<'a>(
    job: JobId,
    cause: Cause,
    counterparty: Option<AccountId>,
) -> MovementDetails<'a> {
    MovementDetails { cause, counterparty, reference: Some(Reference::Job(job)), memo: None }
}

/// Pays a fee from a job's hold to the treasury, which burns the share set in the genesis. Returns
/// the amount charged, which never exceeds what remains on hold.
pub(crate) fn fee_from_hold(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    amount: Money,
) -> Money {
    let Some(row) = state.ledger.job_holds.get_mut(&job).filter(|row| row.open) else {
        return Money::ZERO;
    };
    let amount = amount.at_most(row.remaining());
    if amount.is_zero() {
        return Money::ZERO;
    }
    row.fees = row.fees.checked_add(amount).expect("fees stay within the hold");
    let payer = row.payer;
    let details = MovementDetails {
        cause: Cause::Fee,
        counterparty: None,
        reference: Some(Reference::Job(job)),
        memo: None,
    };
    if is_injected(InjectedBug::FeeFromNowhere) {
        ledger::change(state, ctx, AccountId::TREASURY, Change::GainBalance(amount), details);
        return amount;
    }
    ledger::from_hold(state, ctx, payer, AccountId::TREASURY, amount, details);
    supply::burn_share(state, ctx, amount, Reference::Job(job));
    amount
}

/// Closes a job's hold and refunds the remainder to its payer. Returns the amount refunded, which
/// is zero if the hold was already closed.
pub(crate) fn refund(state: &mut State, ctx: &mut Context, job: JobId) -> Money {
    let Some(row) = state.ledger.job_holds.get_mut(&job).filter(|row| row.open) else {
        return Money::ZERO;
    };
    let amount = row.remaining();
    row.refunded = amount;
    row.open = false;
    let payer = row.payer;
    spending::refund(state, Reservation::Job(job), amount);
    spending::close(state, Reservation::Job(job));
    if !amount.is_zero() {
        let details = MovementDetails {
            cause: Cause::Refund,
            counterparty: None,
            reference: Some(Reference::Job(job)),
            memo: None,
        };
        ledger::change(state, ctx, payer, Change::Release(amount), details);
    }
    amount
}
