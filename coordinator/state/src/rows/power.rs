//! Stored rows of machines' measured speeds and earned computing power.

use matrixai_protocol::{drilling::Kernel, power::Average};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The number of verified work units over which a speed's median is taken. With fewer, the speed is
/// provisional. The number is small, so that a change of speed shows after three work units.
pub const SPEED_SAMPLES: usize = 5;

/// A machine's measured speed on one benchmark kernel.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpeedRow {
    /// The speeds of the latest verified work units in operations (for memwalk, reads) per second,
    /// oldest first. There are at most [`SPEED_SAMPLES`].
    pub samples: Vec<u64>,
    /// The total number of the machine's verified benchmark work units of this kernel.
    pub verified: u32,
}

impl SpeedRow {
    /// Returns the median of the samples (the lower one for an even count), or 0 if there are none.
    pub fn median(&self) -> u64 {
        let mut sorted = [0; SPEED_SAMPLES];
        let newest = self.samples.iter().rev().take(SPEED_SAMPLES);
        let count = sorted.iter_mut().zip(newest).map(|(place, sample)| *place = *sample).count();
        let Some(sorted) = sorted.get_mut(..count) else { return 0 };
        sorted.sort_unstable();
        let middle = count.saturating_sub(1) / 2;
        sorted.get(middle).copied().unwrap_or(0)
    }

    /// Returns the machine's slowest speed sample, or 0 if there are none.
    pub fn min(&self) -> u64 {
        self.samples.iter().copied().min().unwrap_or(0)
    }

    /// Returns the machine's fastest speed sample, or 0 if there are none.
    pub fn max(&self) -> u64 {
        self.samples.iter().copied().max().unwrap_or(0)
    }

    /// Returns whether there are too few speed samples to rely on.
    pub fn provisional(&self) -> bool {
        self.samples.len() < SPEED_SAMPLES
    }

    /// Creates a speed record with these speed samples.
    #[cfg(test)]
    pub(crate) fn of(samples: &[u64]) -> Self {
        let mut row = Self::default();
        samples.iter().for_each(|sample| row.add(*sample));
        row
    }

    pub(crate) fn add(&mut self, ops_per_s: u64) {
        if self.samples.len() >= SPEED_SAMPLES {
            self.samples.remove(0);
        }
        self.samples.push(ops_per_s);
        self.verified = self.verified.saturating_add(1);
    }
}

/// A machine's verified speeds, earned computing power and benchmark (drilling) history.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PowerRow {
    /// The machine's speed on each benchmark kernel for which it has at least one verified work
    /// unit.
    pub speeds: BTreeMap<Kernel, SpeedRow>,
    /// The total computing power that the machine has earned by benchmarks (drilling) and by
    /// bit-exact training replays, in micro-ut.
    pub drilling_micro_ut: u128,
    /// The total computing power that the machine has earned by verified training, in micro-ut.
    pub training_micro_ut: u128,
    /// The most memory that the machine has filled in a verified run of the `memwalk` memory
    /// benchmark, in bytes.
    pub memory_bytes: u64,
    /// The machine's effective computing power, a moving average of the credit that it has earned
    /// recently.
    pub effective: EffectivePower,
    /// The number of benchmark work units for which the machine was randomly selected.
    pub units_drawn: u32,
    /// The number of the machine's benchmark work units that were accepted.
    pub units_accepted: u32,
    /// The number of the machine's benchmark work units that were rejected or forfeited.
    pub units_lost: u32,
    /// The number of the machine's benchmark work units that were accepted since the last rejected
    /// or forfeited one.
    pub consecutive_valid: u32,
    /// The number of consecutive times that the machine kept other machines waiting by missing a
    /// benchmark work unit's deadline.
    pub missed: u32,
    /// The ledger time at which the machine last missed a benchmark work unit's deadline, in ms.
    pub(crate) missed_ms: u64,
}

/// A machine's effective computing power, a moving average of its credit for verified work. Values
/// are in 2^-20 ut per day.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EffectivePower {
    /// The combination of the benchmark (drilling) and training averages, under the policy that
    /// applied at the end of the last hour.
    pub power: u64,
    /// The moving average of the credit from benchmarks (drilling) and from bit-exact training
    /// replays.
    pub drilling: Average,
    /// The moving average of the credit from verified training.
    pub training: Average,
    pub(crate) open: CurrentHour,
    /// The ledger time since which the machine has been rented, in ms.
    pub(crate) rented_since_ms: Option<u64>,
    /// The ledger time of the row's timer, in ms, if it has one.
    pub(crate) due_ms: Option<u64>,
}

/// The computing power that a machine has earned in the current, unfinished hour.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CurrentHour {
    /// The hour, counted since 1970.
    pub(crate) hour: u64,
    pub(crate) drilling_micro_ut: u64,
    pub(crate) training_micro_ut: u64,
    /// The time for which the machine was rented in this hour before `rented_since_ms`, in ms.
    pub(crate) rented_ms: u64,
}

/// A machine's power averages at the end of a day, in 2^-20 ut per day. A day without a row has the
/// values of the last earlier row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DailyPower {
    /// The day, counted since 1970.
    pub day: u32,
    /// The machine's effective computing power on that day, from benchmarks and training combined.
    pub power: u64,
    /// The moving average of the machine's credit from benchmarks (drilling) on that day.
    pub drilling: u64,
    /// The moving average of the machine's credit from training on that day.
    pub training: u64,
}
