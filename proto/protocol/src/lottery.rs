//! Who writes a block (§6.2) and who is paid for it (§6.4): races among machines by weight, and a running sum for all of them.
//!
//! A ticket gives a machine of weight w a time L/w in each race, where L is exponentially distributed. The least of several such times
//! is distributed like the time of one machine with all their weight, so splitting or merging machines changes nobody's chances.

#[cfg(test)]
mod tests;

use crate::{Hash, sha256, vrf::OUTPUT_BYTES};
use serde::{Deserialize, Serialize};

/// Writers of a block. Each is drawn by a race of its own: the first four of one race would reward splitting.
pub const SEATS: usize = 4;
/// A seat is paid one part in so many of a block's reward.
pub const SEAT_PARTS: u64 = 10;
/// Largest weight of one machine: its product with a logarithm fits 128 bits.
pub const WEIGHT_MAX: u64 = 1 << 62;
/// Bits behind a unit of money in the running sum.
pub const FRACTION_BITS: u32 = 32;
/// Bits behind the point of a logarithm.
const LOG_BITS: u32 = 56;
/// The time by which a race is over, in units of 1/W. A seat stays empty once in 2^(64 · share of the weight that is online).
const PROMISING: u128 = 64;

/// The randomness of a draw, from R of the beat before and the outputs of all present voters in order of node.
#[must_use]
pub fn randomness(before: &Hash, outputs: &[[u8; OUTPUT_BYTES]]) -> Hash {
    sha256(&[b"MatrixAI/PoH/draw/v1", before, outputs.as_flattened()])
}

/// What the tickets of a block prove.
#[must_use]
pub fn alpha(cluster_id: &Hash, number: u64, randomness: &Hash, weights_root: &Hash) -> Hash {
    sha256(&[b"MatrixAI/PoH/alpha/v1", cluster_id, &number.to_le_bytes(), randomness, weights_root])
}

/// L of a ticket in each of the races, from its VRF output.
#[must_use]
pub fn logs(output: &[u8; OUTPUT_BYTES]) -> [u64; SEATS] {
    let hash = sha256(&[b"MatrixAI/PoH/ticket/v1", output]);
    let (words, _) = hash.as_chunks();
    std::array::from_fn(|seat| log(u64::from_le_bytes(words[seat])))
}

/// −log2((2U + 1) / 2^65) in units of 2^-56. Each squaring of the mantissa gives one more bit of its logarithm.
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

/// A machine in one race.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Runner {
    pub key: [u8; 32],
    pub weight: u64,
    /// One of its ticket's [`logs`].
    pub log: u64,
}

impl Runner {
    /// Whether its L/w is smaller than the other's; of equal ones the smaller key wins.
    #[must_use]
    pub fn beats(&self, other: &Self) -> bool {
        let scaled = |one: &Self, by: &Self| (u128::from(one.log) * u128::from(by.weight), one.key);
        scaled(self, other) < scaled(other, self)
    }

    /// Whether it may win among machines of this total weight. About 44 do in a race, however many machines there are.
    #[must_use]
    pub fn is_promising(&self, total: u64) -> bool {
        u128::from(self.log) * u128::from(total) < (PROMISING * u128::from(self.weight)) << LOG_BITS
    }
}

/// A ticket in each race for which it is promising.
#[must_use]
pub fn runners(key: &[u8; 32], output: &[u8; OUTPUT_BYTES], weight: u64, total: u64) -> [Option<Runner>; SEATS] {
    logs(output).map(|log| Some(Runner { key: *key, weight, log }).filter(|runner| runner.is_promising(total)))
}

/// What one unit of weight has earned since the beginning. All money there can be is below 2^90 units, so nothing here reaches 2^122.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningSum {
    /// In 2^-32 units of money.
    pub sum: u128,
    /// What the last division left over.
    pub carried: u128,
}

impl RunningSum {
    /// Shares an amount out among a total weight; `false`, and nothing changes, if that is 0.
    pub fn raise(&mut self, amount: u128, total: u128) -> bool {
        let whole = (amount << FRACTION_BITS) + self.carried;
        let Some(each) = whole.checked_div(total) else { return false };
        *self = Self { sum: self.sum + each, carried: whole % total };
        true
    }
}

/// How far one machine has been paid of the [`RunningSum`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settled {
    since: u128,
    /// Less than a unit of money, in 2^-32.
    fraction: u32,
}

impl Settled {
    /// What a machine is owed that has had this weight since it was settled, in 2^-32 units of money.
    #[must_use]
    pub fn owed(&self, weight: u64, running: &RunningSum) -> u128 {
        u128::from(weight) * (running.sum - self.since) + u128::from(self.fraction)
    }

    /// Takes the whole units out of what it is owed. Must be called before its weight changes.
    pub fn settle(&mut self, weight: u64, running: &RunningSum) -> u128 {
        let owed = self.owed(weight, running);
        *self = Self { since: running.sum, fraction: owed as u32 };
        owed >> FRACTION_BITS
    }
}
