//! What coordinators keep of every checkpoint: 64 runs of 1,024 numbers, which the six conditions read. The artifact is these numbers as
//! little-endian f32, and behind them the hashes that lead from them to the root of all weights.

use super::{
    course::Course,
    tree::{self, RUN},
};
use matrixai_kernels::{Pace, Stopped};
use matrixai_protocol::Hash;

/// Largest excerpt: 256 KiB of numbers, and at most 32 hashes for each run.
pub const EXCERPT_BYTES_MAX: u64 = (256 + 64) << 10;

#[derive(Debug, Clone, PartialEq)]
pub struct Excerpt {
    /// Those of [`Course::shown`], end to end.
    pub numbers: Vec<f32>,
    /// [`tree::root`] of the weights that they are part of.
    pub root: Hash,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("an excerpt does not have the length that its training gives it")]
pub struct BadExcerpt;

impl Excerpt {
    /// The artifact of a checkpoint's weights.
    ///
    /// # Errors
    /// The pace said stop.
    pub fn bytes_of(course: &Course<'_>, weights: &[f32], pace: &mut dyn Pace) -> Result<Vec<u8>, Stopped> {
        let shown = course.shown();
        let places: Vec<usize> = shown.iter().map(|run| run.start / RUN).collect();
        let mut others = Vec::new();
        tree::beside(&tree::leaves(weights, pace)?, 0, &places, &mut others);
        let numbers = shown.into_iter().flat_map(|run| &weights[run]).flat_map(|number| number.to_le_bytes());
        Ok(numbers.chain(others.into_iter().flatten()).collect())
    }

    /// # Errors
    /// Too few bytes, or too many.
    pub fn parse(course: &Course<'_>, bytes: &[u8]) -> Result<Self, BadExcerpt> {
        let shown = course.shown();
        let count: usize = shown.iter().map(ExactSizeIterator::len).sum();
        let (numbers, hashes) = bytes.split_at_checked(4 * count).ok_or(BadExcerpt)?;
        let numbers: Vec<f32> = numbers.as_chunks().0.iter().copied().map(f32::from_le_bytes).collect();
        let leaves: Vec<(usize, Hash)> =
            shown.iter().map(|run| run.start / RUN).zip(numbers.chunks(RUN).map(tree::leaf)).collect();
        let (others, []) = hashes.as_chunks() else { return Err(BadExcerpt) };
        let mut others = others.iter().copied();
        let runs = (course.language.trainable_parameters() as usize).div_ceil(RUN);
        let root = tree::root_of_shown(0, runs, &leaves, &mut others).ok_or(BadExcerpt)?;
        if others.next().is_none() { Ok(Self { numbers, root }) } else { Err(BadExcerpt) }
    }
}
