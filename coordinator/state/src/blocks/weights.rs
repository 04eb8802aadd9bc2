//! What each machine weighs (protocol.md §6.1), and what it is paid for that and for its seats (§6.4).
//!
//! A weight is the plain average of §4.2 over what cannot be had without computing or paying for it. Whatever changes a weight first pays
//! what the old one has earned, so a block's reward reaches any number of machines by one addition.

use crate::{
    context::Context,
    effect::{Cause, Reference},
    ids::MachineId,
    ledger::{stakes, supply},
    money::Money,
    rewards,
    rows::{blocks::WeightRow, ledger::Budget, time::Timer},
    state::State,
};
use matrixai_protocol::{
    lottery::{FRACTION_BITS, WEIGHT_MAX},
    power::{HOUR_MS, DECAY_FLOOR, after_hour, from_micro},
};

impl WeightRow {
    /// Closes the hours that are over, and answers the weight with the open one.
    fn weigh(&mut self, now_ms: u64) -> u64 {
        let hour = now_ms / HOUR_MS;
        while self.hour < hour && (self.average > DECAY_FLOOR || self.credit > 0) {
            self.average = after_hour(self.average, std::mem::take(&mut self.credit));
            self.hour = self.hour.saturating_add(1);
        }
        self.hour = hour;
        // An average that rests never falls to nothing, and keys are free.
        match after_hour(self.average, self.credit) {
            weight if self.credit > 0 => weight.clamp(1, WEIGHT_MAX),
            ..=DECAY_FLOOR => 0,
            weight => weight.min(WEIGHT_MAX),
        }
    }
}

impl State {
    /// What a machine weighs and has earned by it, if it ever had a weight.
    pub fn weight(&self, machine: MachineId) -> Option<&WeightRow> {
        self.blocks.weights.get(&machine)
    }

    /// The same of all, in order of machine.
    pub fn weights(&self) -> impl Iterator<Item = (MachineId, &WeightRow)> {
        self.blocks.weights.iter().map(|(machine, row)| (*machine, row))
    }

    /// The sum of all weights, or `u64::MAX` if that is less.
    pub fn total_weight(&self) -> u64 {
        self.blocks.chain().map_or(0, |chain| u64::try_from(chain.weight).unwrap_or(u64::MAX))
    }

    /// What a machine has earned by weight and is paid when that next changes.
    pub fn unsettled(&self, row: &WeightRow) -> Money {
        let owed = self.blocks.chain().map_or(0, |chain| row.settled.owed(row.weight, &chain.running));
        Money::minor(owed >> FRACTION_BITS).unwrap_or(Money::MAX)
    }

    /// What a weight may expect a day among today's, if its machine writes the blocks that it is drawn for.
    pub fn expected_daily(&self, weight: u64) -> Money {
        self.daily_block_rewards().part(weight, self.total_weight())
    }

    /// A machine's weight at the newest block's cut.
    pub(super) fn fixed_weight(&self, machine: MachineId) -> u64 {
        let at_cut = |row: &WeightRow| if row.fixed.0 == self.blocks.newest() { row.fixed.1 } else { row.weight };
        self.weight(machine).map_or(0, at_cut)
    }
}

/// A machine is credited so many micro-ut of units of its own.
pub(crate) fn drilled(state: &mut State, ctx: &mut Context, machine: MachineId, micro_ut: u128) {
    credit(state, ctx, machine, from_micro(u64::try_from(micro_ut).unwrap_or(u64::MAX)));
}

/// A machine has trained for so many micro-ut, on whose pay this fee was charged. Trainings can be ordered from oneself, so they count
/// only as far as their rewards cannot exceed half the fee, which is what a subsidy leaves of it.
pub(crate) fn trained(state: &mut State, ctx: &mut Context, machine: MachineId, micro_ut: u128, fee: Money) {
    let rewards = state.daily_block_rewards().units().saturating_mul(2);
    let bought = u128::from(state.total_weight()).saturating_mul(fee.units()).checked_div(rewards).unwrap_or(0);
    let done = from_micro(u64::try_from(micro_ut).unwrap_or(u64::MAX));
    credit(state, ctx, machine, done.min(u64::try_from(bought).unwrap_or(u64::MAX)));
}

fn credit(state: &mut State, ctx: &mut Context, machine: MachineId, units: u64) {
    let takes_part = state.machines.get(&machine).is_some_and(|row| !row.revoked && !row.proven_wrong());
    if units == 0 || !takes_part || !state.has_blocks() {
        return;
    }
    if !state.blocks.weights.contains(&machine) {
        state.blocks.weights.insert(machine, WeightRow::default());
    }
    change(state, ctx, machine, |row| row.credit = row.credit.saturating_add(units));
}

