//! What the network pays by itself out of the budgets that emission fills (docs/decisions/0009), bounded for each epoch.
//!
//! | budget | pays | how much in an epoch |
//! |---|---|---|
//! | campaigns | machines for the drilling units that they had verified in it, by credit | an eighth of the budget at its close |
//! | campaigns | machines for units of a campaign that somebody pays for (`drilling/purse.rs`) | what he put in for it |
//! | subsidy | sellers half of the fee on what they are paid | an eighth of the budget at its beginning |
//!
//! So a budget that gets the same each epoch comes to pay all of it, and one that gets nothing more halves in five or six. Half of a
//! fee is less than the fee: whoever rents from himself to have the subsidy loses the other half each time.

pub(crate) mod tables;

pub(crate) use crate::rows::time::Owing;
pub use crate::rows::time::Rewards;

use crate::{
    accounts::keys,
    context::Context,
    drilling::purse,
    effect::{Cause, Reference},
    ids::{AccountId, CampaignId, MachineId},
    invariants::ensure,
    ledger::{
        self,
        supply::{self, Budget},
    },
    money::Money,
    stakes,
    state::State,
};

/// An epoch pays one part in so many of a budget.
const PARTS: u64 = 8;
/// Share of a fee that goes back to whoever earned what it is on, basis points.
const SUBSIDY_BP: u32 = 5_000;
/// Machines that are paid for drilling in one entry.
const PAID_PER_ENTRY_MAX: usize = 256;

impl State {
    /// What the open epoch has come to.
    pub fn rewards(&self) -> &Rewards {
        &self.rewards.budgets
    }
}

/// What of the campaigns' budget is spoken for: purses, and what closed epochs still owe.
pub(crate) fn promised(state: &State) -> Money {
    let owing = state.rewards.epochs.iter().map(|(_, owing)| owing.left);
    owing.fold(purse::pledged(state), |sum, left| sum.checked_add(left).unwrap_or(Money::MAX))
}

/// A machine's unit was verified.
pub(crate) fn drilled(state: &mut State, machine: MachineId, micro_ut: u128) {
    // Where no emission is for campaigns there will never be anything to share.
    let all = state.rewards.budgets.drilled_micro_ut;
    let credit = u64::try_from(micro_ut).unwrap_or(u64::MAX).min(u64::MAX.saturating_sub(all));
    if state.genesis.economy.campaign_bp == 0 || credit == 0 {
        return;
    }
    state.rewards.budgets.drilled_micro_ut = all.saturating_add(credit);
    let key = (state.closed_epochs().saturating_add(1), machine);
    match state.rewards.drilled.get_mut(&key) {
        Some(sum) => *sum = sum.saturating_add(credit),
        None => {
            state.rewards.drilled.insert(key, credit);
        }
    }
}

/// An epoch is closed, and its emission is in the budgets.
pub(crate) fn epoch_closed(state: &mut State, ctx: &mut Context, epoch: u64) {
    purse::close(state, ctx);
    state.rewards.budgets.subsidy_left = ledger::balance(state, AccountId::SUBSIDY).part(1, PARTS);
    let micro_ut = std::mem::take(&mut state.rewards.budgets.drilled_micro_ut);
    if micro_ut > 0 {
        let left = ledger::balance(state, AccountId::CAMPAIGNS).saturating_sub(promised(state)).part(1, PARTS);
        state.rewards.epochs.insert(epoch, Owing { left, micro_ut });
    }
}

/// Pays for the drilling of closed epochs: a bounded number of machines in each entry, until all are paid.
pub(crate) fn pay(state: &mut State, ctx: &mut Context) {
    for _ in 0..PAID_PER_ENTRY_MAX {
        let Some(((epoch, machine), credit)) = state.rewards.drilled.first().map(|(key, credit)| (*key, *credit))
        else {
            return;
        };
        let Some(owing) = state.rewards.epochs.get_mut(&epoch) else { return };
        // Each gets its part of what is left, so the parts sum to the whole, and the last one's is the rest.
        let amount = owing.left.part(credit, owing.micro_ut);
        owing.left = owing.left.saturating_sub(amount);
        owing.micro_ut = owing.micro_ut.saturating_sub(credit);
        if owing.micro_ut == 0 {
            state.rewards.epochs.remove(&epoch);
        }
        state.rewards.drilled.remove(&(epoch, machine));
        // A machine that was proven wrong meanwhile is paid nothing.
        if let Some(owner) = state.machines.get(&machine).filter(|row| !row.proven_wrong()).map(|row| row.owner) {
            let reference = Reference::Machine(machine);
            pay_machine(state, ctx, Payment { from: Budget::Campaigns, owner, machine, amount, reference });
        }
    }
}

