//! Integer gradients for step-synchronous training (§2.10). Each example's gradient is rounded
//! under a scale that all machines share, so that a batch's sum does not depend on how the batch is
//! divided. `reference/rounding.rs` defines the results.

use super::{costs::HEAVY, store::ParameterStore};
use crate::{
    objective::{ObjectiveExample, ObjectiveOutcome},
    tokens::{Example, TokenDataset},
};
use matrixai_kernels::{
    Stopped,
    exact::{GradientScale, PIECE, PoolScope, Rounding},
    gpu::exact::ExampleDither,
};
use matrixai_model::plan::{Plan, TensorInfo};
use matrixai_protocol::{
    Hash, Sha256,
    language::ObjectiveTally,
    philox::mix64,
    sha256,
    steps::{BLOCK_VALUES, EXAMPLE_LOSS_MAX, LOSS_UNITS, gradient_limit},
};
use std::{
    ops::Range,
    sync::atomic::{AtomicU32, Ordering},
};

/// The size of an integer step relative to the expected magnitude of one example's gradient.
const COARSENESS: f32 = 0.5;
/// The scale of a tensor whose last gradient was zero, which is 2⁻²⁶.
const INITIAL_SCALE: f32 = f32::from_bits((127 - 26) << 23);
/// The finest scale, which is 2⁻⁶⁰.
const SCALE_MIN: f32 = f32::from_bits((127 - 60) << 23);
/// A second moment counts as at least this fraction of its tensor's mean, and at least 2⁻¹⁰⁰.
pub(super) const FLOOR_FRACTION: f32 = 1.0 / 4096.0;
pub(super) const FLOOR_MIN: f32 = f32::from_bits((127 - 100) << 23);
/// The number of values that a thread rounds at a time.
const RUN_VALUES: usize = 4 * PIECE;

/// The place of an example in the training, on which its integer gradient depends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExamplePlace {
    /// The step, counted from 0.
    pub step: u32,
    /// The example's position in the step's batch.
    pub position: u32,
    /// The number of examples in the batch.
    pub examples: u32,
    /// The number of the batch's tokens that contribute to the loss.
    pub loss_tokens: usize,
}

/// The results of one example besides its gradient.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExampleOutcome {
    /// The example's part of the batch's mean loss, in [`matrixai_protocol::steps::LOSS_UNITS`] per
    /// nat.
    pub loss: u64,
    /// The salted digest of the unrounded gradient.
    pub digest: Hash,
    pub tally: ObjectiveTally,
}

/// An example with everything else on which its integer gradient depends.
#[derive(Debug, Clone, Copy)]
pub enum PlacedExample<'a> {
    Sequence(Example<'a>, ExamplePlace),
    /// An example of DPO or GRPO, with its dataset.
    Objective(ObjectiveExample<'a>, ExamplePlace, &'a TokenDataset),
}

impl PlacedExample<'_> {
    #[must_use]
    pub const fn place(&self) -> ExamplePlace {
        let (Self::Sequence(_, place) | Self::Objective(_, place, _)) = *self;
        place
    }
}

impl<'a> From<(Example<'a>, ExamplePlace)> for PlacedExample<'a> {
    fn from((example, place): (Example<'a>, ExamplePlace)) -> Self {
        Self::Sequence(example, place)
    }
}

impl ExampleOutcome {
    /// Returns the outcome of an example of DPO or GRPO in a batch of `examples`, from the digest of its
    /// gradient.
    #[must_use]
    pub fn of_objective(outcome: &ObjectiveOutcome, examples: u32, digest: &Hash) -> Self {
        let (loss, tally) = (loss_units(outcome.loss / f64::from(examples)), outcome.tally);
        Self { loss, digest: sha256(&[digest, &outcome.witness]), tally }
    }
}

fn loss_units(loss: f64) -> u64 {
    // `min` ignores a NaN, so a loss that is not a number counts as the largest one.
    (loss * LOSS_UNITS as f64).min(EXAMPLE_LOSS_MAX as f64).round() as u64
}

