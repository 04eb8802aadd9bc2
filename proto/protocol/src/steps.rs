//! Step-synchronous training (§2.10): its limits, its division into segments, and the sampling of
//! the steps that are checked.
//!
//! All machines hold the same model. In each step they divide the batch among themselves, and each
//! sums the integer gradients of its examples into a *share*. The *total* of all shares does not
//! depend on the division. A *segment* is the run of steps between two checkpoints, and takes the
//! place of a round in the ledger.

mod record;

pub use record::{
    Contribution, ShareOpening, ShareRecord, StepRecord, contributions, opening, record_hash, seal,
    segment_rewards, tallied_contributions, trace,
};

use crate::{
    Hash,
    philox::{Draw, GOLDEN, mix64},
    sha256,
};
use std::ops::Range;

/// The maximum number of machines that a step-synchronous job orders.
pub const MACHINES_MAX: u32 = 32;
/// The maximum number of members over a job's lifetime, including replacements and verifiers.
pub const MEMBERS_MAX: usize = 128;
/// The maximum number of steps in a segment.
pub const SEGMENT_STEPS_MAX: u32 = 256;
/// One step is checked in every run of at most this many steps.
pub const CHECK_INTERVAL: u32 = 16;
/// The number of segments that may be computed after the last verified checkpoint. This bounds the
/// work that a false share can spoil, and the data that machines and aggregators retain.
pub const UNVERIFIED_SEGMENTS_MAX: u32 = 3;
/// The maximum number of shares that one machine contributes to one step. A machine sends more than
/// one only if it takes over examples after it has sent its own.
pub const SHARES_PER_STEP_MAX: usize = 64;
/// The number of values in each block of a gradient but the last. Gradients are hashed and sent
/// block by block. One byte of each value then fills exactly one Zstandard block.
pub const BLOCK_VALUES: usize = 1 << 17;
/// The number of loss units in one nat. Losses are integers, so that their sum is exact too.
pub const LOSS_UNITS: u64 = 1 << 24;
/// The largest loss of one example, in loss units. It also stands for a loss that is not finite.
pub const EXAMPLE_LOSS_MAX: u64 = 1 << 48;

/// How the machines of a training job combine their work.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Synchronisation {
    /// Each machine trains alone for a round, and the weight changes are averaged (DiLoCo).
    #[default]
    Rounds,
    /// The machines sum their gradients in every step.
    Step {
        /// Whether the initial weights and the order of the examples follow from the job's seed
        /// alone. Otherwise they also depend on the job's id and the beacon.
        seeded: bool,
    },
}

impl Synchronisation {
    /// Returns whether the machines sum their gradients in every step.
    #[must_use]
    pub const fn is_step(self) -> bool {
        matches!(self, Self::Step { .. })
    }

    /// Returns the mode's name in options, job files and API messages.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Rounds => "rounds",
            Self::Step { .. } => "step",
        }
    }
}

/// Returns the largest magnitude of one example's integer gradient. It is a power of two, and small
/// enough that the total of a batch fits in 31 bits.
#[must_use]
pub const fn gradient_limit(batch: u32) -> i32 {
    (1 << 30) / batch.next_power_of_two().cast_signed()
}

/// Returns the steps of a segment that are checked, in ascending order. The segment is cut into
/// runs of nearly equal length, at most [`CHECK_INTERVAL`], and one step is sampled from each.
/// `rho` is the segment's challenge seed ([`crate::training::challenge`]).
#[must_use]
pub fn checked_steps(rho: &Hash, segment: Range<u32>) -> Vec<u32> {
    let length = segment.len() as u32;
    let runs = length.div_ceil(CHECK_INTERVAL);
    let mut rng = Draw::new(rho, 0);
    let start = |run: u32| segment.start + run * length / runs;
    (0..runs)
        .map(|run| start(run) + rng.below((start(run + 1) - start(run)).into()) as u32)
        .collect()
}

