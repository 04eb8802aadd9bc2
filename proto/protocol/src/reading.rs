//! The measurements that machines report about a language model's segments and checkpoints, in
//! addition to their hashes (§2.8).

use crate::language::ObjectiveTally;
use crate::philox::Draw;
use crate::{Hash, sha256};
use serde::{Deserialize, Serialize};

/// The maximum number of points in a segment at which the training state is hashed. Each point
/// hashes 12 bytes per trainable parameter.
pub const TRACE_POINTS_MAX: u32 = 8;
/// The minimum number of steps between two hashed points of a segment's trace.
const STRIDE_MIN: u32 = 4;
/// The number of additional segments that are replayed when one of the six plausibility conditions
/// of a proof fails.
pub const FURTHER_CHECKS: usize = 8;

/// The former name of [`TRACE_POINTS_MAX`].
#[deprecated(note = "renamed to `TRACE_POINTS_MAX`")]
pub const STATIONS_MAX: u32 = TRACE_POINTS_MAX;

/// The measurements of a checkpoint, on which all machines of a training job must agree.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredReading", into = "StoredReading")]
pub struct CheckpointReading {
    /// The SHA-256 hash of the excerpt artifact, which contains the weights that the six
    /// plausibility conditions examine.
    pub excerpt: Hash,
    /// The mean loss per token on the evaluated training examples, in millionths of a nat.
    pub loss_e6: u32,
    /// The mean loss per token on the evaluated validation examples, if there is a validation set.
    pub held_back_loss_e6: Option<u32>,
    /// The number of steps completed in the round before a weight became NaN or infinite. In that
    /// case the checkpoint repeats the previous one and ends the training.
    pub diverged_at: Option<u32>,
    /// The further measurements of DPO and GRPO.
    pub tallies: Option<CheckpointTallies>,
}

/// The sums over the examples that belong to a checkpoint of DPO or GRPO.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointTallies {
    /// The examples of the steps since the previous checkpoint.
    pub steps: ObjectiveTally,
    /// The evaluated examples, which belong to the validation set if there is one.
    pub evaluated: ObjectiveTally,
    /// The time for which the steps have waited for the buyer's rewards, in ms. The stored form of a
    /// reading has it beside this struct.
    #[serde(skip)]
    pub waited_ms: u32,
}

/// The stored form of a reading.
#[derive(Serialize, Deserialize)]
struct StoredReading {
    excerpt: Hash,
    loss_e6: u32,
    held_back_loss_e6: Option<u32>,
    rest: StoredRest,
}

/// The first two variants are encoded like the `Option` that formats 3 to 5 have in their place.
#[derive(Serialize, Deserialize)]
enum StoredRest {
    Nothing,
    Diverged(u32),
    WithTallies(Option<u32>, CheckpointTallies),
    WithWaiting(Option<u32>, CheckpointTallies, u32),
}

impl From<CheckpointReading> for StoredReading {
    fn from(reading: CheckpointReading) -> Self {
        let CheckpointReading { excerpt, loss_e6, held_back_loss_e6, diverged_at, tallies } =
            reading;
        let rest = match (diverged_at, tallies) {
            (None, None) => StoredRest::Nothing,
            (Some(steps), None) => StoredRest::Diverged(steps),
            (_, Some(tallies)) if tallies.waited_ms > 0 => {
                StoredRest::WithWaiting(diverged_at, tallies, tallies.waited_ms)
            }
            (_, Some(tallies)) => StoredRest::WithTallies(diverged_at, tallies),
        };
        Self { excerpt, loss_e6, held_back_loss_e6, rest }
    }
}

impl From<StoredReading> for CheckpointReading {
    fn from(StoredReading { excerpt, loss_e6, held_back_loss_e6, rest }: StoredReading) -> Self {
        let (diverged_at, tallies) = match rest {
            StoredRest::Nothing => (None, None),
            StoredRest::Diverged(steps) => (Some(steps), None),
            StoredRest::WithTallies(diverged_at, tallies) => (diverged_at, Some(tallies)),
            StoredRest::WithWaiting(diverged_at, tallies, waited_ms) => {
                (diverged_at, Some(CheckpointTallies { waited_ms, ..tallies }))
            }
        };
        Self { excerpt, loss_e6, held_back_loss_e6, diverged_at, tallies }
    }
}

impl CheckpointReading {
    /// Adds the tally of the steps before the checkpoint, if the training has tallies.
    #[must_use]
    pub fn with_steps(self, steps: ObjectiveTally) -> Self {
        Self { tallies: self.tallies.map(|of| CheckpointTallies { steps, ..of }), ..self }
    }

    /// Adds the time for which those steps have waited for the buyer's rewards.
    #[must_use]
    pub fn with_waiting(self, waited_ms: u32) -> Self {
        Self { tallies: self.tallies.map(|of| CheckpointTallies { waited_ms, ..of }), ..self }
    }

    /// Returns the time for which the steps before the checkpoint have waited for the buyer's rewards.
    #[must_use]
    pub fn waited_ms(&self) -> u32 {
        self.tallies.map_or(0, |of| of.waited_ms)
    }

