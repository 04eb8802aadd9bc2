//! Stored rows of usage.

use crate::ids::{AccountId, MachineId};
use serde::{Deserialize, Serialize};

/// The finest group for which usage is recorded.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct UsageKey {
    /// The UTC day, counted from 1970-01-01.
    pub day: u32,
    /// The account whose work or data it was.
    pub account: AccountId,
    /// The member's label, which is empty for the account's own key.
    pub member: String,
    /// The project, which may be empty.
    pub project: String,
    /// The machine, unless the usage concerns none.
    pub machine: Option<MachineId>,
}

/// Amounts of usage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageTotals {
    /// The number of submitted jobs.
    pub jobs: u64,
    /// Allocated cores, multiplied by the time in microseconds.
    pub core_us: u128,
    /// Allocated GPUs, multiplied by the time in microseconds.
    pub gpu_us: u128,
    /// The CPU time that machines have reported, in microseconds.
    pub cpu_us: u128,
    /// Stored MiB, multiplied by the time in ms.
    pub storage_mib_ms: u128,
    /// The money that was spent less the money that was returned, in minor units.
    pub cost: i128,
}

impl UsageTotals {
    /// Adds other amounts to these.
    pub const fn add(&mut self, other: &Self) {
        self.jobs = self.jobs.saturating_add(other.jobs);
        self.core_us = self.core_us.saturating_add(other.core_us);
        self.gpu_us = self.gpu_us.saturating_add(other.gpu_us);
        self.cpu_us = self.cpu_us.saturating_add(other.cpu_us);
        self.storage_mib_ms = self.storage_mib_ms.saturating_add(other.storage_mib_ms);
        self.cost = self.cost.saturating_add(other.cost);
    }
}