/// Returns the linear fingerprint of a step's integer gradient and loss: their inner product with
/// pseudo-random coefficients, modulo 2⁶⁴.
///
/// The fingerprints of a step's shares add up to that of its total. The coefficients follow from
/// `rho`, which is unknown until the total is committed, so a false gradient passes with a
/// probability of about 2⁻³² at most.
#[must_use]
pub fn fingerprint(rho: &Hash, step: u32, gradient: &[i32], loss: u64) -> u64 {
    let values = gradient.iter().map(|&value| i64::from(value).cast_unsigned()).chain([loss]);
    partial_fingerprint(rho, step, 0, values)
}

/// Returns the part of a [`fingerprint`] that belongs to the values from position `first` on.
#[must_use]
pub fn partial_fingerprint(
    rho: &Hash,
    step: u32,
    first: u64,
    values: impl Iterator<Item = u64>,
) -> u64 {
    let seed = sha256(&[b"MatrixAI/PoT/fingerprint/v1", rho, &step.to_le_bytes()]);
    let mut counter = Draw::new(&seed, 0).next_u64().wrapping_add(GOLDEN.wrapping_mul(first));
    values.fold(0, |sum: u64, value| {
        counter = counter.wrapping_add(GOLDEN);
        sum.wrapping_add(mix64(counter).wrapping_mul(value))
    })
}

/// Returns the hash that an aggregator signs for a step. `records` is the [`record_hash`] of the
/// segment's steps up to this one, and `epoch` is the number of rollbacks so far.
#[must_use]
pub fn statement(cluster_id: &Hash, job: &[u8; 20], epoch: u32, records: &Hash) -> Hash {
    sha256(&[b"MatrixAI/PoT/aggregated/v1", cluster_id, job, &epoch.to_le_bytes(), records])
}

/// Returns the salt of a machine's example digests in a step. A digest from another job, machine or
/// step is useless, even if the gradient is the same.
#[must_use]
pub fn digest_salt(job: &[u8; 20], machine: &[u8; 20], step: u32) -> Hash {
    sha256(&[b"MatrixAI/PoT/digest/v1", job, machine, &step.to_le_bytes()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_total_of_a_batch_fits_in_an_i32() {
        for batch in [1, 2, 3, 16, 17, crate::spec::BATCH_MAX] {
            assert!(i64::from(gradient_limit(batch)) * i64::from(batch) <= 1 << 30);
        }
        assert_eq!(gradient_limit(12), 1 << 26);
    }

    #[test]
    fn one_step_is_checked_in_each_run_and_all_equally_often() {
        let mut counts = [0u32; 40];
        for seed in 0..4000u32 {
            let steps = checked_steps(&sha256(&[&seed.to_le_bytes()]), 100..140);
            assert!(matches!(steps[..], [100..113, 113..126, 126..140]), "{steps:?}");
            steps.into_iter().for_each(|step| counts[step as usize - 100] += 1);
        }
        // The expected counts are 286 and 308, with a standard deviation of 17.
        assert!(counts.iter().all(|count| (200..395).contains(count)), "{counts:?}");
        assert_eq!(checked_steps(&[0; 32], 7..8), [7]);
        assert_eq!(checked_steps(&[0; 32], 7..7), [0u32; 0]);
    }

    #[test]
    fn fingerprints_are_linear_and_depend_on_every_input() {
        let of = |gradient: &[i32], loss| fingerprint(&[1; 32], 5, gradient, loss);
        let total = of(&[4, -7, 0], 30);
        assert_eq!(of(&[1, -9, 6], 10).wrapping_add(of(&[3, 2, -6], 20)), total);
        for other in [
            of(&[4, -7, 1], 30),
            of(&[-7, 4, 0], 30),
            of(&[4, -7, 0], 31),
            fingerprint(&[2; 32], 5, &[4, -7, 0], 30),
            fingerprint(&[1; 32], 6, &[4, -7, 0], 30),
        ] {
            assert_ne!(other, total);
        }
    }
}
