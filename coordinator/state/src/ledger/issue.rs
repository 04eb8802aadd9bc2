//! Monetary actions of the administrators: issuing, redeeming and granting money.

use super::{
    Change, balance, change,
    supply::{self, REFERENCE_BYTES_MAX},
};
use crate::{
    context::{Context, MovementDetails},
    effect::{Cause, Memo, Reference},
    ids::{AccountId, ProposalId},
    limits,
    money::{InMai, Money},
    outcome::{Detail, Refusal},
    rewards,
    rows::{
        accounts::AccountRole,
        ledger::{Budget, ExternalRow, MonetaryOperation, Supply, promised},
    },
    state::State,
};

/// Checks that a monetary action can be executed now.
///
/// # Errors
/// Refuses with `bad_reference`, `reference_used`, `zero_amount`, `no_issuer`, `issue_cap`,
/// `redeem_cap`, `unknown_account`, `system_account` or `insufficient_funds`.
pub(crate) fn check(
    state: &State,
    operation: &MonetaryOperation,
    amount: Money,
    reference: &str,
) -> Result<(), Refusal> {
    if !(1..=REFERENCE_BYTES_MAX).contains(&reference.len()) {
        return Err(Refusal::BadReference);
    }
    if state.external(reference).is_some() {
        return Err(Refusal::ReferenceUsed);
    }
    if amount.is_zero() {
        return Err(Refusal::ZeroAmount);
    }
    let covered =
        |money: Money| if money < amount { Err(Refusal::InsufficientFunds) } else { Ok(()) };
    match operation {
        MonetaryOperation::Issue => {
            state.issuer().ok_or(Refusal::NoIssuer)?;
            if issuable(state).is_none_or(|available| available < amount) {
                Err(Refusal::IssueCap)
            } else {
                Ok(())
            }
        }
        MonetaryOperation::Redeem => {
            let issuer = state.issuer().ok_or(Refusal::NoIssuer)?;
            // The issuer's balance can include money from the emission or the faucet, for which
            // nobody has paid outside the network.
            let redeemable = outstanding(state);
            if redeemable < amount {
                let remedy = format!("at most {} MAI can be redeemed now", InMai(redeemable));
                return Err(Refusal::RedeemCap(Detail::new(remedy)));
            }
            covered(limits::spendable(state, issuer))
        }
        MonetaryOperation::Grant { from, to } => match state.accounts.get(to).map(|row| row.role) {
            None => Err(Refusal::UnknownAccount),
            Some(AccountRole::System) => Err(Refusal::SystemAccount),
            Some(
                AccountRole::User
                | AccountRole::Admin
                | AccountRole::Operator
                | AccountRole::Auditor,
            ) => {
                let promised = match from {
                    Budget::Campaigns => rewards::promised(state),
                    Budget::Treasury => state.owed_for_blocks(),
                    Budget::Subsidy => Money::ZERO,
                };
                covered(balance(state, from.account()).saturating_sub(promised))
            }
        },
    }
}

/// Returns the amount that has been issued and not redeemed. The rules before version 7 allowed
/// redemptions beyond the total issued, and the result is zero while such an excess remains.
fn outstanding(state: &State) -> Money {
    let Supply { issued, redeemed, .. } = *state.head.supply();
    issued.saturating_sub(redeemed)
}

/// Returns the maximum that may be issued now. It respects the cap on outstanding issuance, and
/// leaves enough of the maximum money supply for everything else that the genesis promises.
fn issuable(state: &State) -> Option<Money> {
    let promised = promised(&state.genesis.economy, state.genesis.faucet_total)?;
    let available = Money::MAX.checked_sub(promised)?.checked_sub(state.head.supply().issued)?;
    Some(state.genesis.economy.issue_max.saturating_sub(outstanding(state)).at_most(available))
}

/// Executes a monetary action for which [`check`] has succeeded on the same state.
pub(crate) fn perform(
    state: &mut State,
    ctx: &mut Context,
    operation: &MonetaryOperation,
    amount: Money,
    reference: &str,
    proposal: ProposalId,
) {
    let memo = Memo::of(reference);
    let details = |cause, counterparty| MovementDetails {
        cause,
        counterparty: Some(counterparty),
        reference: Some(Reference::Proposal(proposal)),
        memo: memo.as_ref(),
    };
    let issuer = state.issuer();
    let sum = |sum: Money| {
        sum.checked_add(amount).expect("issuance stays within the maximum money supply")
    };
    match (operation, issuer) {
        (MonetaryOperation::Issue, Some(issuer)) => {
            let supply = state.head.supply_mut();
            supply.issued = sum(supply.issued);
            supply::mint(state, ctx, issuer, amount, details(Cause::Issue, AccountId::MINT));
            ctx.event(
                "economy.issued",
                issuer,
                format!("{} MAI were issued for {reference:?}.", InMai(amount)),
            );
        }
        (MonetaryOperation::Redeem, Some(issuer)) => {
            let supply = state.head.supply_mut();
            supply.redeemed = sum(supply.redeemed);
            supply::burn(state, ctx, issuer, amount, details(Cause::Redeem, AccountId::BURN));
            ctx.event(
                "economy.redeemed",
                issuer,
                format!("{} MAI were redeemed for {reference:?}.", InMai(amount)),
            );
        }
        (MonetaryOperation::Grant { from, to }, _) => {
            let budget = from.account();
            change(state, ctx, budget, Change::LoseBalance(amount), details(Cause::Grant, *to));
            change(state, ctx, *to, Change::GainBalance(amount), details(Cause::Grant, budget));
            ctx.event(
                "economy.granted",
                *to,
                format!("{} MAI were granted for {reference:?}.", InMai(amount)),
            );
        }
        (MonetaryOperation::Issue | MonetaryOperation::Redeem, None) => {
            unreachable!("it was checked that there is an issuer")
        }
    }
    let row = ExternalRow {
        operation: operation.clone(),
        amount,
        proposal,
        index: ctx.index,
        at_ms: ctx.now_ms,
    };
    state.ledger.external.insert(supply::external_key(reference), row);
}
