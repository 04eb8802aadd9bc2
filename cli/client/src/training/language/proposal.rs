//! One possible way to run a training job, and the rule by which two of them are compared.

use super::{estimate::Estimate, selection::MachineSelection};
use matrixai_protocol::{money::estimated_cost, spec::TrainingSpec};

/// Each additional machine must shorten the time to the result by this factor.
const GAIN_PER_MACHINE_MIN: f64 = 1.03;
/// Rounds must beat step-synchronous training by this factor, because their convergence is only
/// assumed.
const ROUNDS_GAIN_MIN: f64 = 1.1;

/// A job's spec for a selection of machines, with its predicted time and cost.
#[derive(Debug, Clone)]
pub(super) struct Proposal {
    pub(super) spec: TrainingSpec,
    pub(super) selection: MachineSelection,
    pub(super) expected: Estimate,
    /// The duration in seconds for [`MachineSelection::worst_case`].
    pub(super) worst_s: f64,
    /// The time and cost of reaching the loss that step-synchronous training reaches. Proposals are
    /// compared by this estimate.
    pub(super) to_result: Estimate,
}

/// The buyer's limits on a rental, and the cluster's fee in basis points.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct SpendingLimits {
    pub(super) total: Option<u128>,
    pub(super) duration_s: Option<u64>,
    pub(super) fee_bp: u32,
}

impl SpendingLimits {
    /// Returns the cost of an hourly price over some seconds, including the fee.
    pub(super) fn with_fee(&self, price: u128, seconds: u64) -> u128 {
        estimated_cost(price.saturating_mul(u128::from(seconds) * 1_000), self.fee_bp)
    }
}

impl Proposal {
    /// Returns the number of machines that the hold must cover. A step-synchronous job may recruit
    /// one more machine as a verifier.
    fn held_machines(&self) -> u128 {
        u128::from(self.selection.machines) + u128::from(self.spec.sync.is_step())
    }

    /// Returns the highest hourly price that all machines together may have.
    pub(super) fn hourly_price_max(&self) -> u128 {
        self.selection.price_limit.saturating_mul(self.held_machines())
    }

    /// Returns the amount that a rental of this duration reserves.
    pub(super) fn hold(&self, seconds: u64, limits: &SpendingLimits) -> u128 {
        // The small extra amount covers the rounding up of each machine's rent and of the fee.
        limits.with_fee(self.hourly_price_max(), seconds) + 2 * self.held_machines() + 1
    }

    /// Returns the smallest spending limit with which the job is expected to finish.
    pub(super) fn total_needed(&self, limits: &SpendingLimits) -> u128 {
        self.hold(limits.duration_s.unwrap_or(u64::MAX).min(self.expected.seconds as u64), limits)
    }

    /// Returns the cost times the square of the time, where lower is better. Saving 1 % of the time
    /// is therefore worth 2 % of the cost.
    pub(super) fn score(&self) -> f64 {
        self.to_result.price_seconds.max(1) as f64 * self.to_result.seconds.powi(2)
    }

    /// Returns the best of the proposals, which must be in ascending order of machines.
    pub(super) fn best(
        proposals: impl IntoIterator<Item = Self>,
        limits: &SpendingLimits,
    ) -> Option<Self> {
        proposals
            .into_iter()
            .reduce(|best, next| if next.improves_on(&best, limits) { next } else { best })
    }

    fn improves_on(&self, other: &Self, limits: &SpendingLimits) -> bool {
        let (needed, other_needed) = (self.total_needed(limits), other.total_needed(limits));
        if limits.total.is_some_and(|total| needed.max(other_needed) > total) {
            return needed < other_needed;
        }
        let is_worth_its_cost =
            self.selection.machines <= other.selection.machines || self.score() <= other.score();
        self.weighted_seconds() < other.weighted_seconds() && is_worth_its_cost
    }

    fn weighted_seconds(&self) -> f64 {
        let mode = if self.spec.sync.is_step() { 1.0 } else { ROUNDS_GAIN_MIN };
        self.to_result.seconds * mode * GAIN_PER_MACHINE_MIN.powf(self.selection.machines.into())
    }
}
