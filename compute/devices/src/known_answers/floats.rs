//! The inputs of the tests, and the hashing of their results.

use matrixai_protocol::{Sha256, philox::Draw};

/// Returns values between −`bound` and `bound` that use all bits of the significand.
pub(super) fn noise(count: usize, bound: f32) -> Vec<f32> {
    let mut draw = Draw::new(&[6; 32], count as u32);
    (0..count).map(|_| draw.next_u32().cast_signed() as f32 / 2_147_483_648.0 * bound).collect()
}

pub(super) fn add_floats(hasher: &mut Sha256, values: &[f32]) {
    hasher.update(&values.iter().flat_map(|value| value.to_le_bytes()).collect::<Vec<_>>());
}
