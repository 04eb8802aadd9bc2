//! Read-only leaderboards of computing power, by machine and by account.

use super::effective::DAYS_KEPT;
use crate::{
    ids::{AccountId, MachineId},
    rows::{
        machines::MachineRow,
        power::{DailyPower, PowerRow},
    },
    state::State,
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

/// The computing power of one machine, or of all machines of an account.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PowerSummary {
    /// The effective computing power, a decaying average of earned credit, in 2^-20 credit units
    /// (ut) per day.
    pub power: u64,
    /// The average credit from benchmark (drilling) work, which is one input to the effective
    /// computing power.
    pub drilling: u64,
    /// The average credit from training work, which is one input to the effective computing power.
    pub training: u64,
    /// The total credit ever earned for verified work, in millionths of a unit of computing power
    /// (micro-ut).
    pub total_micro_ut: u128,
    /// The number of machines whose computing power this summary combines.
    pub machines: u32,
}

impl PowerSummary {
    fn of(row: &PowerRow, machine: Option<&MachineRow>) -> Self {
        Self {
            power: row.effective_power(machine),
            drilling: row.effective.drilling.value,
            training: row.effective.training.value,
            total_micro_ut: row.total_micro_ut(),
            machines: 1,
        }
    }

    fn add(&mut self, other: Self) {
        self.power = self.power.saturating_add(other.power);
        self.drilling = self.drilling.saturating_add(other.drilling);
        self.training = self.training.saturating_add(other.training);
        self.total_micro_ut = self.total_micro_ut.saturating_add(other.total_micro_ut);
        self.machines = self.machines.saturating_add(other.machines);
    }
}

impl State {
    /// Returns the non-revoked machines that have earned credit, ranked by effective power and then
    /// by total power.
    pub fn leading_machines(&self) -> Vec<(MachineId, PowerSummary)> {
        let earned = self.power.rows.iter().filter(|(id, row)| {
            row.total_micro_ut() > 0
                && self.machines.get(id).is_some_and(|machine| !machine.revoked)
        });
        ranked(earned.map(|(id, row)| (*id, PowerSummary::of(row, self.machines.get(id)))))
    }

    /// Returns the accounts ranked by the combined power of their machines.
    pub fn leading_accounts(&self) -> Vec<(AccountId, PowerSummary)> {
        let mut accounts: BTreeMap<AccountId, PowerSummary> = BTreeMap::new();
        for (machine, power_summary) in self.leading_machines() {
            if let Some(row) = self.machines.get(&machine) {
                accounts.entry(row.owner).or_default().add(power_summary);
            }
        }
        ranked(accounts)
    }

    /// Returns a machine's computing power.
    pub fn power_summary(&self, machine: MachineId) -> PowerSummary {
        self.power
            .rows
            .get(&machine)
            .map(|row| PowerSummary::of(row, self.machines.get(&machine)))
            .unwrap_or_default()
    }

    /// Returns the combined power of these machines at the end of each day, oldest first.
    pub fn power_days(&self, machines: &[MachineId]) -> Vec<DailyPower> {
        let histories: Vec<&[DailyPower]> = machines
            .iter()
            .filter_map(|machine| self.power.days.get(machine))
            .map(Vec::as_slice)
            .collect();
        let days: BTreeSet<u32> = histories.iter().copied().flatten().map(|day| day.day).collect();
        let sum = |day: u32| {
            let until = |days: &&[DailyPower]| days.iter().rev().find(|of| of.day <= day).copied();
            let empty = DailyPower { day, power: 0, drilling: 0, training: 0 };
            histories.iter().filter_map(until).fold(empty, |sum, of| DailyPower {
                day,
                power: sum.power.saturating_add(of.power),
                drilling: sum.drilling.saturating_add(of.drilling),
                training: sum.training.saturating_add(of.training),
            })
        };
        days.into_iter()
            .rev()
            .take(DAYS_KEPT)
            .map(sum)
            .collect::<Vec<_>>()
            .into_iter()
            .rev()
            .collect()
    }
}

fn ranked<K: Ord + Copy>(
    all: impl IntoIterator<Item = (K, PowerSummary)>,
) -> Vec<(K, PowerSummary)> {
    let mut all: Vec<(K, PowerSummary)> = all.into_iter().collect();
    all.sort_unstable_by_key(|(id, of)| (Reverse(of.power), Reverse(of.total_micro_ut), *id));
    all
}
