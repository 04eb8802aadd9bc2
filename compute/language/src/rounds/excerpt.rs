//! The excerpt that coordinators keep of every checkpoint: 64 chunks of 1,024 parameters, on which
//! the proof's six conditions are evaluated. The artifact holds these values as little-endian f32,
//! followed by the Merkle proof that links them to the root of all weights.

use super::{
    merkle::{self, LEAF_VALUES},
    run::TrainingRun,
};
use matrixai_kernels::{Stopped, Throttle};
use matrixai_protocol::Hash;

/// The maximum size of an excerpt: 256 KiB of values, and at most 32 hashes per chunk.
pub const EXCERPT_BYTES_MAX: u64 = (256 + 64) << 10;

#[derive(Debug, Clone, PartialEq)]
pub struct Excerpt {
    /// The model parameters in [`TrainingRun::excerpt_ranges`], concatenated.
    pub numbers: Vec<f32>,
    /// The [`merkle::root`] of the weights that the excerpt was taken from.
    pub root: Hash,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("an excerpt does not have the length that its training job requires")]
pub struct BadExcerpt;

impl Excerpt {
    /// Encodes the excerpt of a checkpoint's weights as an artifact.
    ///
    /// # Errors
    /// Returns `Stopped` if the throttle cancels the computation.
    pub fn encode(
        training_run: &TrainingRun<'_>,
        weights: &[f32],
        throttle: &mut dyn Throttle,
    ) -> Result<Vec<u8>, Stopped> {
        let ranges = training_run.excerpt_ranges().into_iter();
        let numbers = ranges.flat_map(|run| &weights[run]).flat_map(|number| number.to_le_bytes());
        let proof = Self::proof(training_run, &merkle::leaves(weights, throttle)?);
        Ok(numbers.chain(proof).collect())
    }

    /// Returns the part of the artifact that follows the values, from the leaves of all weights.
    #[must_use]
    pub fn proof(training_run: &TrainingRun<'_>, leaves: &[Hash]) -> Vec<u8> {
        let ranges = training_run.excerpt_ranges();
        let indices: Vec<usize> = ranges.iter().map(|run| run.start / LEAF_VALUES).collect();
        let mut siblings = Vec::new();
        merkle::multiproof(leaves, 0, &indices, &mut siblings);
        siblings.into_flattened()
    }

    /// Parses an excerpt and computes the Merkle root that it commits to.
    ///
    /// # Errors
    /// Fails if the artifact is too short or too long.
    pub fn parse(training_run: &TrainingRun<'_>, bytes: &[u8]) -> Result<Self, BadExcerpt> {
        let ranges = training_run.excerpt_ranges();
        let count: usize = ranges.iter().map(ExactSizeIterator::len).sum();
        let (numbers, hashes) = bytes.split_at_checked(4 * count).ok_or(BadExcerpt)?;
        let numbers: Vec<f32> =
            numbers.as_chunks().0.iter().copied().map(f32::from_le_bytes).collect();
        let leaves: Vec<(usize, Hash)> = ranges
            .iter()
            .map(|run| run.start / LEAF_VALUES)
            .zip(numbers.chunks(LEAF_VALUES).map(merkle::leaf))
            .collect();
        let (siblings, []) = hashes.as_chunks() else { return Err(BadExcerpt) };
        let mut siblings = siblings.iter().copied();
        let runs = (training_run.language.trainable_parameters() as usize).div_ceil(LEAF_VALUES);
        let root =
            merkle::root_from_multiproof(0, runs, &leaves, &mut siblings).ok_or(BadExcerpt)?;
        if siblings.next().is_none() { Ok(Self { numbers, root }) } else { Err(BadExcerpt) }
    }
}