    /// Returns the hash that replaces the outer momentum's hash in a leaf of the checkpoint chain,
    /// so that the leaf also commits to these measurements.
    #[must_use]
    pub fn bound_to(&self, momentum: &Hash) -> Hash {
        let values = [Some(self.loss_e6), self.held_back_loss_e6, self.diverged_at];
        let values = values.map(|value| value.map_or(u64::MAX, u64::from).to_le_bytes());
        let tallies = self.tallies.iter().flat_map(|of| [of.steps, of.evaluated]);
        let mut tallies: Vec<u8> = tallies.flat_map(|tally| sha256(&[&tally.to_bytes()])).collect();
        if self.waited_ms() > 0 {
            tallies.extend(self.waited_ms().to_le_bytes());
        }
        let values = values.as_flattened();
        sha256(&[b"MatrixAI/PoT/reading/v1", momentum, &self.excerpt, values, &tallies])
    }
}

/// Returns the number of steps between two hashed points of a segment's trace. The last step is
/// always hashed as well.
#[must_use]
pub fn stride(steps: u32) -> u32 {
    steps.div_ceil(TRACE_POINTS_MAX).max(STRIDE_MIN)
}

/// Returns the public fingerprint of a trace leaf. Fingerprints show where two traces diverge
/// without revealing the sealed root.
#[must_use]
pub fn mark(leaf: &Hash) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = sha256(&[b"MatrixAI/PoT/mark/v1", leaf]);
    u64::from_le_bytes([a, b, c, d, e, f, g, h])
}

/// Returns the first and last step (counted from 1) of the first interval after which two traces of
/// a segment differ.
#[must_use]
pub fn first_difference(steps: u32, claimed: &[u64], replayed: &[u64]) -> Option<(u32, u32)> {
    let point = (0..TRACE_POINTS_MAX)
        .find(|&point| claimed.get(point as usize) != replayed.get(point as usize))?;
    let before = point.saturating_mul(stride(steps));
    Some((before.saturating_add(1).min(steps), before.saturating_add(stride(steps)).min(steps)))
}

/// Samples the additional segments to replay after a plausibility condition has failed. Both the
/// segments already sampled and the result are in ascending order.
#[must_use]
pub fn further(rho: &Hash, segments: u64, sampled: &[u64]) -> Vec<u64> {
    let others = segments.saturating_sub(sampled.len() as u64);
    let count = others.min(FURTHER_CHECKS as u64) as usize;
    let indices = Draw::new(rho, 1).draw_distinct(others, count);
    let segment = |index: u64| {
        sampled.iter().fold(index, |segment, &taken| segment + u64::from(taken <= segment))
    };
    let mut further: Vec<u64> = indices.into_iter().map(segment).collect();
    further.sort_unstable();
    further
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_differing_interval_is_located() {
        assert_eq!(first_difference(240, &[1, 2, 3], &[1, 2, 3]), None);
        assert_eq!(first_difference(240, &[1, 2, 3], &[9, 9, 9]), Some((1, 30)));
        assert_eq!(first_difference(240, &[1, 2], &[1, 2, 3]), Some((61, 90)));
        assert_eq!(first_difference(10, &[1, 2, 3], &[1, 2, 9]), Some((9, 10)));
    }

    #[test]
    fn further_segments_are_new_ones() {
        assert_eq!(further(&[1; 32], 6, &[0, 2, 5]), [1, 3, 4]);
        assert_eq!(further(&[1; 32], 2, &[0, 1]), [0u64; 0]);
        for seed in 0..100 {
            let more = further(&[seed; 32], 20, &[0, 7, 8, 19]);
            assert!(more.len() == FURTHER_CHECKS && more.is_sorted_by(|a, b| a < b));
            assert!(
                more.iter().all(|segment| (1..7).contains(segment) || (9..19).contains(segment)),
                "{more:?}"
            );
        }
    }

    #[test]
    fn a_leaf_binds_every_measurement() {
        let reading = CheckpointReading {
            excerpt: [1; 32],
            loss_e6: 5,
            held_back_loss_e6: None,
            diverged_at: None,
            tallies: None,
        };
        let tally = ObjectiveTally { failures: 1, ..ObjectiveTally::default() };
        let tallies = Some(CheckpointTallies { steps: tally, evaluated: tally, waited_ms: 0 });
        let tallied = CheckpointReading { tallies, ..reading };
        let without_steps = tallied.with_steps(ObjectiveTally::default());
        assert_ne!(without_steps.bound_to(&[0; 32]), tallied.bound_to(&[0; 32]));
        assert_ne!(tallied.with_waiting(1).bound_to(&[0; 32]), tallied.bound_to(&[0; 32]));
        for other in [
            tallied,
            CheckpointReading { excerpt: [2; 32], ..reading },
            CheckpointReading { loss_e6: 4, ..reading },
            CheckpointReading { held_back_loss_e6: Some(0), ..reading },
            CheckpointReading { diverged_at: Some(0), ..reading },
        ] {
            assert_ne!(other.bound_to(&[0; 32]), reading.bound_to(&[0; 32]));
        }
    }
}
