//! A machine's speed and its computing power, two separate metrics (protocol.md §4.3a).
//!
//! *Speed* is measured per kernel. A sample is the operation count of a verified work unit divided
//! by the ledger time from its assignment to its commitment, minus the session's round trip, and
//! the speed is the median of the last few samples. Speed determines how training jobs are split
//! and admits a machine to the market. *Power* is earned: every member of a verified unit gets the
//! same credit, whatever its hardware. Total power is all credit ever earned, and effective power
//! is recent credit (`power/effective.rs`).

pub(crate) mod effective;
mod leaderboard;
pub(crate) mod speeds;
pub(crate) mod tables;

pub use crate::rows::power::{DailyPower, EffectivePower, PowerRow, SPEED_SAMPLES, SpeedRow};
pub use effective::DAYS_KEPT;
pub use leaderboard::PowerSummary;

use crate::{
    context::Context, drilling::unconfirmed, ids::MachineId, market::index_sync,
    rows::machines::MachineRow, state::State,
};
use matrixai_protocol::drilling::{Kernel, Workload};

/// The minimum duration recorded for a benchmark work unit, in microseconds, which is the
/// resolution of the ledger's clock.
const ELAPSED_US_MIN: u64 = 1_000;

/// The number of consecutive missed units after which a machine is temporarily excluded from
/// sampling, and the initial backoff in ms. The backoff doubles up to seven times (21 hours).
const MISSED_MAX: u32 = 3;
const BACKOFF_MS: u64 = 600_000;
const BACKOFF_DOUBLINGS_MAX: u32 = 7;

pub(crate) const US_PER_MS: u64 = 1_000;
pub(crate) const US_PER_S: u128 = 1_000_000;

impl PowerRow {
    /// Returns the ledger time in ms from which the machine is sampled for work units again.
    /// Repeated misses cause exponential backoff.
    pub fn eligible_from_ms(&self) -> u64 {
        let pause = |more: u32| {
            BACKOFF_MS.checked_shl(more.min(BACKOFF_DOUBLINGS_MAX)).unwrap_or(BACKOFF_MS)
        };
        let more = self.missed.checked_sub(MISSED_MAX);
        more.map_or(0, |more| self.missed_ms.saturating_add(pause(more)))
    }

    /// Records a missed unit. Several units missed at the same moment, as when the machine is
    /// switched off, count once.
    fn miss(&mut self, now_ms: u64) {
        if self.missed == 0 || self.missed_ms != now_ms {
            (self.missed, self.missed_ms) = (self.missed.saturating_add(1), now_ms);
        }
    }

    /// Returns all the credit that the machine has ever earned for verified work, in millionths of
    /// a unit of computing power (micro-ut).
    pub fn total_micro_ut(&self) -> u128 {
        self.drilling_micro_ut.saturating_add(self.training_micro_ut)
    }

    /// Returns the effective power in units of 2^-20 ut per day, or 0 while the machine has an
    /// overdue row challenge.
    pub fn effective_power(&self, machine: Option<&MachineRow>) -> u64 {
        if machine.is_some_and(MachineRow::is_unresponsive) { 0 } else { self.effective.power }
    }

    /// Whether the machine has a reliable speed measurement for the `fgemm` matrix multiplication
    /// benchmark.
    pub(crate) fn has_fgemm(&self) -> bool {
        self.speeds.get(&Kernel::Fgemm).is_some_and(|speed| !speed.provisional())
    }
}

/// Returns a work unit's duration in microseconds: the ledger time from assignment to commitment,
/// minus the round trip. A machine can inflate its round trip by answering pings late, so at most
/// half of the time is deducted.
pub(crate) fn elapsed_us(granted_ms: u64, committed_ms: u64, round_trip_us: u64) -> u64 {
    minus_round_trip(
        committed_ms.saturating_sub(granted_ms).saturating_mul(US_PER_MS),
        round_trip_us,
    )
}

/// Subtracts the round trip from a duration in microseconds, deducting at most half.
pub(crate) fn minus_round_trip(whole_us: u64, round_trip_us: u64) -> u64 {
    whole_us
        .saturating_sub(round_trip_us.min(whole_us.checked_div(2).unwrap_or(0)))
        .max(ELAPSED_US_MIN)
}

/// Records that a machine was randomly chosen to compute a benchmark work unit.
pub(crate) fn record_sampled(state: &mut State, machine: MachineId) {
    let row = effective::row(state, machine);
    row.units_drawn = row.units_drawn.saturating_add(1);
    unconfirmed::update_newcomer(state, machine);
}

/// Records a sample of a machine's speed from an accepted benchmark work unit whose duration has
/// become known.
pub(crate) fn record_duration(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    workload: &Workload,
    elapsed_us: u64,
) {
    sample(state, machine, workload, elapsed_us);
    unconfirmed::update_newcomer(state, machine);
    index_sync::machine_changed(state, ctx, machine);
}

