//! Money that admins make and unmake.

use super::{
    Change, balance, change,
    supply::{self, REFERENCE_BYTES_MAX},
};
use crate::{
    context::{About, Context},
    effect::{Cause, Memo, Reference},
    ids::{AccountId, ProposalId},
    limits,
    money::{InMai, Money},
    outcome::Refusal,
    rewards,
    rows::{
        accounts::AccountRole,
        ledger::{Budget, Deed, ExternalRow, Supply, promised},
    },
    state::State,
};

/// Whether a deed may be done now.
///
/// # Errors
/// `bad_reference`, `reference_used`, `zero_amount`; `no_issuer`, `issue_cap`; `unknown_account`, `system_account`;
/// `insufficient_funds`.
pub(crate) fn check(state: &State, deed: &Deed, amount: Money, reference: &str) -> Result<(), Refusal> {
    if !(1..=REFERENCE_BYTES_MAX).contains(&reference.len()) {
        return Err(Refusal::BadReference);
    }
    if state.external(reference).is_some() {
        return Err(Refusal::ReferenceUsed);
    }
    if amount.is_zero() {
        return Err(Refusal::ZeroAmount);
    }
    let covered = |money: Money| if money < amount { Err(Refusal::InsufficientFunds) } else { Ok(()) };
    match deed {
        Deed::Issue => {
            state.issuer().ok_or(Refusal::NoIssuer)?;
            if may_issue(state).is_none_or(|room| room < amount) { Err(Refusal::IssueCap) } else { Ok(()) }
        }
        Deed::Redeem => covered(limits::spendable(state, state.issuer().ok_or(Refusal::NoIssuer)?)),
        Deed::Grant { from, to } => match state.accounts.get(to).map(|row| row.role) {
            None => Err(Refusal::UnknownAccount),
            Some(AccountRole::System) => Err(Refusal::SystemAccount),
            Some(AccountRole::User | AccountRole::Admin | AccountRole::Operator | AccountRole::Auditor) => {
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

/// What may be issued now: up to the cap on what is outstanding, and never so much that what genesis promises otherwise
/// would not fit into all the money there can be.
fn may_issue(state: &State) -> Option<Money> {
    let Supply { issued, redeemed, .. } = *state.head.supply();
    let outstanding = issued.saturating_sub(redeemed);
    let promised = promised(&state.genesis.economy, state.genesis.faucet_total)?;
    let room = Money::MAX.checked_sub(promised)?.checked_sub(issued)?;
    Some(state.genesis.economy.issue_max.saturating_sub(outstanding).at_most(room))
}

/// Does what [`check`] has passed on this very state.
pub(crate) fn perform(
    state: &mut State,
    ctx: &mut Context,
    deed: &Deed,
    amount: Money,
    reference: &str,
    proposal: ProposalId,
) {
    let memo = Memo::of(reference);
    let about = |cause, counterparty| About {
        cause,
        counterparty: Some(counterparty),
        reference: Some(Reference::Proposal(proposal)),
        memo: memo.as_ref(),
    };
    let issuer = state.issuer();
    let sum = |sum: Money| sum.checked_add(amount).expect("what may be issued fits all the money there can be");
    match (deed, issuer) {
        (Deed::Issue, Some(issuer)) => {
            let supply = state.head.supply_mut();
            supply.issued = sum(supply.issued);
            supply::mint(state, ctx, issuer, amount, about(Cause::Issue, AccountId::MINT));
            ctx.event("economy.issued", issuer, format!("{} MAI were issued for {reference:?}.", InMai(amount)));
        }
        (Deed::Redeem, Some(issuer)) => {
            let supply = state.head.supply_mut();
            supply.redeemed = sum(supply.redeemed);
            supply::burn(state, ctx, issuer, amount, about(Cause::Redeem, AccountId::BURN));
            ctx.event("economy.redeemed", issuer, format!("{} MAI were redeemed for {reference:?}.", InMai(amount)));
        }
        (Deed::Grant { from, to }, _) => {
            let budget = from.account();
            change(state, ctx, budget, Change::LoseBalance(amount), about(Cause::Grant, *to));
            change(state, ctx, *to, Change::GainBalance(amount), about(Cause::Grant, budget));
            ctx.event("economy.granted", *to, format!("{} MAI were granted for {reference:?}.", InMai(amount)));
        }
        (Deed::Issue | Deed::Redeem, None) => unreachable!("it was checked that there is an issuer"),
    }
    let row = ExternalRow { deed: deed.clone(), amount, proposal, index: ctx.index, at_ms: ctx.now_ms };
    state.ledger.external.insert(supply::external_key(reference), row);
}
