//! The operators that convert gradients to integers and back (§2.10).
//!
//! The integer parts are plain loops over the 16 lanes of a window, which the compiler vectorises
//! for each instruction set. All operators panic if a row is too short.

use super::{
    lanes::{LANES, Lanes, Window, sweep, vectorised},
    rows::{PIECE, fold},
};

/// The coarsest scale. It keeps the squares of all representable gradients, and their sums, finite.
const SCALE_MAX: f32 = 1024.0;
/// The dither is a multiple of 2⁻²⁴.
const DITHER_UNIT: f32 = 1.0 / 16_777_216.0;
/// The odd 32-bit integer that is closest to 2³² divided by the golden ratio.
const GOLDEN: u32 = 0x9E37_79B9;

/// The constants from which the scale of each parameter in a tensor follows. With AdamW's second
/// moment v, the scale is `factor` · √max(v, `floor`), but at least `finest` and at most 1,024.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct GradientScale {
    pub floor: f32,
    pub factor: f32,
    pub finest: f32,
}

/// The constants for rounding a run of one example's gradient.
#[derive(Debug, Clone, Copy)]
pub struct Rounding {
    pub scale: GradientScale,
    /// The largest magnitude of an integer, which must be a power of two up to 2³⁰.
    pub limit: i32,
    /// The offset of the dither, which is the same for all of the example's values.
    pub dither: u32,
    /// The key of the digest.
    pub key: u32,
    /// The position of the run's first value among all trainable parameters.
    pub first: u32,
}

vectorised! {
    /// Divides each gradient by its scale, adds a dither between 0 and 1, clamps it, rounds it down
    /// and adds it to `sums`. NaN counts as 0. The gradients are reset to +0.
    ///
    /// Returns a keyed digest of the unrounded gradients. The digests of several runs are combined
    /// by wrapping addition.
    pub fn round_gradients<V>(rounding: &Rounding, gradients: &mut [f32], second: &[f32], sums: &mut [i32]) -> u32 {
        let limit = rounding.limit.clamp(0, 1 << 30) as f32;
        let (zero, high, low) = (V::splat(0.0), V::splat(limit), V::splat(-limit));
        let mut digests = [0u32; LANES];
        sweep!(gradients.len(), at => {
            // Adding +0 turns −0 into +0. NaN fails every comparison, and so becomes +0 too.
            let g = at.load::<V>(gradients) + zero;
            let g = V::splat(-1.0).if_below(g.abs(), g, zero);
            let first = rounding.first.wrapping_add(at.start as u32);
            let (mut positions, mut dithers) = ([0u32; LANES], [0.0; LANES]);
            for lane in 0..LANES {
                positions[lane] = first.wrapping_add(lane as u32).wrapping_mul(GOLDEN);
                dithers[lane] = (positions[lane].wrapping_add(rounding.dither) >> 8).cast_signed() as f32;
            }
            let dither = V::from_array(dithers) * V::splat(DITHER_UNIT);
            let x = g / scale::<V>(&rounding.scale, at.load(second)) + dither;
            let x = x.if_below(high, x, high);
            let (x, g) = (low.if_below(x, x, low).to_array(), g.to_array());
            let sums = &mut sums[at.start..][..at.length];
            for lane in 0..at.length {
                // SAFETY: both comparisons above select the bound for a NaN, so the value is within
                // ±2³⁰.
                let integer: i32 = unsafe { x[lane].floor().to_int_unchecked() };
                sums[lane] = sums[lane].wrapping_add(integer);
                let key = positions[lane].wrapping_add(rounding.key);
                digests[lane] = digests[lane].wrapping_add(mix32(g[lane].to_bits() ^ key));
            }
            at.store(zero, gradients);
        });
        digests.into_iter().fold(0, u32::wrapping_add)
    }

    /// Multiplies each integer of a total by its scale and writes the result to `gradients`. The
    /// integers are replaced by the bits of the results, for [`Self::relative_squares`].
    pub fn scale_total<V>(constants: &GradientScale, total: &mut [i32], second: &[f32], gradients: &mut [f32]) {
        sweep!(total.len(), at => {
            let total = &mut total[at.start..][..at.length];
            let mut numbers = [0.0; LANES];
            for lane in 0..at.length {
                numbers[lane] = total[lane] as f32;
            }
            let g = V::from_array(numbers) * scale::<V>(constants, at.load(second));
            at.store(g, gradients);
            let numbers = g.to_array();
            for lane in 0..at.length {
                total[lane] = numbers[lane].to_bits().cast_signed();
            }
        });
    }

    /// Returns Σ g² / max(v, `floor`) over at most [`PIECE`] values, where `bits` holds the bits of
    /// the gradients g, and `floor` is positive. `bits` is reset to 0.
    pub fn relative_squares<V>(bits: &mut [i32], second: &[f32], floor: f32) -> f32 {
        assert!(bits.len() <= PIECE, "a longer row is summed piece by piece");
        let mut lanes = V::splat(0.0);
        sweep!(bits.len(), at => {
            let g = take_floats::<V>(at, bits);
            lanes = lanes + g * g / at_least(at.load(second), floor);
        });
        fold(lanes)
    }
}

#[inline(always)]
fn take_floats<V: Lanes>(at: Window, bits: &mut [i32]) -> V {
    let mut numbers = [0.0; LANES];
    for (number, bits) in numbers.iter_mut().zip(&mut bits[at.start..][..at.length]) {
        *number = f32::from_bits(std::mem::take(bits).cast_unsigned());
    }
    V::from_array(numbers)
}

#[inline(always)]
fn at_least<V: Lanes>(x: V, least: f32) -> V {
    V::splat(least).if_below(x, x, V::splat(least))
}

#[inline(always)]
fn scale<V: Lanes>(constants: &GradientScale, second: V) -> V {
    let scale = V::splat(constants.factor) * at_least(second, constants.floor).sqrt();
    let scale = at_least(scale, constants.finest);
    scale.if_below(V::splat(SCALE_MAX), scale, V::splat(SCALE_MAX))
}

/// The finaliser of MurmurHash3.
#[inline(always)]
const fn mix32(x: u32) -> u32 {
    let x = (x ^ (x >> 16)).wrapping_mul(0x85EB_CA6B);
    let x = (x ^ (x >> 13)).wrapping_mul(0xC2B2_AE35);
    x ^ (x >> 16)
}
