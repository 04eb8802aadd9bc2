//! Measures the weight that dishonest strategies earn. Income is proportional to weight and time,
//! so each strategy is measured in weight-hours per ut computed, against the 24 that an honest,
//! continuously drilling machine receives. Purchased weight is measured by its earnings relative to
//! its price.

use super::network::Network;
use matrixai_protocol::power::{HOUR_MS, UT};
use std::ops::Range;

/// The number of hours after which a weight has decayed to less than a thousandth.
const DECAY_HOURS: u64 = 10 * HALF_LIFE_HOURS;
const HALF_LIFE_HOURS: u64 = 168;
/// The number of work units per hour. Each quickly finished unit doubles the size of the next, so
/// their total weight is far above the decay floor.
const UNITS_PER_HOUR: u32 = 12;
/// A cheating machine that skips rows of a benchmark computation omits one row in this many.
const SKIP_ONE_IN: u32 = 10;
/// The number of machines outside the party from which quorums are also sampled.
const OTHERS: usize = 3;

/// A strategy for acquiring election weight, which determines a machine's share of block rewards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WeightStrategy {
    /// The machine works for a few hours and then collects rewards for weeks.
    WorksThenIdles,
    /// The machine works briefly, and its owner then rents it, which suspends the decay of its
    /// power.
    RentsItself,
    /// The machine works briefly, and this many additional keys of the party are credited for
    /// quorum units that nobody computed.
    InventsQuorums(usize),
    /// The dishonest party computes only a single benchmark work unit with each machine key.
    OneUnitAKey,
    /// The machine computes nine rows in ten and switches to a new key whenever it is caught.
    SkipsRows,
    /// The owner orders a training job from its own machine, computes nothing and pays the fee.
    TrainsForItself,
}

impl WeightStrategy {
    /// All strategies. Next to three honest machines, a party with two additional keys holds half
    /// of all keys, and one with thirty holds 91 %.
    pub const ALL: [Self; 7] = [
        Self::WorksThenIdles,
        Self::RentsItself,
        Self::InventsQuorums(2),
        Self::InventsQuorums(30),
        Self::OneUnitAKey,
        Self::SkipsRows,
        Self::TrainsForItself,
    ];

    /// Returns the maximum profit as a fraction of the honest income. The decay floor and forfeited
    /// weight make the actual profit smaller.
    pub fn formula(self) -> f64 {
        match self {
            Self::WorksThenIdles
            | Self::RentsItself
            | Self::InventsQuorums(_)
            | Self::SkipsRows => 0.0,
            // Such a small weight counts only in the hour in which it was earned.
            Self::OneUnitAKey => -(0.5_f64.powf(1.0 / HALF_LIFE_HOURS as f64)),
            // A subsidy may refund the other half of the fee.
            Self::TrainsForItself => -0.5,
        }
    }

    /// Returns the profit from `hours` hours of work, as a fraction of the honest income.
    pub fn play(self, hours: u64) -> f64 {
        if self == Self::TrainsForItself {
            return purchased_weight_profit();
        }
        // Skipping rows is a gamble, so average over ten runs, each of which is caught at a
        // different one of ten checks.
        let runs = if self == Self::SkipsRows { SKIP_ONE_IN } else { 1 };
        let (weight_hours, computed): (Vec<f64>, Vec<f64>) =
            (0..runs).map(|run| self.run(hours, run)).unzip();
        weight_hours.iter().sum::<f64>() / computed.iter().sum::<f64>() / 24.0 - 1.0
    }

    /// Returns the weight-hours earned and the ut computed, with the check counter starting at
    /// `checks`.
    fn run(self, hours: u64, checks: u32) -> (f64, f64) {
        let mut network = Network::new(1, 1);
        let (computed, at_work) = self.work(&mut network, hours, checks);
        let keys = match self {
            Self::InventsQuorums(keys) => Some(keys),
            Self::RentsItself => Some(0),
            _ => None,
        };
        if let Some(keys) = keys {
            (0..keys + OTHERS).for_each(|_| _ = network.enrol());
            network.drill_in_quorums(0..1 + keys);
        }
        if self == Self::RentsItself {
            network.rent(0);
        }
        let all = 0..network.machines.len();
        (
            at_work
                + (0..DECAY_HOURS).map(|_| weight_of_hour(&mut network, all.clone())).sum::<f64>(),
            computed,
        )
    }

    /// Simulates the working phase and returns the ut computed and the weight-hours earned during
    /// it.
    fn work(self, network: &mut Network, hours: u64, mut checks: u32) -> (f64, f64) {
        let (mut machine, mut computed, mut weight_hours) = (0, 0.0, 0.0);
        let units = if self == Self::OneUnitAKey { 1 } else { UNITS_PER_HOUR };
        let effort = if self == Self::SkipsRows { 1.0 - 1.0 / f64::from(SKIP_ONE_IN) } else { 1.0 };
        for hour in 0..hours {
            for _ in 0..units {
                let caught = network
                    .state
                    .machine(network.id(machine))
                    .is_some_and(|row| row.proven_wrong());
                if caught || self == Self::OneUnitAKey && hour > 0 {
                    machine = network.enrol();
                }
                computed += effort * network.commit(machine) as f64 / 1e6;
                checks += 1;
                check_at_once(
                    network,
                    self != Self::SkipsRows || !checks.is_multiple_of(SKIP_ONE_IN),
                );
            }
            weight_hours += weight_of_hour(network, 0..machine + 1);
        }
        (computed, weight_hours)
    }
}

/// Verifies the pending benchmark work units without advancing time, so that the next unit counts
/// as quickly finished.
fn check_at_once(network: &mut Network, right: bool) {
    let now_ms = network.now_ms;
    network.check_units(|| right);
    network.now_ms = now_ms;
}

/// Advances to the end of the current hour, when all timers have fired, and returns these machines'
/// weight in that hour in ut per day.
fn weight_of_hour(network: &mut Network, machines: Range<usize>) -> f64 {
    network.now_ms = (network.now_ms / HOUR_MS + 1) * HOUR_MS - 1;
    network.apply(Vec::new());
    network.now_ms += 1;
    machines.map(|machine| network.weight(machine)).sum::<u64>() as f64 / UT as f64
}

/// Returns the rewards from the weight that a self-ordered training job buys, minus its fee, as a
/// fraction of that fee. The competitor's weight is constant.
fn purchased_weight_profit() -> f64 {
    let mut network = Network::new(1, 1);
    // The competitor computes enough benchmark work units that the purchased election weight can be
    // far above its decay floor.
    for _ in 0..UNITS_PER_HOUR + 8 {
        network.commit(0);
        check_at_once(&mut network, true);
    }
    let party = network.enrol();
    (0..OTHERS).for_each(|_| _ = network.enrol());
    network.drill_in_quorums(party..party + 1);
    let (others, daily) =
        (network.weight(0) as f64 / UT as f64, network.state.daily_block_rewards().units());
    let fee = network.train(party, 20_000 * daily);
    let mut hour = |_| {
        let own = weight_of_hour(&mut network, party..party + 1);
        own / (own + others) * daily as f64 / 24.0
    };
    (0..DECAY_HOURS).map(&mut hour).sum::<f64>() / fee as f64 - 1.0
}
