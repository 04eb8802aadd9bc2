//! Automatic rewards from the budgets that emission funds (docs/decisions/0009), limited per epoch.
//!
//! | budget | recipients | amount per epoch |
//! |---|---|---|
//! | campaigns | machines, in proportion to their verified drilling credit in the epoch | an eighth of the budget at the epoch's close |
//! | campaigns | machines that compute units of a sponsored campaign (`drilling/purse.rs`) | the sponsor's deposit |
//! | subsidy | sellers, who get half of the fee on their pay | an eighth of the budget at the epoch's start |
//!
//! A budget with a constant inflow therefore converges to paying out that inflow, and a budget
//! without inflow halves in five or six epochs. Because the subsidy is only half the fee, renting
//! one's own machine to collect it always loses money.
//!
//! A backed network pays the same recipients, but only the daily amounts in `rewards/daily.rs`.

pub(crate) mod daily;
pub(crate) mod tables;

pub use crate::rows::{ledger::DailyRewards, time::Rewards};

use crate::{
    accounts::keys,
    context::Context,
    drilling::purse,
    effect::{Cause, Reference},
    ids::{AccountId, CampaignId, MachineId},
    invariants::ensure,
    ledger::{
        self,
        pool_fees::{self, Payout},
        supply,
    },
    money::Money,
    rows::{ledger::Budget, time::UnpaidRewards},
    stakes,
    state::State,
};

/// An epoch pays out at most a budget's balance divided by this number.
const PAYOUT_DIVISOR: u64 = 8;
/// The share of a fee that is paid back to the seller as a subsidy, in basis points.
const SUBSIDY_BP: u32 = 5_000;
/// The maximum number of machines that are paid their benchmark (drilling) rewards in one log
/// entry.
const PAID_PER_ENTRY_MAX: usize = 256;

impl State {
    /// Returns the credit that machines have earned for benchmark (drilling) work in the current
    /// epoch, and the epoch's remaining subsidy.
    pub fn rewards(&self) -> &Rewards {
        &self.rewards.budgets
    }
}

/// Returns the reserved part of the campaigns budget: sponsors' purses and the unpaid rewards of
/// closed epochs.
pub(crate) fn promised(state: &State) -> Money {
    let owing = state.rewards.epochs.iter().map(|(_, owing)| owing.left);
    owing.fold(purse::pledged(state), |sum, left| sum.checked_add(left).unwrap_or(Money::MAX))
}

