//! Stored rows of retirement.

use crate::ids::{AgreementId, JobId, OfferId, VolumeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The limits at which the oldest closed job, ended offer, settled agreement or deleted volume retires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetirementPolicy {
    /// The time for which they stay in the state, in seconds.
    pub after_s: u32,
    /// Their greatest number.
    pub count_max: u32,
    /// Their greatest estimated size, in bytes.
    pub bytes_max: u64,
}

impl RetirementPolicy {
    /// The policy until the administrators set one.
    pub const DEFAULT: Self = Self { after_s: 86_400, count_max: 20_000, bytes_max: 16 << 20 };
    /// The greatest values that the administrators can set.
    pub const MAX: Self = Self { after_s: 30 * 86_400, count_max: 1_000_000, bytes_max: 1 << 30 };

    pub(crate) fn after_ms(self) -> u64 {
        u64::from(self.after_s).saturating_mul(1_000)
    }
}

/// Something that can retire. Variants are stored by position, so add new ones only at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) enum Retiree {
    Job(JobId),
    Offer(OfferId),
    Agreement(AgreementId),
    Volume(VolumeId),
}

/// The bookkeeping of a job whose rows are in the state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Resident {
    /// The index of the log entry that submitted the job.
    pub(crate) index: u64,
    /// The bytes that the job takes from its owner's budget.
    pub(crate) charged_bytes: u64,
    /// The ledger time until which a `Recall` keeps the job in the state, in ms.
    pub(crate) retained_ms: u64,
    /// Whether the rows are a copy from records. Such a copy may lack the rows of the record's parts.
    pub(crate) is_recalled: bool,
}

/// What the state keeps about the record of a retired machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RetiredMachine {
    /// The position of the machine's newest record.
    pub(crate) position: u64,
    /// Whether its worker has ever declared that it plays in disputes, which it cannot take back.
    pub(crate) plays_disputes: bool,
}

/// Counts over all retired jobs, for metrics.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetiredTotals {
    /// The number of jobs, by final state.
    pub jobs: BTreeMap<String, u64>,
    /// The number of finished tasks of array jobs, including failed ones.
    pub done_tasks: u64,
    /// The number of failed tasks of array jobs.
    pub failed_tasks: u64,
    /// The number of disputes, by verdict.
    pub verdicts: BTreeMap<String, u64>,
    /// The number of times that the referee has proven a machine wrong.
    pub convictions: u64,
    /// The number of times that a job left its machine without the final save of a volume.
    pub lost_saves: u64,
}
