//! The simulated network between coordinators, workers and clients. It delays, loses, duplicates
//! and reorders messages and supports one-way partitions. This module only decides when a message
//! arrives, and the event loop delivers it.

use super::{clock::Micros, rng::Rng};
use std::collections::BTreeSet;

/// The range of a normal message delay in microseconds, followed by the long tail that causes
/// reordering.
const DELAY_US: (u64, u64) = (150, 2_000);
const TAIL_US: (u64, u64) = (2_000, 60_000);
/// One message in this many has a delay from the long tail.
const TAIL_ONE_IN: u64 = 50;
/// The loss and duplication rates of a degraded network, in parts per million.
const BAD_LOSS_PPM: u32 = 50_000;
const BAD_DOUBLE_PPM: u32 = 20_000;
/// The loss and duplication rates of a healthy network, in parts per million.
const LOSS_PPM: u32 = 500;
const DOUBLE_PPM: u32 = 500;

/// A coordinator's node ID. Workers and clients have no address and can reach every coordinator.
pub type Address = u64;

/// The current partitions and link quality of the simulated network.
#[derive(Debug)]
pub struct Net {
    rng: Rng,
    /// The (from, to) pairs between which messages are lost.
    cut: BTreeSet<(Address, Address)>,
    bad: bool,
}

impl Net {
    /// Creates a simulated network without faults.
    pub fn new(rng: Rng) -> Self {
        Self { rng, cut: BTreeSet::new(), bad: false }
    }

    /// Returns the delay of each copy of a message that arrives between two coordinators. The
    /// result is empty if the message is lost.
    pub fn arrivals(&mut self, from: Address, to: Address) -> Vec<Micros> {
        let (loss, double) =
            if self.bad { (BAD_LOSS_PPM, BAD_DOUBLE_PPM) } else { (LOSS_PPM, DOUBLE_PPM) };
        if self.is_cut(from, to) || self.rng.chance(loss) {
            return Vec::new();
        }
        let copies = if self.rng.chance(double) { 2 } else { 1 };
        (0..copies).map(|_| self.delay()).collect()
    }

    /// Samples the delay of a message on a reliable connection.
    pub fn delay(&mut self) -> Micros {
        let one_in = if self.bad { TAIL_ONE_IN / 5 } else { TAIL_ONE_IN };
        let (low, high) = if self.rng.one_in(one_in) { TAIL_US } else { DELAY_US };
        self.rng.between(low, high)
    }

    /// Returns whether messages in this direction are currently lost.
    pub fn is_cut(&self, from: Address, to: Address) -> bool {
        self.cut.contains(&(from, to))
    }

    /// Blocks network messages from one address to another, in that direction only.
    pub fn cut(&mut self, from: Address, to: Address) {
        self.cut.insert((from, to));
    }

    /// Degrades the network or restores its quality.
    pub fn set_bad(&mut self, bad: bool) {
        self.bad = bad;
    }

    /// Removes all partitions and restores the network's quality.
    pub fn heal(&mut self) {
        self.cut.clear();
        self.bad = false;
    }
}