/// A machine is paid for a unit out of its campaign's purse, which is in the budget.
pub(crate) fn for_unit(state: &mut State, ctx: &mut Context, machine: MachineId, amount: Money, campaign: CampaignId) {
    let Some(owner) = state.machines.get(&machine).map(|row| row.owner) else { return };
    let reference = Reference::Campaign(campaign);
    pay_machine(state, ctx, Payment { from: Budget::Campaigns, owner, machine, amount, reference });
}

/// A machine is paid what the treasury owes it for blocks.
pub(crate) fn for_block(state: &mut State, ctx: &mut Context, machine: MachineId, amount: Money) {
    let Some(owner) = state.machines.get(&machine).map(|row| row.owner).filter(|_| !amount.is_zero()) else { return };
    let reference = Reference::Machine(machine);
    pay_machine(state, ctx, Payment { from: Budget::Treasury, owner, machine, amount, reference });
}

/// A machine's owner was paid so much, on which this fee was charged: a part of it comes back to him.
pub(crate) fn subsidise(
    state: &mut State,
    ctx: &mut Context,
    owner: AccountId,
    machine: MachineId,
    fee: Money,
    reference: Reference,
) {
    let left = state.rewards.budgets.subsidy_left;
    if left.is_zero() {
        return;
    }
    let amount = fee.fee_paid(SUBSIDY_BP).unwrap_or(Money::ZERO).at_most(left);
    let paid = pay_machine(state, ctx, Payment { from: Budget::Subsidy, owner, machine, amount, reference });
    state.rewards.budgets.subsidy_left = left.saturating_sub(paid);
}

struct Payment {
    from: Budget,
    owner: AccountId,
    machine: MachineId,
    amount: Money,
    reference: Reference,
}

/// Pays whomever an owner's earnings go to, but for what the machine's deposit lacks; never more than the budget has.
fn pay_machine(state: &mut State, ctx: &mut Context, payment: Payment) -> Money {
    let Payment { from, owner, machine, amount, reference } = payment;
    let cause = match from {
        Budget::Subsidy => Cause::Subsidy,
        Budget::Campaigns | Budget::Treasury => Cause::Reward,
    };
    let amount = amount.at_most(ledger::balance(state, from.account()));
    let payee = keys::payee(state, owner);
    let deposit = stakes::share(state, machine, amount);
    let own = if payee == owner { amount } else { deposit };
    supply::pay_out(state, ctx, from, owner, own, cause, reference);
    stakes::keep(state, ctx, owner, machine, deposit);
    supply::pay_out(state, ctx, from, payee, amount.saturating_sub(own), cause, reference);
    amount
}

/// Credit by machine sums to that of the epochs, and the budget has what was promised.
pub(crate) fn check(state: &State) -> Result<(), String> {
    let (promised, has) = (promised(state), ledger::balance(state, AccountId::CAMPAIGNS));
    ensure(promised <= has, || format!("{promised} of the campaigns' budget are promised, and it has {has}"))?;
    let open = state.closed_epochs().saturating_add(1);
    let of = |epoch: u64| {
        let range = (epoch, MachineId([0; 20]))..=(epoch, MachineId([0xff; 20]));
        state.rewards.drilled.range(range).fold(0u64, |sum, (_, credit)| sum.saturating_add(*credit))
    };
    let closed = state.rewards.epochs.iter().all(|(epoch, owing)| *epoch < open && of(*epoch) == owing.micro_ut);
    let known =
        state.rewards.drilled.iter().all(|((epoch, _), _)| *epoch == open || state.rewards.epochs.contains(epoch));
    ensure(closed && known && of(open) == state.rewards.budgets.drilled_micro_ut, || {
        "credit for drilling is not what will be paid for".to_owned()
    })
}
