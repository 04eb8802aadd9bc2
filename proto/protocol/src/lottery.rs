//! The election of block writers (§6.2) and the distribution of block rewards (§6.4). Writers win
//! weighted races, and all machines are paid through a running sum of the reward per unit of
//! weight.
//!
//! In each race, a ticket gives a machine of weight w the finishing time L/w, where L is
//! exponentially distributed. The minimum of several such times has the same distribution as the
//! time of one machine with their combined weight, so splitting or merging machines does not change
//! anybody's chances.

#[cfg(test)]
mod tests;

use crate::{Hash, sha256, vrf::OUTPUT_BYTES};
use serde::{Deserialize, Serialize};

/// The number of writers of a block. Each seat has its own race, because taking the top four of a
/// single race would reward splitting a machine.
pub const SEATS: usize = 4;
/// Each block writer receives `1 / SEAT_PARTS` of the block reward.
pub const SEAT_PARTS: u64 = 10;
/// The maximum weight of one machine, chosen so that its product with a logarithm fits in 128 bits.
pub const WEIGHT_MAX: u64 = 1 << 62;
/// The number of fractional bits in the fixed-point amounts of the running sum of block rewards.
pub const FRACTION_BITS: u32 = 32;
/// The number of fractional bits in a fixed-point logarithm.
const LOG_BITS: u32 = 56;
/// The cut-off time of a race, in units of 1/W for the total weight W. A seat stays empty with
/// probability 2^(−64 · share of the weight that is online).
const CUTOFF_TIME: u128 = 64;

/// Returns the randomness of an election, derived from the previous beacon value and the VRF
/// outputs of all participating voters in node order.
#[must_use]
pub fn randomness(before: &Hash, outputs: &[[u8; OUTPUT_BYTES]]) -> Hash {
    sha256(&[b"MatrixAI/PoH/draw/v1", before, outputs.as_flattened()])
}

/// Returns the VRF input for the lottery tickets that elect a block's writers.
#[must_use]
pub fn alpha(cluster_id: &Hash, number: u64, randomness: &Hash, weights_root: &Hash) -> Hash {
    sha256(&[b"MatrixAI/PoH/alpha/v1", cluster_id, &number.to_le_bytes(), randomness, weights_root])
}

/// Derives a ticket's exponentially distributed value L for each race from its VRF output.
#[must_use]
pub fn logs(output: &[u8; OUTPUT_BYTES]) -> [u64; SEATS] {
    let hash = sha256(&[b"MatrixAI/PoH/ticket/v1", output]);
    let (words, _) = hash.as_chunks();
    std::array::from_fn(|seat| log(u64::from_le_bytes(words[seat])))
}

/// Returns −log2((2U + 1) / 2^65) in units of 2^-56. Each squaring of the mantissa yields one more
/// bit of the logarithm.
fn log(uniform: u64) -> u64 {
    let odd = 2 * u128::from(uniform) + 1;
    let exponent = odd.ilog2();
    let mut mantissa = (odd << (64 - exponent)) >> 1;
    let mut logarithm = u64::from(exponent);
    for _ in 0..LOG_BITS {
        mantissa = (mantissa * mantissa) >> 63;
        let reached_two = mantissa >> 64;
        logarithm = logarithm << 1 | reached_two as u64;
        mantissa >>= reached_two;
    }
    (65 << LOG_BITS) - logarithm
}

/// A machine that competes in the race for one block writer's seat.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contender {
    pub key: [u8; 32],
    pub weight: u64,
    /// The ticket's value for this race, which is one of its [`logs`].
    pub log: u64,
}

impl Contender {
    /// Returns whether this machine's time L/w is smaller than the other's. A tie goes to the
    /// smaller key.
    #[must_use]
    pub fn beats(&self, other: &Self) -> bool {
        let scaled = |one: &Self, by: &Self| (u128::from(one.log) * u128::from(by.weight), one.key);
        scaled(self, other) < scaled(other, self)
    }

    /// Returns whether this machine finishes before the cut-off, given the total weight. About 44
    /// machines do so in each race, regardless of how many take part.
    #[must_use]
    pub fn is_promising(&self, total: u64) -> bool {
        u128::from(self.log) * u128::from(total)
            < (CUTOFF_TIME * u128::from(self.weight)) << LOG_BITS
    }
}

/// Returns a ticket's entry in each race, or `None` for the races in which it misses the cut-off.
#[must_use]
pub fn contenders(
    key: &[u8; 32],
    output: &[u8; OUTPUT_BYTES],
    weight: u64,
    total: u64,
) -> [Option<Contender>; SEATS] {
    logs(output).map(|log| {
        Some(Contender { key: *key, weight, log }).filter(|runner| runner.is_promising(total))
    })
}

/// The cumulative reward per unit of weight since genesis. The total money supply is below 2^90
/// units, so no value here reaches 2^122.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningSum {
    /// The cumulative block reward per unit of election weight, in 2^-32 units of money.
    pub sum: u128,
    /// The remainder of the last division, which is carried into the next.
    pub carried: u128,
}

impl RunningSum {
    /// Distributes an amount over a total weight. Returns `false` and changes nothing if the total
    /// weight is 0.
    pub fn raise(&mut self, amount: u128, total: u128) -> bool {
        let whole = (amount << FRACTION_BITS) + self.carried;
        let Some(each) = whole.checked_div(total) else { return false };
        *self = Self { sum: self.sum + each, carried: whole % total };
        true
    }
}

/// The point in the [`RunningSum`] up to which one machine has been paid.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RewardPosition {
    since: u128,
    /// The part of the machine's block rewards that is less than one unit of money and still
    /// unpaid, in units of 2^-32.
    fraction: u32,
}

impl RewardPosition {
    /// Returns the unpaid reward of a machine that has had this weight since its last settlement,
    /// in 2^-32 units of money.
    #[must_use]
    pub fn owed(&self, weight: u64, running: &RunningSum) -> u128 {
        u128::from(weight) * (running.sum - self.since) + u128::from(self.fraction)
    }

    /// Removes the whole units from the unpaid reward and returns them. This method must be called
    /// before the machine's weight changes.
    pub fn settle(&mut self, weight: u64, running: &RunningSum) -> u128 {
        let owed = self.owed(weight, running);
        *self = Self { since: running.sum, fraction: owed as u32 };
        owed >> FRACTION_BITS
    }
}

/// The former name of [`Contender`].
#[deprecated(note = "renamed to `Contender`")]
pub type Runner = Contender;

/// The former name of [`RewardPosition`].
#[deprecated(note = "renamed to `RewardPosition`")]
pub type Settled = RewardPosition;

/// The former name of [`contenders`].
#[deprecated(note = "renamed to `contenders`")]
#[must_use]
pub fn runners(
    key: &[u8; 32],
    output: &[u8; OUTPUT_BYTES],
    weight: u64,
    total: u64,
) -> [Option<Contender>; SEATS] {
    contenders(key, output, weight, total)
}