/// Adds the credit for a verified benchmark work unit to a machine's total for the current epoch.
pub(crate) fn record_credit(state: &mut State, machine: MachineId, micro_ut: u128) {
    // Nothing is recorded if there will be no reward to share.
    let all = state.rewards.budgets.drilled_micro_ut;
    let credit = u64::try_from(micro_ut).unwrap_or(u64::MAX).min(u64::MAX.saturating_sub(all));
    let is_rewarded = if state.is_backed() {
        !state.daily_rewards().campaigns.is_zero()
    } else {
        state.genesis.economy.campaign_bp > 0
    };
    if !is_rewarded || credit == 0 {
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

/// Sets the reward amounts for an epoch that has just closed, after its emission has reached the
/// budgets.
pub(crate) fn epoch_closed(state: &mut State, ctx: &mut Context, epoch: u64) {
    purse::close(state, ctx);
    if !state.is_backed() {
        state.rewards.budgets.subsidy_left =
            ledger::balance(state, AccountId::SUBSIDY).part(1, PAYOUT_DIVISOR);
    }
    let micro_ut = std::mem::take(&mut state.rewards.budgets.drilled_micro_ut);
    if micro_ut > 0 {
        let free = ledger::balance(state, AccountId::CAMPAIGNS).saturating_sub(promised(state));
        let left = if state.is_backed() {
            daily::accrued(state, state.daily_rewards().campaigns).at_most(free)
        } else {
            free.part(1, PAYOUT_DIVISOR)
        };
        state.rewards.epochs.insert(epoch, UnpaidRewards { left, micro_ut });
    }
}

/// Pays the benchmark (drilling) rewards of closed epochs, to a bounded number of machines per log
/// entry.
pub(crate) fn pay(state: &mut State, ctx: &mut Context) {
    for _ in 0..PAID_PER_ENTRY_MAX {
        let Some(((epoch, machine), credit)) =
            state.rewards.drilled.first().map(|(key, credit)| (*key, *credit))
        else {
            return;
        };
        let Some(owing) = state.rewards.epochs.get_mut(&epoch) else { return };
        // Each machine gets its share of what remains, so the shares sum to the total and the last
        // machine gets the rounding remainder.
        let amount = owing.left.part(credit, owing.micro_ut);
        owing.left = owing.left.saturating_sub(amount);
        owing.micro_ut = owing.micro_ut.saturating_sub(credit);
        if owing.micro_ut == 0 {
            state.rewards.epochs.remove(&epoch);
        }
        state.rewards.drilled.remove(&(epoch, machine));
        // A machine that has been proven wrong in the meantime is paid nothing.
        if let Some(owner) =
            state.machines.get(&machine).filter(|row| !row.proven_wrong()).map(|row| row.owner)
        {
            let reference = Reference::Machine(machine);
            pay_machine(
                state,
                ctx,
                Payment { from: Budget::Campaigns, owner, machine, amount, reference },
            );
        }
    }
}

/// Pays a machine for a benchmark work unit from its campaign's escrow (purse), which is part of
/// the campaigns budget.
pub(crate) fn pay_for_unit(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    amount: Money,
    campaign: CampaignId,
) {
    let Some(owner) = state.machines.get(&machine).map(|row| row.owner) else { return };
    let reference = Reference::Campaign(campaign);
    pay_machine(state, ctx, Payment { from: Budget::Campaigns, owner, machine, amount, reference });
}

/// Pays a machine its block rewards from the treasury.
pub(crate) fn pay_for_block(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    amount: Money,
) {
    let Some(owner) =
        state.machines.get(&machine).map(|row| row.owner).filter(|_| !amount.is_zero())
    else {
        return;
    };
    let reference = Reference::Machine(machine);
    pay_machine(state, ctx, Payment { from: Budget::Treasury, owner, machine, amount, reference });
}

/// Pays a machine's owner the subsidy on `fee`, which was charged on a payment for that machine.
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
    let paid = pay_machine(
        state,
        ctx,
        Payment { from: Budget::Subsidy, owner, machine, amount, reference },
    );
    state.rewards.budgets.subsidy_left = left.saturating_sub(paid);
}

struct Payment {
    from: Budget,
    owner: AccountId,
    machine: MachineId,
    amount: Money,
    reference: Reference,
}

/// Pays the owner's payout account, withholding a share if the machine's deposit is incomplete.
/// Returns the amount paid, which is capped at the budget's balance.
fn pay_machine(state: &mut State, ctx: &mut Context, payment: Payment) -> Money {
    let Payment { from, owner, machine, amount, reference } = payment;
    let cause = match from {
        Budget::Subsidy => Cause::Subsidy,
        Budget::Campaigns | Budget::Treasury => Cause::Reward,
    };
    let amount = amount.at_most(ledger::balance(state, from.account()));
    let payee = keys::payee(state, owner);
    let deposit = stakes::withheld_share(state, machine, amount);
    let own = if payee == owner { amount } else { deposit };
    supply::pay_out(state, ctx, from, owner, own, cause, reference);
    stakes::add_to_deposit(state, ctx, owner, machine, deposit);
    supply::pay_out(state, ctx, from, payee, amount.saturating_sub(own), cause, reference);
    if cause == Cause::Reward {
        pool_fees::on_reward(state, ctx, Payout { machine, payee, amount, deposit }, reference);
    }
    amount
}

/// Checks that the machines' credit sums to each epoch's total, and that the budget covers its
/// reservations.
pub(crate) fn check(state: &State) -> Result<(), String> {
    let (promised, balance) = (promised(state), ledger::balance(state, AccountId::CAMPAIGNS));
    ensure(promised <= balance, || {
        format!("{promised} of the campaigns budget is reserved, but its balance is {balance}")
    })?;
    let open = state.closed_epochs().saturating_add(1);
    let epoch_credit = |epoch: u64| {
        let range = (epoch, MachineId([0; 20]))..=(epoch, MachineId([0xff; 20]));
        state
            .rewards
            .drilled
            .range(range)
            .fold(0u64, |sum, (_, credit)| sum.saturating_add(*credit))
    };
    let closed = state
        .rewards
        .epochs
        .iter()
        .all(|(epoch, owing)| *epoch < open && epoch_credit(*epoch) == owing.micro_ut);
    let known = state
        .rewards
        .drilled
        .iter()
        .all(|((epoch, _), _)| *epoch == open || state.rewards.epochs.contains(epoch));
    ensure(closed && known && epoch_credit(open) == state.rewards.budgets.drilled_micro_ut, || {
        "the machines' drilling credit does not match the epoch totals".to_owned()
    })
}
