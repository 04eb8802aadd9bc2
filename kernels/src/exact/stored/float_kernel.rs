//! The SIMD kernel that multiplies one token with floating-point weights, without packing them. It
//! gives the bits of [`crate::exact::Product`].
#![allow(unsafe_code, clippy::needless_range_loop)] // counted loops unroll into registers

use super::{
    format::WeightFormat,
    words::{Prefetcher, RowCursor, Words},
};
use crate::exact::packed::BLOCK;

/// The number of registers of sums. Their chains are independent, which hides the latency of a
/// fused multiply-add.
pub(super) const CHAINS: usize = 2;
/// The number of columns must be a multiple of this number.
pub(super) const COLUMN_STEP: usize = 8;

/// Multiplies the rows in `weights` with `x`.
///
/// # Panics
/// Panics unless `out` has one element for each row of weights, their number is a multiple of
/// `CHAINS · W::ROWS`, and the length of `x` is a multiple of [`COLUMN_STEP`].
#[inline(always)]
pub(super) fn multiply<W: Words>(format: WeightFormat, weights: &[u8], x: &[f32], out: &mut [f32]) {
    let (size, rows) = (format.block().1, CHAINS * W::ROWS);
    let stride = x.len() * size;
    assert!(weights.len() == out.len() * stride && out.len().is_multiple_of(rows));
    assert!(x.len().is_multiple_of(COLUMN_STEP));
    let mut prefetcher = Prefetcher(weights.as_ptr().wrapping_add(rows * stride));
    for (weights, out) in weights.chunks_exact(rows * stride).zip(out.chunks_exact_mut(rows)) {
        let (mut at, mut totals) =
            (RowCursor { first: weights.as_ptr(), stride }, [W::splat(0); CHAINS]);
        for x in x.chunks(BLOCK) {
            let mut sums = [W::splat(0); CHAINS];
            for x in x.chunks_exact(16 / size) {
                prefetcher.advance::<W>(rows * 16);
                for chain in 0..CHAINS {
                    // SAFETY: the 16 bytes hold the weights for `x` in each of the chain's rows.
                    let words = unsafe { at.load::<W>(stride.wrapping_mul(chain * W::ROWS)) };
                    for j in 0..4 {
                        sums[chain] = add_word(format, words[j], &x[j * 4 / size..], sums[chain]);
                    }
                }
                at = at.advanced(16);
            }
            for chain in 0..CHAINS {
                totals[chain] = totals[chain].add(sums[chain]);
            }
        }
        for chain in 0..CHAINS {
            totals[chain].store(&mut out[chain * W::ROWS..]);
        }
    }
}

/// Extends the sums by the one or two weights that a word holds.
#[inline(always)]
fn add_word<W: Words>(format: WeightFormat, word: W, x: &[f32], sum: W) -> W {
    let [first, second] = match format {
        WeightFormat::F32 => return word.mul_add(W::splat_float(x[0]), sum),
        WeightFormat::F16 => word.halves_to_floats(),
        _ => [word.shift_left(16), word.and(0xffff_0000)],
    };
    second.mul_add(W::splat_float(x[1]), first.mul_add(W::splat_float(x[0]), sum))
}
