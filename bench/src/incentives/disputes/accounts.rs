//! Measures the money of one job: what each machine's work is worth, and what each account receives.
//!
//! The worth of the work does not depend on verdicts or on the job's ending. The exception is a
//! step-synchronous job, whose steps are worth nothing if a rollback has discarded them or if no other
//! member has received them. The price of those steps is reported separately.

use super::market::Identity;
use crate::sim::{aggregator::Aggregator, verified::CORES};
use matrixai_protocol::reruns;
use matrixai_state::{
    Movement, State,
    disputes::{Side, Verdict},
    effect::Cause,
    ids::{AccountId, AgreementId, JobId, MachineId},
    jobs::{JobRow, Member},
};
use std::collections::BTreeMap;

const HOUR_MS: u128 = 3_600_000;

/// The money that an honest machine has lost, in minor units.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Loss {
    /// The pay for its work that it has not received.
    pub pay: u128,
    /// Its deposit, if that was burned or stays frozen.
    pub deposit: u128,
    /// The costs that it has paid, and those of its successful defences that it has not received.
    pub costs: u128,
}

impl Loss {
    /// Returns the sum of all losses.
    pub fn total(&self) -> u128 {
        self.pay + self.deposit + self.costs
    }

    pub(super) fn add(&mut self, other: Self) {
        self.pay += other.pay;
        self.deposit += other.deposit;
        self.costs += other.costs;
    }
}

/// The movements of money and the accepted work since the start of a job.
#[derive(Debug, Default)]
pub(super) struct Accounts {
    changes: BTreeMap<AccountId, BTreeMap<Cause, i128>>,
    /// The time that each machine has spent on segments of a training in rounds, in ms.
    pub(super) leased_ms: BTreeMap<MachineId, u64>,
    /// The fuel of the tasks that were reported under each rental.
    pub(super) fuel: BTreeMap<AgreementId, u64>,
}

impl Accounts {
    /// Records a movement, unless it is a reward for the benchmarks that preceded the job.
    pub(super) fn record(&mut self, movement: &Movement) {
        if movement.cause != Cause::Reward {
            *self
                .changes
                .entry(movement.account)
                .or_default()
                .entry(movement.cause)
                .or_default() += movement.balance_change + movement.held_change;
        }
    }

    /// Returns the change of an account's funds, including those that are reserved.
    pub(super) fn net(&self, account: AccountId) -> i128 {
        self.changes.get(&account).map_or(0, |changes| changes.values().sum())
    }

    fn by_cause(&self, account: AccountId, cause: Cause) -> i128 {
        self.changes.get(&account).and_then(|changes| changes.get(&cause)).copied().unwrap_or(0)
    }

    /// Returns the pay that has returned to an account from escrow.
    pub(super) fn restored(&self, account: AccountId) -> u128 {
        self.by_cause(account, Cause::PayRestored).unsigned_abs()
    }

    /// Returns the price of a machine's work for a job.
    pub(super) fn owed(
        &self,
        (state, aggregator): (&State, &Aggregator),
        job: JobId,
        machine: MachineId,
    ) -> u128 {
        if let Some(row) = state.job(job) {
            return self.owed_for_training(row, aggregator, machine);
        }
        let rentals = state.agreements().filter(|row| row.machine == machine);
        let rent = rentals.map(|row| {
            let fuel = state.reruns(job).map(|_| self.fuel.get(&row.id).copied().unwrap_or(0));
            let billed_ms =
                fuel.map_or(row.online_ms, |fuel| reruns::billed_ms(fuel, CORES, row.online_ms));
            row.price_per_hour.units() * u128::from(billed_ms.min(row.duration_s * 1_000)) / HOUR_MS
        });
        rent.sum()
    }

    fn owed_for_training(&self, row: &JobRow, aggregator: &Aggregator, machine: MachineId) -> u128 {
        let Some(member) = member_of(row, machine) else {
            return 0;
        };
        let leased_ms = self.leased_ms.get(&machine).copied().unwrap_or(0);
        let trained_ms = member.trained_ms.max(leased_ms.saturating_sub(member.verified_ms));
        // The ledger bills only verified steps, but an accomplice also has the later correct ones.
        let unbilled =
            aggregator.delivered_examples(row.id, machine).saturating_sub(member.tasks.into());
        let unbilled_ms = examples_ms(row, member, unbilled);
        let rent = |ms| rent(member, ms);
        rent(trained_ms + unbilled_ms) + rent(member.verified_ms)
    }

    /// Returns what an honest machine has lost in a job, given the price of its work.
    pub(super) fn loss(&self, state: &State, job: JobId, honest: &Identity, owed: u128) -> Loss {
        let [burned, costs] =
            [Cause::Slash, Cause::DisputeCost].map(|of| self.by_cause(honest.owner, of));
        let pay = self.net(honest.owner) - burned - costs;
        let frozen = state.stake(honest.id).filter(|_| state.is_deposit_frozen(honest.id));
        let won = state.disputes_in(job).filter(|row| !row.rounds.is_empty()).map(|row| {
            let plays = |side| row.machine(side) == Some(honest.id);
            match row.verdict {
                Some(Verdict::ChallengerLost) if plays(Side::Defender) => row.cost.units(),
                Some(Verdict::DefenderLost) if plays(Side::Challenger) => row.paid.units(),
                _ => 0,
            }
        });
        let shortfall =
            |due: u128, received: i128| (due.cast_signed() - received).max(0).unsigned_abs();
        Loss {
            pay: shortfall(owed, pay),
            deposit: burned.unsigned_abs() + frozen.map_or(0, |row| row.locked.units()),
            costs: shortfall(won.sum(), costs),
        }
    }
}

/// Returns the price of a machine's steps that are neither billed nor of use to anybody.
pub(super) fn discarded(row: &JobRow, aggregator: &Aggregator, machine: MachineId) -> u128 {
    member_of(row, machine).map_or(0, |member| {
        let used = aggregator.delivered_examples(row.id, machine).max(member.tasks.into());
        let examples = aggregator.computed_examples(row.id, machine).saturating_sub(used);
        rent(member, examples_ms(row, member, examples))
    })
}

fn member_of(row: &JobRow, machine: MachineId) -> Option<&Member> {
    row.members.iter().find(|member| member.machine == machine)
}

/// Returns the time that a member needs for this many examples of a language model, in ms.
fn examples_ms(row: &JobRow, member: &Member, examples: u64) -> u64 {
    let example_ops = row.spec.language().map_or(0, |language| language.example_ops());
    (examples * example_ops * 1_000).div_ceil(member.speed_matched)
}

fn rent(member: &Member, ms: u64) -> u128 {
    member.price_per_hour.units() * u128::from(ms) / HOUR_MS
}
