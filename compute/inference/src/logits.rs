//! Scans of a row of logits: its maximum, its best tokens and its log-probabilities.

use crate::error::InferenceError;
use matrixai_kernels::exact::{Floats, InstructionSet};

/// The number of logits that are examined together, in loops that the compiler vectorises. The
/// softmax kernel also needs rows padded to this length.
const LANES: usize = 16;

/// Returns the number of rows of logits that exist at a time for prompts and drafts, which take 16 MiB.
pub(crate) const fn scored_rows_max(vocabulary: usize) -> usize {
    (1 << 22) / vocabulary
}

/// A token with the log-probabilities that its request asked for. These are natural logarithms and
/// come from the model's own logits, before temperature, bias, penalties and constraints.
#[derive(Debug, Clone, PartialEq)]
pub struct ScoredToken {
    pub id: u32,
    /// The token's log-probability. It is `None` if the request did not ask for it, and for the
    /// first token of a prompt.
    pub logprob: Option<f32>,
    /// The most probable tokens at this position with their log-probabilities, best first.
    pub top: Vec<(u32, f32)>,
}

impl ScoredToken {
    pub(crate) const fn unscored(id: u32) -> Self {
        Self { id, logprob: None, top: Vec::new() }
    }

    /// Scores the token `id` and the best `alternatives`.
    pub(crate) fn new(
        simd: InstructionSet,
        logits: &[f32],
        id: u32,
        alternatives: u8,
        scratch: &mut Floats,
    ) -> Result<Self, InferenceError> {
        let row = scratch.fit(logits.len().next_multiple_of(LANES));
        row[..logits.len()].copy_from_slice(logits);
        let (best, total) = simd.softmax(row, logits.len(), 1.0);
        if !(best.is_finite() && total.is_finite()) {
            return Err(InferenceError::NotFinite);
        }
        let log_total = libm::logf(total);
        let logprob = |logit: f32| (logit - best) - log_total;
        let mut top = largest(logits, alternatives.into());
        top.iter_mut().for_each(|(_, value)| *value = logprob(*value));
        Ok(Self { id, logprob: Some(logprob(logits[id as usize])), top })
    }
}

/// Returns the largest logit, or `None` if a logit is NaN or +∞.
pub(crate) fn maximum(logits: &[f32]) -> Option<f32> {
    let (mut best, mut valid) = ([f32::NEG_INFINITY; LANES], [u32::MAX; LANES]);
    let (blocks, rest) = logits.as_chunks::<LANES>();
    let mut last = [f32::NEG_INFINITY; LANES];
    last[..rest.len()].copy_from_slice(rest);
    let mut scan = |block: &[f32; LANES]| {
        for lane in 0..LANES {
            best[lane] = if block[lane] > best[lane] { block[lane] } else { best[lane] };
            valid[lane] &= if block[lane] < f32::INFINITY { u32::MAX } else { 0 };
        }
    };
    blocks.iter().for_each(&mut scan);
    scan(&last);
    (valid == [u32::MAX; LANES]).then(|| best.into_iter().fold(f32::NEG_INFINITY, f32::max))
}

/// Returns the id of the first logit that equals `value`.
pub(crate) fn first_equal(logits: &[f32], value: f32) -> Option<u32> {
    // The test of a block has no early exit, so that the compiler vectorises it.
    let contains = |block: &[f32; 4 * LANES]| block.iter().fold(false, |is, x| is | (*x == value));
    let blocks = logits.as_chunks().0;
    let start = 4 * LANES * blocks.iter().position(contains).unwrap_or(blocks.len());
    logits[start..].iter().position(|logit| *logit == value).map(|at| (start + at) as u32)
}

/// Returns the `count` largest finite logits with their ids, best first. Ties go to the lower id.
fn largest(logits: &[f32], count: usize) -> Vec<(u32, f32)> {
    let mut top: Vec<(u32, f32)> = Vec::with_capacity(count);
    if count == 0 {
        return top;
    }
    let mut floor = f32::NEG_INFINITY;
    for (id, &logit) in logits.iter().enumerate() {
        if logit > floor {
            top.truncate(count - 1);
            top.insert(top.partition_point(|(_, other)| *other >= logit), (id as u32, logit));
            floor = top.get(count - 1).map_or(floor, |(_, last)| *last);
        }
    }
    top
}
