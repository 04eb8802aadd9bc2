//! The reference definition of integer gradients (§2.10), following IntSGD (Mishchenko et al.,
//! arXiv 2102.08374) with one scale per parameter.
//!
//! A step rounds each example's gradient with [`Scales::round`] and adds up the integers. It passes
//! [`Scales::gradient`] of that total to AdamW, and then derives the next step's scales with
//! [`Scales::after`].

use super::{layers::Tensors, sums::sum};
use matrixai_protocol::philox::mix64;

/// The size of one integer step for each trainable parameter.
pub(crate) struct Scales(Tensors);

impl Scales {
    /// Returns the scales of the first step.
    pub(crate) fn initial(weights: &Tensors) -> Self {
        Self(weights.iter().map(|tensor| vec![power_of_two(-26); tensor.len()]).collect())
    }

    /// Returns the scales after a step, from its gradient before clipping and from AdamW's updated
    /// second moments.
    pub(crate) fn after(gradient: &Tensors, second: &Tensors, batch: usize) -> Self {
        let tensor = |(gradient, second): (&Vec<f32>, &Vec<f32>)| {
            let count = second.len() as f32;
            let floor = (sum(second) / count / 4096.0).max(power_of_two(-100));
            let relative: Vec<f32> =
                gradient.iter().zip(second).map(|(g, v)| g * g / v.max(floor)).collect();
            let level = sum(&relative) / count;
            if level == 0.0 {
                return vec![power_of_two(-26); second.len()];
            }
            let factor = 0.5 * (level / batch as f32).sqrt();
            let scale = |v: &f32| (factor * v.max(floor).sqrt()).clamp(power_of_two(-60), 1024.0);
            second.iter().map(scale).collect()
        };
        Self(gradient.iter().zip(second).map(tensor).collect())
    }

    /// Rounds the gradient of the example at a position of a step's batch to integers, concatenated
    /// in the order of the tensors.
    ///
    /// Rounding to the nearest integer would lose a component that is small in every example, but
    /// that all examples share. A dither makes the rounding unbiased. The dithers of a batch are
    /// evenly spaced, so that such a component is summed almost exactly.
    pub(crate) fn round(
        &self,
        gradient: &Tensors,
        (step, position): (u64, u64),
        batch: usize,
    ) -> Vec<i32> {
        let limit = power_of_two(30) / batch.next_power_of_two() as f32;
        let offset = (mix64(step) >> 32) + (position << 32) / batch as u64;
        let round = |(index, (g, scale)): (u64, (&f32, &f32))| {
            let dither = ((index * 0x9E37_79B9 + offset) as u32 >> 8) as f32 * power_of_two(-24);
            (canonical(*g) / scale + dither).clamp(-limit, limit).floor() as i32
        };
        (0..).zip(gradient.iter().flatten().zip(self.0.iter().flatten())).map(round).collect()
    }

    /// Returns the gradient that a total of integers stands for.
    pub(crate) fn gradient(&self, total: &[i32]) -> Tensors {
        let mut integers = total.iter();
        let tensor = |scales: &Vec<f32>| {
            scales.iter().zip(&mut integers).map(|(scale, q)| *q as f32 * scale).collect()
        };
        self.0.iter().map(tensor).collect()
    }
}

/// Returns the digest of each tensor of an example's unrounded gradient. The mixing is not linear,
/// so the digests cannot be derived from any sum of gradients.
pub(crate) fn digests(gradient: &Tensors, key: u32) -> Vec<u32> {
    let mut position = 0u32;
    let mut tensor = |values: &Vec<f32>| {
        let mut digest = 0u32;
        for g in values {
            let x = canonical(*g).to_bits() ^ position.wrapping_mul(0x9E37_79B9).wrapping_add(key);
            // This is the finaliser of MurmurHash3.
            let x = (x ^ (x >> 16)).wrapping_mul(0x85EB_CA6B);
            let x = (x ^ (x >> 13)).wrapping_mul(0xC2B2_AE35);
            digest = digest.wrapping_add(x ^ (x >> 16));
            position += 1;
        }
        digest
    };
    gradient.iter().map(&mut tensor).collect()
}

/// Replaces −0 and NaN, whose bits depend on the CPU, with +0.
fn canonical(g: f32) -> f32 {
    if g == 0.0 || g.is_nan() { 0.0 } else { g }
}

fn power_of_two(exponent: i32) -> f32 {
    f32::from_bits(((127 + exponent) as u32) << 23)
}