impl ExamplePlace {
    #[must_use]
    pub fn new(step: u32, batch: &[Example<'_>], position: u32) -> Self {
        let loss_tokens = batch.iter().map(Example::loss_tokens).sum();
        Self { step, position, examples: batch.len() as u32, loss_tokens }
    }

    /// Returns the constants with which the example's gradient is rounded, from the parameter at
    /// position `first` on.
    pub(super) fn dither(&self, salt: &Hash, first: usize) -> ExampleDither {
        let Self { step, position, examples: batch, .. } = *self;
        let stratum = (u64::from(position) << 32) / u64::from(batch);
        ExampleDither {
            batch,
            limit: gradient_limit(batch).cast_unsigned(),
            dither: (mix64(step.into()) >> 32).wrapping_add(stratum) as u32,
            key: u32::from_le_bytes([salt[0], salt[1], salt[2], salt[3]]),
            first: first as u32,
        }
    }

    /// Converts the sum of the example's token losses in nats to [`ExampleOutcome::loss`].
    #[must_use]
    pub fn loss_units(&self, loss: f64) -> u64 {
        loss_units(loss / self.loss_tokens as f64)
    }
}

/// The two values from which, with AdamW's second moment v, a tensor's scales are computed.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct TensorLevel {
    /// The smallest value that v counts as.
    pub(super) floor: f32,
    /// The tensor's mean of (last gradient)² / v. AdamW remembers large early gradients for a long
    /// time, so v gives only the shape of the scales, and this their level.
    pub(super) level: f32,
}

/// A run of consecutive values that lies within one tensor.
#[derive(Debug, Clone)]
struct Run {
    /// The tensor's index in the layout.
    tensor: usize,
    range: Range<usize>,
}

/// A block of the gradient, which is the unit in which it is sent.
#[derive(Debug, Clone)]
struct Block {
    /// The stage of the backward pass after which all of the block's tensors are complete.
    stage: usize,
    runs: Vec<Run>,
}

/// The state and the tables with which a model's gradients are rounded.
#[derive(Debug, Clone)]
pub(super) struct Rounder {
    pub(super) levels: Vec<TensorLevel>,
    /// The position of the store's first trainable parameter among those of the whole model, on
    /// which the dither depends. Only a pipeline stage starts elsewhere than at 0.
    pub(super) offset: usize,
    blocks: Vec<Block>,
}

/// The rounding of one example's gradient, which advances with the backward pass.
pub(super) struct ExampleRounding<'a> {
    rounder: &'a Rounder,
    second: &'a [f32],
    constants: ExampleDither,
    digests: Vec<AtomicU32>,
}

impl TensorLevel {
    /// Returns the constants for a run of the tensor that starts `offset` parameters after the
    /// first one of `constants`.
    pub(super) fn rounding(self, constants: ExampleDither, offset: usize) -> Rounding {
        let ExampleDither { batch, limit, dither, key, first } = constants;
        let first = first.wrapping_add(offset as u32);
        Rounding { scale: self.scale(batch), limit: limit.cast_signed(), dither, key, first }
    }

    pub(super) fn scale(self, batch: u32) -> GradientScale {
        if self.level > 0.0 {
            let factor = COARSENESS * (self.level / batch as f32).sqrt();
            GradientScale { floor: self.floor, factor, finest: SCALE_MIN }
        } else {
            GradientScale { floor: 0.0, factor: 0.0, finest: INITIAL_SCALE }
        }
    }
}

impl Rounder {
    pub(super) fn new(plan: &Plan, store: &ParameterStore) -> Self {
        let empty = Block { stage: 0, runs: Vec::new() };
        let mut blocks = vec![empty; store.trained().len().div_ceil(BLOCK_VALUES)];
        let stages = plan.backward_stages();
        for (tensor, (info, id)) in store.layout.iter().zip(&store.layout_ids).enumerate() {
            let mut start = info.range.start;
            while start < info.range.end {
                let end = info.range.end.min((start + 1).next_multiple_of(RUN_VALUES));
                let block = &mut blocks[start / BLOCK_VALUES];
                block.stage = block.stage.max(stages[*id]);
                block.runs.push(Run { tensor, range: start..end });
                start = end;
            }
        }
        Self { levels: vec![TensorLevel::default(); store.layout.len()], offset: 0, blocks }
    }

    /// Returns the constants with which an example's gradient is rounded.
    pub(super) fn dither(&self, place: &ExamplePlace, salt: &Hash) -> ExampleDither {
        place.dither(salt, self.offset)
    }

