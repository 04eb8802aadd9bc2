//! The bonds of the parties to a dispute, which are reserved on their accounts until the verdict.

use super::{Change, change};
use crate::{
    context::{Context, MovementDetails},
    effect::{Cause, Reference},
    ids::{AccountId, JobId},
    ledger,
    money::Money,
    state::State,
};

/// Reserves a bond. The caller must have checked the balance.
pub(crate) fn lock(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    owner: AccountId,
    amount: Money,
) {
    if !amount.is_zero() {
        change(state, ctx, owner, Change::Hold(amount), details(Cause::Bond, job));
    }
}

pub(crate) fn unlock(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    owner: AccountId,
    amount: Money,
) {
    if !amount.is_zero() {
        change(state, ctx, owner, Change::Release(amount), details(Cause::Bond, job));
    }
}

/// Pays as much of an amount as the payer's balance covers, and returns that part.
pub(crate) fn pay(
    state: &mut State,
    ctx: &mut Context,
    (job, cause): (JobId, Cause),
    (from, to): (AccountId, AccountId),
    amount: Money,
) -> Money {
    let amount = amount.at_most(ledger::balance(state, from));
    if from != to && !amount.is_zero() {
        ledger::pay(state, ctx, from, to, amount, details(cause, job));
    }
    amount
}

const fn details<'a>(cause: Cause, job: JobId) -> MovementDetails<'a> {
    MovementDetails { cause, counterparty: None, reference: Some(Reference::Job(job)), memo: None }
}