/// Adds a speed sample. `Program` units are ignored, because their steps differ in cost from one
/// program to another.
fn sample(state: &mut State, machine: MachineId, workload: &Workload, elapsed_us: u64) {
    if workload.kernel() == Kernel::Program {
        return;
    }
    let ops_per_s = u128::from(workload.ops())
        .saturating_mul(US_PER_S)
        .checked_div(elapsed_us.into())
        .unwrap_or(0);
    let speeds = &mut effective::row(state, machine).speeds;
    speeds.entry(workload.kernel()).or_default().add(u64::try_from(ops_per_s).unwrap_or(u64::MAX));
}

/// Credits a machine for an accepted unit and records a speed sample. A newly measured machine may
/// now match a waiting order.
pub(crate) fn record_accepted(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    workload: &Workload,
    elapsed_us: u64,
) {
    credit_drilling(state, machine, workload.credit_micro_ut());
    let row = effective::row(state, machine);
    row.units_accepted = row.units_accepted.saturating_add(1);
    if workload.kernel() == Kernel::Memwalk {
        row.memory_bytes = row.memory_bytes.max(workload.memory_bytes());
    }
    (row.consecutive_valid, row.missed) = (row.consecutive_valid.saturating_add(1), 0);
    // A benchmark work unit's duration is unknown until the machine has committed to the results of
    // the rest of its batch.
    if elapsed_us > 0 {
        sample(state, machine, workload, elapsed_us);
    }
    unconfirmed::update_newcomer(state, machine);
    index_sync::machine_changed(state, ctx, machine);
}

/// Records that a machine's benchmark result was rejected, or that the machine forfeited a
/// benchmark work unit.
pub(crate) fn record_lost(state: &mut State, machine: MachineId) {
    let row = effective::row(state, machine);
    row.units_lost = row.units_lost.saturating_add(1);
    row.consecutive_valid = 0;
}

/// Records that a machine failed to deliver or reveal its result for a benchmark work unit.
pub(crate) fn missed(state: &mut State, machine: MachineId) {
    record_lost(state, machine);
    let now_ms = state.head.now_ms();
    effective::row(state, machine).miss(now_ms);
}

/// Credits a machine for assigned work whose result matched other machines' results bit for bit.
pub(crate) fn credit_drilling(state: &mut State, machine: MachineId, micro_ut: u128) {
    effective::earn(state, machine, micro_ut, 0);
    let row = effective::row(state, machine);
    row.drilling_micro_ut = row.drilling_micro_ut.saturating_add(micro_ut);
}

/// Credits a machine for training tasks that were verified and paid.
pub(crate) fn credit_training(state: &mut State, machine: MachineId, micro_ut: u128) {
    effective::earn(state, machine, 0, micro_ut);
    let row = effective::row(state, machine);
    row.training_micro_ut = row.training_micro_ut.saturating_add(micro_ut);
}

/// Resets the effective power of a machine that was proven to have reported a wrong result.
pub(crate) fn forfeited(state: &mut State, machine: MachineId) {
    effective::forfeit(state, machine);
    if let Some(row) = state.power.rows.get_mut(&machine) {
        row.consecutive_valid = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missed_units_cause_exponential_backoff() {
        let mut row = PowerRow::default();
        (0..16).for_each(|_| row.miss(1_000));
        row.miss(2_000);
        assert_eq!((row.missed, row.eligible_from_ms()), (2, 0), "it was switched off twice");
        row.miss(3_000);
        assert_eq!(row.eligible_from_ms(), 3_000 + BACKOFF_MS);
        row.miss(4_000);
        assert_eq!(row.eligible_from_ms(), 4_000 + 2 * BACKOFF_MS);
        (0..99).for_each(|more| row.miss(5_000 + more));
        assert_eq!(row.eligible_from_ms(), 5_098 + (BACKOFF_MS << BACKOFF_DOUBLINGS_MAX));
    }

    fn speed(samples: &[u64]) -> SpeedRow {
        SpeedRow::of(samples)
    }

    #[test]
    fn the_speed_is_the_median_of_the_last_five() {
        let row = speed(&[1, 1, 100, 9, 7, 8, 10]);
        assert_eq!((row.median(), row.min(), row.max(), row.verified), (9, 7, 100, 7));
        assert!(!row.provisional());
        assert_eq!(speed(&[4, 2, 8, 6]).median(), 4);
        assert!(speed(&[4, 2, 8, 6]).provisional());
        assert_eq!(SpeedRow::default().median(), 0);
    }

    #[test]
    fn three_units_at_a_new_speed_move_the_median() {
        assert_eq!(speed(&[100, 100, 100, 100, 100, 25, 25]).median(), 100);
        assert_eq!(speed(&[100, 100, 100, 100, 100, 25, 25, 25]).median(), 25);
    }

    #[test]
    fn round_trip_is_deducted_from_the_duration() {
        assert_eq!(elapsed_us(1_000, 1_500, 20_000), 480_000);
        assert_eq!(elapsed_us(1_000, 1_001, 20_000), ELAPSED_US_MIN);
        assert_eq!(
            elapsed_us(1_000, 3_000, 2_900_000),
            1_000_000,
            "answering pings late does not make a machine seem fast"
        );
        assert_eq!(elapsed_us(2_000, 1_000, 0), ELAPSED_US_MIN);
    }
}
