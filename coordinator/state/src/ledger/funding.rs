//! Gifts from accounts to the network's budgets, which have no other income in a backed network apart
//! from the treasury's fees.

use crate::{
    context::{Context, MovementDetails},
    effect::Cause,
    ids::AccountId,
    ledger, limits,
    money::{InMai, Money},
    outcome::{Outcome, Refusal},
    rows::ledger::Budget,
    state::State,
};

/// Moves an account's money into a budget. Refuses a zero amount, or more than the account has above the
/// minimum balance.
pub(crate) fn fund(
    state: &mut State,
    ctx: &mut Context,
    account: AccountId,
    budget: Budget,
    amount: Money,
) -> Outcome {
    if amount.is_zero() {
        return Refusal::ZeroAmount.into();
    }
    if limits::spendable(state, account) < amount {
        return Refusal::InsufficientFunds.into();
    }
    let details =
        MovementDetails { cause: Cause::Funding, counterparty: None, reference: None, memo: None };
    ledger::pay(state, ctx, account, budget.account(), amount, details);
    let (amount, name) = (InMai(amount), budget.as_str());
    let text = format!("Account {account} gave {amount} MAI to the budget {name:?}.");
    ctx.event("economy.funded", account, text);
    Outcome::DONE
}
