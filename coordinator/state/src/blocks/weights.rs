//! Machines' weights (protocol.md §6.1), and their pay for weight and for writers' seats (§6.4).
//!
//! A weight is the plain moving average of §4.2, taken over work that cannot be obtained without
//! computing or paying for it. Every change of a weight first pays out what the old weight has
//! earned, so one addition distributes a block's reward to any number of machines.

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
    power::{DECAY_FLOOR, HOUR_MS, after_hour, from_micro},
};

impl WeightRow {
    /// Folds the elapsed hours into the average, and returns the weight including the current hour.
    fn recompute(&mut self, now_ms: u64) -> u64 {
        let hour = now_ms / HOUR_MS;
        while self.hour < hour && (self.average > DECAY_FLOOR || self.credit > 0) {
            self.average = after_hour(self.average, std::mem::take(&mut self.credit));
            self.hour = self.hour.saturating_add(1);
        }
        self.hour = hour;
        // A decaying average never quite reaches zero. It is cut off because new keys cost nothing.
        match after_hour(self.average, self.credit) {
            weight if self.credit > 0 => weight.clamp(1, WEIGHT_MAX),
            ..=DECAY_FLOOR => 0,
            weight => weight.min(WEIGHT_MAX),
        }
    }
}

impl State {
    /// Returns a machine's weight and earnings, if it has ever had a weight.
    pub fn weight(&self, machine: MachineId) -> Option<&WeightRow> {
        self.blocks.weights.get(&machine)
    }

    /// Returns all machines' weights in the election of block writers, in order of machine id.
    pub fn weights(&self) -> impl Iterator<Item = (MachineId, &WeightRow)> {
        self.blocks.weights.iter().map(|(machine, row)| (*machine, row))
    }

    /// Returns the sum of all machines' weights in the election of block writers, saturating at
    /// `u64::MAX`.
    pub fn total_weight(&self) -> u64 {
        self.blocks.chain().map_or(0, |chain| u64::try_from(chain.weight).unwrap_or(u64::MAX))
    }

    /// Returns the amount that a machine has earned by weight but has not been paid. It is paid
    /// when the weight next changes.
    pub fn unsettled(&self, row: &WeightRow) -> Money {
        let owed =
            self.blocks.chain().map_or(0, |chain| row.settled.owed(row.weight, &chain.running));
        Money::minor(owed >> FRACTION_BITS).unwrap_or(Money::MAX)
    }

    /// Returns the expected daily reward for a weight, given the current total weight and assuming
    /// that the machine writes every block that it is elected for.
    pub fn expected_daily(&self, weight: u64) -> Money {
        self.daily_block_rewards().part(weight, self.total_weight())
    }

    /// Returns a machine's election weight as it was fixed at the end of the newest block.
    pub(super) fn fixed_weight(&self, machine: MachineId) -> u64 {
        let at_cut = |row: &WeightRow| {
            if row.fixed.0 == self.blocks.newest() { row.fixed.1 } else { row.weight }
        };
        self.weight(machine).map_or(0, at_cut)
    }
}

/// Adds to a machine's election weight for benchmark work units that it computed alone, worth
/// `micro_ut` millionths of a unit of computing power.
pub(crate) fn credit_drilling(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    micro_ut: u128,
) {
    credit(state, ctx, machine, from_micro(u64::try_from(micro_ut).unwrap_or(u64::MAX)));
}

/// Credits a machine's weight with training work worth `micro_ut`, on whose pay `fee` was charged.
/// An owner can order training from itself, so the credit is capped such that its rewards cannot
/// exceed half the fee, which is the part that remains after a subsidy. That cap fails if the rewards
/// rise later, so in a backed network, where they can rise by any amount, training earns no weight.
pub(crate) fn credit_training(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    micro_ut: u128,
    fee: Money,
) {
    if state.is_backed() {
        return;
    }
    let rewards = state.daily_block_rewards().units().saturating_mul(2);
    let bought = u128::from(state.total_weight())
        .saturating_mul(fee.units())
        .checked_div(rewards)
        .unwrap_or(0);
    let done = from_micro(u64::try_from(micro_ut).unwrap_or(u64::MAX));
    credit(state, ctx, machine, done.min(u64::try_from(bought).unwrap_or(u64::MAX)));
}

fn credit(state: &mut State, ctx: &mut Context, machine: MachineId, units: u64) {
    let takes_part =
        state.machines.get(&machine).is_some_and(|row| !row.revoked && !row.proven_wrong());
    if units == 0 || !takes_part || !state.has_blocks() {
        return;
    }
    if !state.blocks.weights.contains(&machine) {
        state.blocks.weights.insert(machine, WeightRow::default());
    }
    change(state, ctx, machine, |row| row.credit = row.credit.saturating_add(units));
}

/// Performs the hourly update of a machine's weight. A machine without weight can no longer be
/// elected, and its deposit is refunded.
pub(crate) fn on_due(state: &mut State, ctx: &mut Context, machine: MachineId) {
    let Some(row) = state.blocks.weights.get_mut(&machine) else { return };
    row.due_ms = None;
    if row.weight == 0 {
        let deposit = std::mem::take(&mut row.deposit);
        if let Some(owner) =
            state.machines.get(&machine).map(|row| row.owner).filter(|_| !deposit.is_zero())
        {
            stakes::unlock(state, ctx, owner, machine, deposit);
        }
    }
    change(state, ctx, machine, |_| {});
}

