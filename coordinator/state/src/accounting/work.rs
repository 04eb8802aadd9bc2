//! Measures the cores, GPUs and storage that work has used, and divides them among the days that it lasted.
//!
//! | work | cores and GPUs | time |
//! |---|---|---|
//! | a rental | the whole machine | the time online |
//! | a training | each of its machines | the time that it has billed or would bill |
//! | a model on an unrented machine | the whole machine | the time for which it holds leases |
//! | a task on an unrented machine | what the task has asked for | its reported running time, or else the time of its lease |

use super::User;
use crate::{
    ids::{AccountId, JobId, MachineId},
    rows::{
        accounting::{UsageKey, UsageTotals},
        agreements::AgreementRow,
        jobs::JobRow,
    },
    state::State,
};
use matrixai_protocol::calendar::{DAY_MS, day_of};

/// The most days among which one amount is divided. A machine may claim any running time.
const DAYS_MAX: u64 = 366;
const US_PER_MS: u128 = 1_000;

/// A number of cores, and of GPUs in hundredths.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Resources {
    pub(crate) cores: u64,
    pub(crate) gpus_e2: u64,
}

impl Resources {
    /// Returns what a machine has declared for jobs, or else what it has.
    pub(crate) fn of_machine(state: &State, machine: MachineId) -> Self {
        let Some(row) = state.machines.get(&machine) else { return Self::default() };
        let declared = state.arrays.cores(&machine);
        let cores = if declared > 0 { declared } else { row.inventory.cores };
        let gpus = state.machines.features().get(&machine).map_or(0, |of| u64::from(of.gpus));
        let gpus = if gpus > 0 { gpus } else { row.inventory.gpus.len() as u64 };
        Self { cores: cores.into(), gpus_e2: gpus.saturating_mul(100) }
    }

    pub(crate) const fn times(self, count: u64) -> Self {
        Self {
            cores: self.cores.saturating_mul(count),
            gpus_e2: self.gpus_e2.saturating_mul(count),
        }
    }

    pub(crate) const fn plus(self, other: Self) -> Self {
        Self {
            cores: self.cores.saturating_add(other.cores),
            gpus_e2: self.gpus_e2.saturating_add(other.gpus_e2),
        }
    }

    /// Returns the usage of these resources during a time in microseconds.
    pub(crate) fn during_us(self, us: u128) -> UsageTotals {
        UsageTotals {
            core_us: us.saturating_mul(self.cores.into()),
            gpu_us: us.saturating_mul(self.gpus_e2.into()) / 100,
            ..UsageTotals::default()
        }
    }

    pub(crate) fn during_ms(self, ms: u64) -> UsageTotals {
        self.during_us(u128::from(ms).saturating_mul(US_PER_MS))
    }
}

/// Amounts of usage, each with its group.
pub(crate) type Usage = Vec<(UsageKey, UsageTotals)>;

/// Divides amounts of time among the days of the last `span_ms`, so that the parts add up exactly.
pub(crate) fn by_day(state: &State, user: User<'_>, span_ms: u64, all: UsageTotals) -> Usage {
    let now_ms = state.now_ms();
    let from_ms = now_ms.saturating_sub(span_ms.min(DAYS_MAX.saturating_mul(DAY_MS)));
    let until = |at_ms: u64, amount: u128| {
        let part = amount.saturating_mul(at_ms.saturating_sub(from_ms).into());
        part.checked_div(now_ms.saturating_sub(from_ms).into())
    };
    let part_of = |day: u32| {
        let begin_ms = u64::from(day).saturating_mul(DAY_MS);
        let (begin_ms, end_ms) =
            (begin_ms.max(from_ms), begin_ms.saturating_add(DAY_MS).min(now_ms));
        let part = |amount: u128| {
            let ends = until(end_ms, amount).zip(until(begin_ms, amount));
            ends.map_or(amount, |(end, begin)| end.saturating_sub(begin))
        };
        let totals = UsageTotals {
            core_us: part(all.core_us),
            gpu_us: part(all.gpu_us),
            cpu_us: part(all.cpu_us),
            storage_mib_ms: part(all.storage_mib_ms),
            ..UsageTotals::default()
        };
        (user.on(day), totals)
    };
    (day_of(from_ms)..=day_of(now_ms)).map(part_of).collect()
}

/// Adds usage that has ended to the sums.
pub(crate) fn record(state: &mut State, usage: Usage) {
    usage.into_iter().for_each(|(key, totals)| state.accounting.add(key, &totals));
}

/// Returns a job's usage of one machine during the last `span_ms`.
pub(crate) fn of_job(
    state: &State,
    (job, machine): (JobId, MachineId),
    span_ms: u64,
    totals: UsageTotals,
) -> Usage {
    let user = User::of_job(state, job, Some(machine));
    user.map(|user| by_day(state, user, span_ms, totals)).unwrap_or_default()
}

/// Returns the usage of a rental that is open or closes now.
pub(crate) fn of_rental(state: &State, row: &AgreementRow) -> Usage {
    let Some(started_ms) = row.started_ms else { return Vec::new() };
    let attribution = state.attribution_of(row.id.0);
    let user = User { account: row.buyer, attribution, machine: Some(row.machine) };
    let totals = Resources::of_machine(state, row.machine).during_ms(row.earned_ms(state.now_ms()));
    by_day(state, user, state.now_ms().saturating_sub(started_ms), totals)
}

/// Returns the usage of a training that is open or closes now.
pub(crate) fn of_training(state: &State, row: &JobRow) -> Usage {
    let members = row
        .members
        .iter()
        .map(|of| (of.machine, of.trained_ms.saturating_add(of.verified_ms), of.cpu_us));
    let verifiers = row.external_verifiers.iter().map(|of| (of.machine, of.verified_ms, of.cpu_us));
    let usage = |(machine, ms, cpu_us): (MachineId, u64, u64)| {
        let totals = Resources::of_machine(state, machine).during_ms(ms);
        let span_ms = state.now_ms().saturating_sub(row.matched_ms);
        of_job(state, (row.id, machine), span_ms, UsageTotals { cpu_us: cpu_us.into(), ..totals })
    };
    members.chain(verifiers).flat_map(usage).collect()
}

/// Returns the usage of an account that has stored `mib` MiB since the ledger time `since_ms`.
pub(crate) fn of_storage(state: &State, account: AccountId, mib: u64, since_ms: u64) -> Usage {
    if mib == 0 {
        return Vec::new();
    }
    let span_ms = state.now_ms().saturating_sub(since_ms);
    let storage_mib_ms = u128::from(mib).saturating_mul(span_ms.into());
    let user = User { account, attribution: None, machine: None };
    by_day(state, user, span_ms, UsageTotals { storage_mib_ms, ..UsageTotals::default() })
}
