//! The division of a pool's income. A payment goes to the machine's payee as usual, and the pool fee
//! moves on to the operator in the same step, so the operator never holds a member's money. The fee
//! is rounded down, and the member keeps the remainder.

use crate::{
    accounts::keys,
    context::{Context, MovementDetails},
    effect::{Cause, Reference},
    ids::{AccountId, MachineId},
    ledger,
    money::Money,
    rows::{
        agreements::Earning,
        pools::{PoolIncome, PoolTerms},
    },
    state::State,
};

/// A payment that has just been made for a machine.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Payout {
    pub(crate) machine: MachineId,
    pub(crate) payee: AccountId,
    pub(crate) amount: Money,
    /// The part of the amount that is withheld for the machine's deposit and its owner's debts. The payee
    /// has the rest.
    pub(crate) deposit: Money,
}

/// Collects the fee on the pay for an agreement or job, if that was sold through a pool.
pub(crate) fn on_pay(state: &mut State, ctx: &mut Context, payout: Payout, work: Earning) {
    let Some(terms) = state.pools.sale(payout.machine, work) else { return };
    let reference = match work {
        Earning::Agreement(agreement) => Reference::Agreement(agreement),
        Earning::Job(job) => Reference::Job(job),
    };
    collect(state, ctx, payout, terms, reference);
}

/// Collects the fee on a block or drilling reward, if the machine is a member of a pool.
pub(crate) fn on_reward(
    state: &mut State,
    ctx: &mut Context,
    payout: Payout,
    reference: Reference,
) {
    let Some(pool) = state.pool_of(payout.machine) else { return };
    let terms = PoolTerms { operator: pool.operator, fee_bp: pool.reward_fee_bp(ctx.now_ms) };
    collect(state, ctx, payout, terms, reference);
}

fn collect(
    state: &mut State,
    ctx: &mut Context,
    payout: Payout,
    terms: PoolTerms,
    reference: Reference,
) {
    let Payout { machine, payee, amount, deposit } = payout;
    // The cap matters only for the last payment from a job's exhausted hold, and for a debtor.
    let received = amount.saturating_sub(deposit);
    let fee = amount.fee_paid(terms.fee_bp).unwrap_or(Money::ZERO).at_most(received);
    state.pools.record_income(terms.operator, machine, PoolIncome { gross: amount, fees: fee });
    let recipient = keys::payee(state, terms.operator);
    if !fee.is_zero() && recipient != payee {
        let (cause, reference) = (Cause::PoolFee, Some(reference));
        let details = MovementDetails { cause, counterparty: None, reference, memo: None };
        ledger::pay(state, ctx, payee, recipient, fee, details);
    }
}