/// Clears the weight of a machine that was revoked or proven wrong.
pub(crate) fn clear(state: &mut State, ctx: &mut Context, machine: MachineId) {
    if state.machines.get(&machine).is_some_and(|row| row.proven_wrong()) {
        burn_deposit(state, ctx, machine, "one of its results was proven wrong");
    }
    change(state, ctx, machine, |row| (row.average, row.credit) = (0, 0));
}

/// Pays out the reward that a machine has accrued by its weight.
pub(crate) fn settle(state: &mut State, ctx: &mut Context, machine: MachineId) {
    change(state, ctx, machine, |_| {});
}

/// Pays out a machine's accrued reward, applies a change to its row, and recomputes its weight.
fn change(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    update: impl FnOnce(&mut WeightRow),
) {
    let newest = state.blocks.newest();
    let Some(running) = state.blocks.chain().map(|chain| chain.running) else { return };
    let Some(row) = state.blocks.weights.get_mut(&machine) else { return };
    let (before, due) = (row.weight, row.settled.settle(row.weight, &running));
    if row.fixed.0 != newest {
        row.fixed = (newest, before);
    }
    row.recompute(ctx.now_ms);
    update(row);
    row.weight = row.recompute(ctx.now_ms);
    let after = row.weight;
    set_timer(state, ctx, machine);
    if let Some(chain) = state.blocks.chain_mut() {
        chain.weight = chain.weight.saturating_sub(before.into()).saturating_add(after.into());
    }
    let due =
        claim(state, machine, Money::minor(due).expect("no more is shared out than was emitted"));
    rewards::pay_for_block(state, ctx, machine, due);
}

/// Sets a row's timer for the next hour, as long as it has a weight or a deposit. The machine id
/// spreads the timers over the hour.
fn set_timer(state: &mut State, ctx: &Context, machine: MachineId) {
    let needs_timer =
        |row: &&mut WeightRow| row.due_ms.is_none() && (row.weight > 0 || !row.deposit.is_zero());
    let Some(row) = state.blocks.weights.get_mut(&machine).filter(needs_timer) else { return };
    let [a, b, c, d, ..] = machine.0;
    let spread_ms = u64::from(u32::from_le_bytes([a, b, c, d])) % HOUR_MS;
    let due_ms =
        (ctx.now_ms / HOUR_MS).saturating_add(1).saturating_mul(HOUR_MS).saturating_add(spread_ms);
    row.due_ms = Some(due_ms);
    state.timers.set(due_ms, Timer::Weight(machine));
}

/// Removes an amount from the treasury's promises, and returns the part that the machine is paid. A
/// machine that was proven wrong gets nothing.
fn claim(state: &mut State, machine: MachineId, amount: Money) -> Money {
    release(state, amount);
    let honest = state.machines.get(&machine).is_some_and(|row| !row.proven_wrong());
    let Some(row) = state.blocks.weights.get_mut(&machine).filter(|_| honest) else {
        return Money::ZERO;
    };
    row.earned = row.earned.checked_add(amount).unwrap_or(Money::MAX);
    amount
}

/// Reduces the amount that the treasury has promised to machines.
pub(super) fn release(state: &mut State, amount: Money) {
    if let Some(chain) = state.blocks.chain_mut() {
        chain.promised = chain.promised.saturating_sub(amount);
    }
}

/// Pays a machine for a writer's seat. If the machine has no deposit, the pay becomes its deposit.
pub(super) fn pay_seat(state: &mut State, ctx: &mut Context, machine: MachineId, amount: Money) {
    let amount = claim(state, machine, amount);
    let Some(owner) = state.machines.get(&machine).map(|row| row.owner) else { return };
    let Some(row) = state.blocks.weights.get_mut(&machine) else { return };
    row.seats = row.seats.saturating_add(1);
    if !row.deposit.is_zero() || amount.is_zero() {
        return rewards::pay_for_block(state, ctx, machine, amount);
    }
    row.deposit = amount;
    supply::pay_out(
        state,
        ctx,
        Budget::Treasury,
        owner,
        amount,
        Cause::Reward,
        Reference::Machine(machine),
    );
    stakes::lock(state, ctx, owner, machine, amount);
    set_timer(state, ctx, machine);
}

/// Burns the deposit that a machine holds as a block writer.
pub(super) fn burn_deposit(state: &mut State, ctx: &mut Context, machine: MachineId, reason: &str) {
    let Some(owner) = state.machines.get(&machine).map(|row| row.owner) else { return };
    let Some(row) = state.blocks.weights.get_mut(&machine).filter(|row| !row.deposit.is_zero())
    else {
        return;
    };
    let deposit = std::mem::take(&mut row.deposit);
    stakes::burn(state, ctx, owner, machine, deposit);
    ctx.event(
        "stake.slashed",
        machine,
        format!("The block writer's deposit of machine {machine} was burned: {reason}."),
    );
}