    pub(super) fn begin_example<'a>(
        &'a self,
        second: &'a [f32],
        constants: ExampleDither,
    ) -> ExampleRounding<'a> {
        let digests = self.levels.iter().map(|_| AtomicU32::new(0)).collect();
        ExampleRounding { rounder: self, second, constants, digests }
    }

    /// Converts a batch's total to gradients. The total is left holding their bits, which
    /// [`Rounder::update_levels`] needs after AdamW has reset the gradients.
    pub(super) fn scale_total(
        &self,
        (total, batch): (&mut [i32], u32),
        second: &[f32],
        gradients: &mut [f32],
        scope: &mut PoolScope<'_>,
    ) -> Result<(), Stopped> {
        let runs: Vec<&Run> = self.blocks.iter().flat_map(|block| &block.runs).collect();
        let lengths = || runs.iter().map(|run| run.range.len());
        let slices = split(total, lengths()).into_iter().zip(split(gradients, lengths()));
        scope.each(slices.zip(&runs), |thread, ((total, gradients), run)| {
            let scale = self.levels[run.tensor].scale(batch);
            thread.instructions.scale_total(&scale, total, &second[run.range.clone()], gradients);
            thread.record_ops(HEAVY * run.range.len())
        })
    }

    /// Computes each tensor's level from the updated second moments and the bits of the step's
    /// gradients, which are reset to 0.
    pub(super) fn update_levels(
        &mut self,
        layout: &[TensorInfo],
        bits: &mut [i32],
        second: &[f32],
        scope: &mut PoolScope<'_>,
    ) -> Result<(), Stopped> {
        let tensors = split(bits, layout.iter().map(|tensor| tensor.range.len()));
        let tensors = tensors.into_iter().zip(layout).zip(&mut self.levels);
        scope.each(tensors, |thread, ((bits, tensor), level)| {
            let (second, count) = (&second[tensor.range.clone()], bits.len() as f32);
            let floor = (thread.instructions.sum(second) / count * FLOOR_FRACTION).max(FLOOR_MIN);
            let mut squares = 0.0;
            for (bits, second) in bits.chunks_mut(PIECE).zip(second.chunks(PIECE)) {
                squares += thread.instructions.relative_squares(bits, second, floor);
                thread.record_ops(HEAVY * bits.len())?;
            }
            *level = TensorLevel { floor, level: squares / count };
            Ok(())
        })
    }
}

impl ExampleRounding<'_> {
    /// Rounds the blocks that a stage of the backward pass has completed, adds them to `sums`, and
    /// passes each block's index and sums to `on_block`.
    pub(super) fn round_stage(
        &self,
        stage: usize,
        (gradients, sums): (&mut [f32], &mut [i32]),
        scope: &mut PoolScope<'_>,
        on_block: &mut dyn FnMut(usize, &[i32]),
    ) -> Result<(), Stopped> {
        let values = gradients.chunks_mut(BLOCK_VALUES).zip(sums.chunks_mut(BLOCK_VALUES));
        let blocks = self.rounder.blocks.iter().zip(values).enumerate();
        for (index, (block, (gradients, sums))) in blocks.filter(|(_, (at, _))| at.stage == stage) {
            let lengths = || block.runs.iter().map(|run| run.range.len());
            let slices = split(gradients, lengths()).into_iter().zip(split(sums, lengths()));
            scope.each(slices.zip(&block.runs), |thread, ((gradients, sums), run)| {
                let (level, first) = (self.rounder.levels[run.tensor], run.range.start);
                let rounding = level.rounding(self.constants, first);
                let second = &self.second[run.range.clone()];
                let digest =
                    thread.instructions.round_gradients(&rounding, gradients, second, sums);
                self.digests[run.tensor].fetch_add(digest, Ordering::Relaxed);
                thread.record_ops(HEAVY * run.range.len())
            })?;
            on_block(index, sums);
        }
        Ok(())
    }

    /// Returns the digest of each tensor's gradient.
    pub(super) fn digests(self) -> Vec<u32> {
        self.digests.into_iter().map(AtomicU32::into_inner).collect()
    }
}

/// Returns the hash of the tensors' digests.
#[must_use]
pub fn combined_digest(digests: &[u32]) -> Hash {
    let mut hasher = Sha256::new();
    digests.iter().for_each(|digest| hasher.update(&digest.to_le_bytes()));
    hasher.finish()
}

/// Splits a slice into consecutive parts of these lengths.
fn split<T>(mut values: &mut [T], lengths: impl Iterator<Item = usize>) -> Vec<&mut [T]> {
    let part = |length| values.split_off_mut(..length).expect("the parts cover the slice");
    lengths.map(part).collect()
}
