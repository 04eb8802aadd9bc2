//! Quantises activations to 8 bits in groups of 32, for products with quantised weights.

use super::format::GROUP;
use crate::exact::{lanes::vectorised, matrix::Matrix};

/// A group whose largest magnitude is below this bit pattern, 2⁻¹⁰⁰, counts as zero.
const NEGLIGIBLE_BITS: u32 = (127 - 100) << 23;
/// Adding 1.5 · 2²³ rounds to the nearest even integer, and leaves that in the lowest bits.
const ROUNDER: f32 = 12_582_912.0;

/// A group of quantised activations. Activation i is about `scale · codes[i]`.
#[derive(Debug, Clone, Copy, Default)]
#[repr(C)]
pub(crate) struct ActivationGroup {
    /// The codes, from −127 to 127.
    pub(super) codes: [i8; GROUP],
    /// The largest magnitude divided by 127, or NaN if an activation is not finite.
    pub(super) scale: f32,
    /// The scale times the sum of all codes, which a weight group's offset multiplies.
    pub(super) total: f32,
    /// The same product for each half of the group.
    pub(super) half_totals: [f32; 2],
    /// The sum of all codes times −128. This corrects a dot product for which signed weights were
    /// made unsigned by adding 128.
    pub(super) sign_correction: i32,
}

impl ActivationGroup {
    #[inline(always)]
    #[allow(clippy::needless_range_loop)] // counted loops are vectorised
    pub(super) fn new(values: &[f32; GROUP]) -> Self {
        // Magnitudes are ordered like their bit patterns, and a NaN is above all others.
        let mut largest = 0;
        for value in values {
            largest = largest.max(value.abs().to_bits());
        }
        if largest < NEGLIGIBLE_BITS {
            return Self::default();
        }
        let largest = f32::from_bits(largest);
        if !largest.is_finite() {
            return Self { scale: f32::NAN, ..Self::default() };
        }
        let (scale, factor) = (largest / 127.0, 127.0 / largest);
        let (mut rounded, mut codes, mut sums) = ([0; GROUP], [0; GROUP], [0_i32; 2]);
        for i in 0..GROUP {
            let bits = (values[i] * factor + ROUNDER).to_bits();
            rounded[i] = bits.wrapping_sub(ROUNDER.to_bits()).cast_signed();
            // The clamp changes no code, but lets the compiler use saturating packs.
            codes[i] = rounded[i].clamp(-128, 127) as i8;
        }
        for i in 0..GROUP / 2 {
            sums[0] = sums[0].wrapping_add(rounded[i]);
            sums[1] = sums[1].wrapping_add(rounded[GROUP / 2 + i]);
        }
        let sum = sums[0].wrapping_add(sums[1]);
        Self {
            codes,
            scale,
            total: scale * sum as f32,
            half_totals: [scale * sums[0] as f32, scale * sums[1] as f32],
            sign_correction: sum.wrapping_mul(-128),
        }
    }
}

vectorised! {
    /// Quantises the rows of `x`, one per token. The groups of all tokens for the same columns are
    /// adjacent in `to`, which is the order in which the kernel reads them.
    #[allow(clippy::extra_unused_type_parameters)] // the compiler vectorises these loops
    pub(crate) fn quantise<V>(x: Matrix<'_>, to: &mut [ActivationGroup]) {
        for token in 0..x.rows() {
            for (index, values) in x.row(token).as_chunks().0.iter().enumerate() {
                to[index * x.rows() + token] = ActivationGroup::new(values);
            }
        }
    }
}
