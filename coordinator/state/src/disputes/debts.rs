//! The part of a game's cost that a convicted machine's owner could not pay, in a backed network.
//!
//! No buyer underwrites a game there, so the owner owes that part to the winner, and it is withheld from
//! the later pay of the owner's machines. An owner that keeps its balance empty through a payout account
//! or automatic withdrawals would otherwise never pay a cost.
//!
//! A conviction suspends its machine, so the machines bound the number of debts.

use crate::{
    context::{Context, MovementDetails},
    effect::{Cause, Reference},
    ids::{AccountId, MachineId},
    ledger,
    money::{InMai, Money},
    state::State,
};

/// A debt's debtor, the machine that was convicted, and the creditor.
type Key = (AccountId, MachineId, AccountId);

/// The share of a payment that is withheld for debts, in basis points. The rest is a reason to keep
/// using the account.
const WITHHELD_BP: u32 = 5_000;
/// The number of debts that one payment can reduce.
const REPAID_MAX: usize = 4;

impl State {
    /// Returns the costs of lost games that an account still owes.
    pub fn debt(&self, account: AccountId) -> Money {
        total(owed_by(self, account))
    }
}

fn owed_by(state: &State, debtor: AccountId) -> impl Iterator<Item = (Key, Money)> {
    let key = |byte| (debtor, MachineId([byte; 20]), AccountId([byte; 20]));
    state.disputes.debts.range(key(0)..=key(0xff)).map(|(key, amount)| (*key, *amount))
}

fn total(debts: impl Iterator<Item = (Key, Money)>) -> Money {
    debts.fold(Money::ZERO, |sum, (_, amount)| sum.checked_add(amount).unwrap_or(Money::MAX))
}

/// Records that a convicted machine's owner owes the winner an amount.
pub(super) fn record(state: &mut State, ctx: &mut Context, key: Key, amount: Money) {
    let (debtor, machine, creditor) = key;
    if amount.is_zero() || debtor == creditor {
        return;
    }
    let earlier = state.disputes.debts.get(&key).copied().unwrap_or_default();
    state.disputes.debts.insert(key, earlier.checked_add(amount).unwrap_or(Money::MAX));
    let text = format!(
        "Account {debtor} owes account {creditor} {} MAI for the game that machine {machine} has lost.",
        InMai(amount)
    );
    ctx.event("account.debt", debtor, text);
}

/// Returns the part of a payment that is withheld for its recipient's debts.
pub(crate) fn withheld_share(state: &State, owner: AccountId, payment: Money) -> Money {
    // Most networks have no debts, so that case skips the lookup.
    if state.disputes.debts.is_empty() {
        return Money::ZERO;
    }
    let owed = total(owed_by(state, owner).take(REPAID_MAX));
    payment.fee_paid(WITHHELD_BP).unwrap_or_default().at_most(owed)
}

/// Pays the creditors an amount that has just been withheld on the debtor's balance.
pub(crate) fn repay(state: &mut State, ctx: &mut Context, debtor: AccountId, mut left: Money) {
    while !left.is_zero()
        && let Some((key @ (_, machine, creditor), owed)) = { owed_by(state, debtor).next() }
    {
        let amount = owed.at_most(left);
        left = left.saturating_sub(amount);
        if amount == owed {
            state.disputes.debts.remove(&key);
        } else {
            state.disputes.debts.insert(key, owed.saturating_sub(amount));
        }
        let (cause, reference) = (Cause::DisputeCost, Some(Reference::Machine(machine)));
        let details = MovementDetails { cause, counterparty: None, reference, memo: None };
        ledger::pay(state, ctx, debtor, creditor, amount, details);
    }
}
