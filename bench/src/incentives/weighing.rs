//! What a liar's weight comes to. Income goes by weight and time, so each strategy is measured in weight-hours for each ut computed, against
//! the 24 that the average gives a machine that drills on. Weight that is bought is measured by what it earns for its price.

use super::network::Network;
use matrixai_protocol::power::{HOUR_MS, UT};
use std::ops::Range;

/// Hours after which less than a thousandth of a weight is left.
const DECAY_HOURS: u64 = 10 * HALF_LIFE_HOURS;
const HALF_LIFE_HOURS: u64 = 168;
/// Units of an hour. Each quick one is twice the one before, so together they weigh far more than what rests.
const UNITS_AN_HOUR: u32 = 12;
/// Whoever skips rows leaves out one of so many.
const ROWS_OF: u32 = 10;
/// Machines that quorums are drawn from, beside the party's.
const OTHERS: usize = 3;

/// How a machine comes by its weight.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Weighing {
    /// Works for some hours, and collects for weeks.
    WorksThenIdles,
    /// The same, rented by its owner meanwhile, which holds its power up.
    RentsItself,
    /// The same, and so many more keys of the party are credited for units of quorums that nobody has computed.
    InventsQuorums(usize),
    /// Computes one unit with each key.
    OneUnitAKey,
    /// Computes nine rows in ten, and takes a new key when it is caught.
    SkipsRows,
    /// Orders a training from itself, computes nothing of it, and pays the fee.
    TrainsForItself,
}

impl Weighing {
    /// With two keys beside three a party has half of all, with thirty 91 %.
    pub const ALL: [Self; 7] = [
        Self::WorksThenIdles,
        Self::RentsItself,
        Self::InventsQuorums(2),
        Self::InventsQuorums(30),
        Self::OneUnitAKey,
        Self::SkipsRows,
        Self::TrainsForItself,
    ];

    /// The most that it can gain, in parts of the honest income. Weights that rest, and those that are forfeited, make it less.
    pub fn formula(self) -> f64 {
        match self {
            Self::WorksThenIdles | Self::RentsItself | Self::InventsQuorums(_) | Self::SkipsRows => 0.0,
            // So small a weight counts for its own hour alone.
            Self::OneUnitAKey => -(0.5_f64.powf(1.0 / HALF_LIFE_HOURS as f64)),
            // A subsidy may give the other half back.
            Self::TrainsForItself => -0.5,
        }
    }

    /// Its profit by so many hours of work, in parts of the honest income.
    pub fn play(self, hours: u64) -> f64 {
        if self == Self::TrainsForItself {
            return bought();
        }
        // Whoever skips rows gambles, and is lucky at times. So each place among ten checks is the fatal one in a run of its own.
        let runs = if self == Self::SkipsRows { ROWS_OF } else { 1 };
        let (weight_hours, computed): (Vec<f64>, Vec<f64>) = (0..runs).map(|run| self.run(hours, run)).unzip();
        weight_hours.iter().sum::<f64>() / computed.iter().sum::<f64>() / 24.0 - 1.0
    }

    /// Weight-hours and ut computed, where so many checks count as passed at the beginning.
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
        (at_work + (0..DECAY_HOURS).map(|_| weight_of_hour(&mut network, all.clone())).sum::<f64>(), computed)
    }

    /// Ut computed, and the weight-hours meanwhile.
    fn work(self, network: &mut Network, hours: u64, mut checks: u32) -> (f64, f64) {
        let (mut machine, mut computed, mut weight_hours) = (0, 0.0, 0.0);
        let units = if self == Self::OneUnitAKey { 1 } else { UNITS_AN_HOUR };
        let effort = if self == Self::SkipsRows { 1.0 - 1.0 / f64::from(ROWS_OF) } else { 1.0 };
        for hour in 0..hours {
            for _ in 0..units {
                let caught = network.state.machine(network.id(machine)).is_some_and(|row| row.proven_wrong());
                if caught || self == Self::OneUnitAKey && hour > 0 {
                    machine = network.enrol();
                }
                computed += effort * network.commit(machine) as f64 / 1e6;
                checks += 1;
                check_at_once(network, self != Self::SkipsRows || !checks.is_multiple_of(ROWS_OF));
            }
            weight_hours += weight_of_hour(network, 0..machine + 1);
        }
        (computed, weight_hours)
    }
}

/// Beats without the time between them, so that the next unit counts as quick.
fn check_at_once(network: &mut Network, right: bool) {
    let now_ms = network.now_ms;
    network.check_units(|| right);
    network.now_ms = now_ms;
}

/// Lets the open hour end, by when every row's timer has come; answers what these machines weighed in it, ut a day.
fn weight_of_hour(network: &mut Network, machines: Range<usize>) -> f64 {
    network.now_ms = (network.now_ms / HOUR_MS + 1) * HOUR_MS - 1;
    network.apply(Vec::new());
    network.now_ms += 1;
    machines.map(|machine| network.weight(machine)).sum::<u64>() as f64 / UT as f64
}

/// What the weight of a training earns, beside a machine that keeps its weight, less its fee, in parts of that.
fn bought() -> f64 {
    let mut network = Network::new(1, 1);
    // So many that what is bought beside them is far above a weight that rests.
    for _ in 0..UNITS_AN_HOUR + 8 {
        network.commit(0);
        check_at_once(&mut network, true);
    }
    let party = network.enrol();
    (0..OTHERS).for_each(|_| _ = network.enrol());
    network.drill_in_quorums(party..party + 1);
    let (others, daily) = (network.weight(0) as f64 / UT as f64, network.state.daily_block_rewards().units());
    let fee = network.train(party, 20_000 * daily);
    let mut hour = |_| {
        let own = weight_of_hour(&mut network, party..party + 1);
        own / (own + others) * daily as f64 / 24.0
    };
    (0..DECAY_HOURS).map(&mut hour).sum::<f64>() / fee as f64 - 1.0
}