/// An hour of a machine is over. One without weight is not drawn any more, and has its deposit back.
pub(crate) fn on_due(state: &mut State, ctx: &mut Context, machine: MachineId) {
    let Some(row) = state.blocks.weights.get_mut(&machine) else { return };
    row.due_ms = None;
    if row.weight == 0 {
        let deposit = std::mem::take(&mut row.deposit);
        if let Some(owner) = state.machines.get(&machine).map(|row| row.owner).filter(|_| !deposit.is_zero()) {
            stakes::unlock(state, ctx, owner, machine, deposit);
        }
    }
    change(state, ctx, machine, |_| {});
}

/// A machine is revoked, or was proven wrong: it weighs nothing from now on.
pub(crate) fn withdrawn(state: &mut State, ctx: &mut Context, machine: MachineId) {
    if state.machines.get(&machine).is_some_and(|row| row.proven_wrong()) {
        burn_deposit(state, ctx, machine, "a result of it was proven wrong");
    }
    change(state, ctx, machine, |row| (row.average, row.credit) = (0, 0));
}

/// Settles a machine's row, changes it, and weighs it anew.
fn change(state: &mut State, ctx: &mut Context, machine: MachineId, how: impl FnOnce(&mut WeightRow)) {
    let newest = state.blocks.newest();
    let Some(running) = state.blocks.chain().map(|chain| chain.running) else { return };
    let Some(row) = state.blocks.weights.get_mut(&machine) else { return };
    let (before, due) = (row.weight, row.settled.settle(row.weight, &running));
    if row.fixed.0 != newest {
        row.fixed = (newest, before);
    }
    row.weigh(ctx.now_ms);
    how(row);
    row.weight = row.weigh(ctx.now_ms);
    let after = row.weight;
    arm(state, ctx, machine);
    if let Some(chain) = state.blocks.chain_mut() {
        chain.weight = chain.weight.saturating_sub(before.into()).saturating_add(after.into());
    }
    let due = take(state, machine, Money::minor(due).expect("no more is shared out than was emitted"));
    rewards::pay_for_block(state, ctx, machine, due);
}

/// Has a row looked at in the next hour, as long as it has something to lose or to get back. Ids spread the timers over the hour.
fn arm(state: &mut State, ctx: &Context, machine: MachineId) {
    let lives = |row: &&mut WeightRow| row.due_ms.is_none() && (row.weight > 0 || !row.deposit.is_zero());
    let Some(row) = state.blocks.weights.get_mut(&machine).filter(lives) else { return };
    let [a, b, c, d, ..] = machine.0;
    let spread_ms = u64::from(u32::from_le_bytes([a, b, c, d])) % HOUR_MS;
    let due_ms = (ctx.now_ms / HOUR_MS).saturating_add(1).saturating_mul(HOUR_MS).saturating_add(spread_ms);
    row.due_ms = Some(due_ms);
    state.timers.set(due_ms, Timer::Weight(machine));
}

/// The treasury owes so much less. Answers what a machine is paid of it: nothing, if it was proven wrong.
fn take(state: &mut State, machine: MachineId, amount: Money) -> Money {
    release(state, amount);
    let honest = state.machines.get(&machine).is_some_and(|row| !row.proven_wrong());
    let Some(row) = state.blocks.weights.get_mut(&machine).filter(|_| honest) else { return Money::ZERO };
    row.earned = row.earned.checked_add(amount).unwrap_or(Money::MAX);
    amount
}

/// So much that was promised to machines is not owed any more.
pub(super) fn release(state: &mut State, amount: Money) {
    if let Some(chain) = state.blocks.chain_mut() {
        chain.promised = chain.promised.saturating_sub(amount);
    }
}

/// Pays a machine for a seat. The pay of one that has no deposit becomes that.
pub(super) fn pay_seat(state: &mut State, ctx: &mut Context, machine: MachineId, amount: Money) {
    let amount = take(state, machine, amount);
    let Some(owner) = state.machines.get(&machine).map(|row| row.owner) else { return };
    let Some(row) = state.blocks.weights.get_mut(&machine) else { return };
    row.seats = row.seats.saturating_add(1);
    if !row.deposit.is_zero() || amount.is_zero() {
        return rewards::pay_for_block(state, ctx, machine, amount);
    }
    row.deposit = amount;
    supply::pay_out(state, ctx, Budget::Treasury, owner, amount, Cause::Reward, Reference::Machine(machine));
    stakes::lock(state, ctx, owner, machine, amount);
    arm(state, ctx, machine);
}

/// Burns the deposit that a machine has as a writer.
pub(super) fn burn_deposit(state: &mut State, ctx: &mut Context, machine: MachineId, why: &str) {
    let Some(owner) = state.machines.get(&machine).map(|row| row.owner) else { return };
    let Some(row) = state.blocks.weights.get_mut(&machine).filter(|row| !row.deposit.is_zero()) else { return };
    let deposit = std::mem::take(&mut row.deposit);
    stakes::burn(state, ctx, owner, machine, deposit);
    ctx.event("stake.slashed", machine, format!("The deposit of machine {machine} as a writer is burned: {why}."));
}
