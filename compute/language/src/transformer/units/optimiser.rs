//! The rounding of gradients and the optimiser's step, for one range of a tensor at a time. A range
//! must start at a multiple of [`PIECE`] values within its tensor, where a piece of a sum does.

use crate::transformer::{
    optimiser::{self, Optimiser},
    rounding::{ExamplePlace, FLOOR_FRACTION, FLOOR_MIN, TensorLevel},
};
use matrixai_kernels::exact::{AdamStep, InstructionSet, PIECE};
use matrixai_protocol::{Hash, language::AdamW};

/// The constants of one AdamW step.
#[derive(Debug)]
pub struct Update {
    step: AdamStep,
    /// The limit on the gradient's norm, if there is one.
    pub clip_norm: Option<f32>,
    /// β₁ and β₂, raised to the number of steps including this one.
    pub powers: [f64; 2],
}

impl Update {
    /// Prepares the step after the one that has left these `powers`.
    #[must_use]
    pub fn new(settings: AdamW, powers: [f64; 2], rate: f32) -> Self {
        let mut optimiser = Optimiser::new(settings, 0);
        optimiser.powers = powers;
        let (step, clip_norm) = optimiser.advance(rate);
        Self { step, clip_norm, powers: optimiser.powers }
    }

    /// Clips the gradient, given the sum of the squares of each tensor's gradient.
    pub fn clip(&mut self, squares: &[f32]) {
        if let Some(limit) = self.clip_norm {
            self.step.clip_factor = optimiser::clip_factor(limit, add_in_order(squares));
        }
    }

    /// Updates weights and moments, and returns whether the weights are still finite.
    pub fn apply(&self, [weights, gradients, first, second]: &mut [Vec<f32>; 4]) -> bool {
        InstructionSet::fastest().adamw(&self.step, weights, gradients, first, second)
    }
}

/// Adds the sums of a row's pieces, which gives the sum of the row.
#[must_use]
pub fn add_in_order(sums: &[f32]) -> f32 {
    sums.iter().fold(0.0, |total, sum| total + sum)
}

/// Returns the sum of each piece.
#[must_use]
pub fn piece_sums(values: &[f32]) -> Vec<f32> {
    values.chunks(PIECE).map(|piece| InstructionSet::fastest().sum(piece)).collect()
}

/// Returns the sum of the squares in each piece.
#[must_use]
pub fn piece_squares(values: &[f32]) -> Vec<f32> {
    values.chunks(PIECE).map(|piece| InstructionSet::fastest().dot(piece, piece)).collect()
}

/// Returns a tensor's floor, from the sum of its `count` second moments.
#[must_use]
pub fn floor(sum: f32, count: usize) -> f32 {
    (sum / count as f32 * FLOOR_FRACTION).max(FLOOR_MIN)
}

/// Returns each piece's sum of gradient² / second moment, whose mean is a tensor's level.
#[must_use]
pub fn piece_relative_squares(gradients: &[f32], second: &[f32], floor: f32) -> Vec<f32> {
    let sum = |(gradients, second): (&[f32], &[f32])| {
        let mut bits: Vec<i32> = gradients.iter().map(|g| g.to_bits().cast_signed()).collect();
        InstructionSet::fastest().relative_squares(&mut bits, second, floor)
    };
    gradients.chunks(PIECE).zip(second.chunks(PIECE)).map(sum).collect()
}

/// Converts the total of a batch to gradients, given the tensor's floor and level.
#[must_use]
pub fn scale_total(
    [floor, level]: [f32; 2],
    batch: u32,
    total: &mut [i32],
    second: &[f32],
) -> Vec<f32> {
    let (scale, mut gradients) =
        (TensorLevel { floor, level }.scale(batch), vec![0.0; total.len()]);
    InstructionSet::fastest().scale_total(&scale, total, second, &mut gradients);
    gradients
}

/// Rounds an example's gradients, adds them to `sums`, and returns their part of the tensor's
/// digest. `first` is the position of the first gradient among all trainable parameters.
pub fn round(
    [floor, level]: [f32; 2],
    (place, salt, first): (&ExamplePlace, &Hash, usize),
    (gradients, second): (&mut [f32], &[f32]),
    sums: &mut [i32],
) -> u32 {
    let rounding = TensorLevel { floor, level }.rounding(place.dither(salt, first), 0);
    InstructionSet::fastest().round_gradients(&rounding, gradients, second, sums)
}
