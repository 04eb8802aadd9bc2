//! Quantises activations to 8 bits in groups of 32, for products with quantised weights.

use super::format::GROUP;
use crate::exact::{
    lanes::{LANES, Lanes, vectorised},
    matrix::Matrix,
    rows::fold,
};

/// A group whose largest magnitude is below this bit pattern, 2⁻¹⁰⁰, counts as zero.
const NEGLIGIBLE_BITS: u32 = (127 - 100) << 23;
/// Adding 1.5 · 2²³ rounds to the nearest even integer, and leaves that in the lowest bits.
pub(super) const ROUNDER: f32 = 12_582_912.0;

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
    /// Quantises at most a group of values, followed by zeros.
    pub(super) fn padded(values: &[f32]) -> Self {
        let mut whole = [0.0; GROUP];
        whole[..values.len()].copy_from_slice(values);
        Self::new(&whole)
    }

    /// Quantises a group in plain loops, which define the result.
    pub(super) fn new(values: &[f32; GROUP]) -> Self {
        let (scale, factor) = scale_and_factor(largest(values));
        if factor == 0.0 {
            return Self { scale, ..Self::default() };
        }
        let codes = values.map(|value| (value * factor + ROUNDER - ROUNDER) as i8);
        let sum = |half: &[i8]| half.iter().copied().map(f32::from).sum();
        Self::of_codes(codes, scale, [sum(&codes[..GROUP / 2]), sum(&codes[GROUP / 2..])])
    }

    /// Returns the group as a block of weights in [`super::format::WeightFormat::Int8`].
    pub(crate) fn to_block(self) -> [u8; 4 + GROUP] {
        let mut block = [0; 4 + GROUP];
        block[..4].copy_from_slice(&self.scale.to_le_bytes());
        block[4..].copy_from_slice(&self.codes.map(i8::cast_unsigned));
        block
    }

    /// Adds the dot product with a group of weights that are quantised in the same way to `sum`.
    pub(super) fn add_dot(&self, weights: &Self, sum: f32) -> f32 {
        let pairs = self.codes.iter().zip(weights.codes);
        let dot: i32 = pairs.map(|(x, w)| i32::from(*x) * i32::from(w)).sum();
        (weights.scale * self.scale).mul_add(dot as f32, sum)
    }

    /// Works like [`ActivationGroup::new`], given the results of [`scale_and_factor`]. Without
    /// `TOTALS`, the totals are zero.
    #[inline(always)]
    fn scaled<V: Lanes, const TOTALS: bool>(
        values: &[f32; GROUP],
        (scale, factor): (f32, f32),
    ) -> Self {
        if factor == 0.0 {
            return Self { scale, ..Self::default() };
        }
        let (mut codes, rounder) = ([0; GROUP], V::splat(ROUNDER));
        let mut halves = [rounder; 2];
        for (half, values) in values.as_chunks().0.iter().enumerate() {
            let rounded = V::from_array(*values) * V::splat(factor) + rounder - rounder;
            (codes.as_chunks_mut().0[half], halves[half]) = (rounded.to_codes(), rounded);
        }
        if TOTALS {
            return Self::of_codes(codes, scale, [fold(halves[0]), fold(halves[1])]);
        }
        let group = Self::of_codes(codes, scale, [fold(halves[0] + halves[1]), -0.0]);
        Self { total: 0.0, half_totals: [0.0; 2], ..group }
    }

    /// Completes a group, given the sum of each half's codes. Such sums are exact in f32.
    #[inline(always)]
    fn of_codes(codes: [i8; GROUP], scale: f32, [low, high]: [f32; 2]) -> Self {
        let sum = (low + high + ROUNDER).to_bits().wrapping_sub(ROUNDER.to_bits()).cast_signed();
        Self {
            codes,
            scale,
            total: scale * (low + high),
            half_totals: [scale * low, scale * high],
            sign_correction: sum.wrapping_mul(-128),
        }
    }
}

/// Returns the largest magnitude, or NaN if there is one.
#[inline(always)]
fn largest(values: &[f32; GROUP]) -> f32 {
    // Magnitudes are ordered like their bit patterns, and a NaN is above all others.
    let mut largest = 0;
    for value in values {
        largest = largest.max(value.abs().to_bits());
    }
    f32::from_bits(largest)
}

/// Returns the scale of a group with this largest magnitude, and the factor that turns its values
/// into codes. That factor is 0 if the group is negligible or not finite.
#[inline(always)]
pub(super) fn scale_and_factor(largest: f32) -> (f32, f32) {
    let (is_finite, counts) = (largest.is_finite(), largest.to_bits() >= NEGLIGIBLE_BITS);
    let scale = if counts { largest / 127.0 } else { 0.0 };
    (
        if is_finite { scale } else { f32::NAN },
        if is_finite & counts { 127.0 / largest } else { 0.0 },
    )
}

vectorised! {
    /// Quantises the rows of `x`, one per token. The groups of all tokens for the same columns are
    /// adjacent in `to`, which is the order in which the kernel reads them. A last group that is
    /// not whole is padded with zeros.
    pub(crate) fn quantise<V>(x: Matrix<'_>, to: &mut [ActivationGroup]) {
        quantise::<V, true>(x, to);
    }

    /// Works like [`Self::quantise`] for weights without offsets, which do not need the totals.
    pub(crate) fn quantise_for_int8<V>(x: Matrix<'_>, to: &mut [ActivationGroup]) {
        quantise::<V, false>(x, to);
    }
}

#[inline(always)]
fn quantise<V: Lanes, const TOTALS: bool>(x: Matrix<'_>, to: &mut [ActivationGroup]) {
    for token in 0..x.rows() {
        let (groups, rest) = x.row(token).as_chunks();
        // The next row is often on another memory page, where the hardware prefetcher starts late.
        let ahead = x.stride;
        // Each pass handles several groups, whose long chains of dependencies then overlap.
        for (piece, groups) in groups.chunks(LANES).enumerate() {
            let [mut scales, mut factors] = [[0.0; LANES]; 2];
            for (size, values) in scales.iter_mut().zip(groups) {
                V::prefetch(values.as_ptr().wrapping_add(ahead));
                V::prefetch(values.as_ptr().wrapping_add(ahead + LANES));
                *size = largest(values);
                // Without the barrier, the compiler vectorises across the groups with gathers.
                std::hint::black_box(());
            }
            for (scale, factor) in scales.iter_mut().zip(&mut factors) {
                (*scale, *factor) = scale_and_factor(*scale);
            }
            for (i, values) in groups.iter().enumerate() {
                let group = ActivationGroup::scaled::<V, TOTALS>(values, (scales[i], factors[i]));
                to[(piece * LANES + i) * x.rows() + token] = group;
            }
        }
        if !rest.is_empty() {
            to[groups.len() * x.rows() + token] = ActivationGroup::padded(rest);
        }
    }
}
