//! The SIMD kernel for quantised weights, which gives the bits of `reference`.
//!
//! The kernel transposes one group of several rows into eight registers, straight from the file's
//! bytes, and then multiplies it with that group of every token. Decoding and prefill therefore use
//! the same code, and no repacked copy of the weights exists. With one token, the kernel is limited
//! by memory bandwidth. With many, AVX2 takes about 5 cycles per group and token for 4-bit weights,
//! and about 10 for Q8_0.
#![allow(unsafe_code, clippy::needless_range_loop)] // counted loops unroll into registers

use super::{
    activations::ActivationGroup,
    format::{GROUP, WeightFormat},
    words::{Prefetcher, RowCursor, Words},
};
use crate::exact::matrix::MatrixMut;

/// The maximum number of tokens in one call. Their sums stay in L1, and their activations in L2.
pub(super) const TOKENS_MAX: usize = 64;
/// The minimum distance in bytes at which weights are prefetched.
const PREFETCH_BYTES_MIN: usize = 2048;
const NIBBLES: u32 = 0x0f0f_0f0f;

/// The running sums of all tokens, and the activations that have not been multiplied yet.
struct Sums<'a, W> {
    sums: &'a mut [W],
    activations: &'a [ActivationGroup],
}

/// Multiplies the rows in `weights` with the activations, and writes one row of `out` per token.
///
/// # Panics
/// Panics unless `out` has one column for each row of weights, and their number is a multiple of
/// `W::ROWS`.
#[inline(always)]
pub(super) fn multiply<W: Words>(
    format: WeightFormat,
    weights: &[u8],
    activations: &[ActivationGroup],
    out: &mut MatrixMut<'_>,
) {
    // With a single token, the sum stays in a register.
    if out.rows() == 1 {
        multiply_rows(format, weights, activations, &mut [W::splat(0)], out);
    } else {
        let sums = &mut [W::splat(0); TOKENS_MAX][..out.rows()];
        multiply_rows(format, weights, activations, sums, out);
    }
}

#[inline(always)]
fn multiply_rows<W: Words>(
    format: WeightFormat,
    weights: &[u8],
    activations: &[ActivationGroup],
    sums: &mut [W],
    out: &mut MatrixMut<'_>,
) {
    let (block_weights, block_bytes) = format.block();
    let blocks = activations.len() / sums.len() * GROUP / block_weights;
    let stride = blocks * block_bytes;
    assert!(weights.len() == out.columns() * stride && out.columns().is_multiple_of(W::ROWS));
    let distance = PREFETCH_BYTES_MIN.max(W::ROWS * stride);
    let mut prefetcher = Prefetcher(weights.as_ptr().wrapping_add(distance));
    for (index, rows) in weights.chunks_exact(W::ROWS * stride).enumerate() {
        let mut at = RowCursor { first: rows.as_ptr(), stride };
        let mut state = Sums { sums: &mut *sums, activations };
        for _ in 0..blocks {
            // SAFETY: `rows` has `W::ROWS` rows of `blocks` blocks, and `at` is at the start of
            // one.
            unsafe { state.add_block(format, at, &mut prefetcher) };
            at = at.advanced(block_bytes);
        }
        for token in 0..sums.len() {
            sums[token].store(&mut out.row(token)[index * W::ROWS..]);
            sums[token] = W::splat(0);
        }
    }
}

impl<'a, W: Words> Sums<'a, W> {
    /// Adds one block of weights. The layouts are those of [`WeightFormat::group`].
    ///
    /// # Safety
    /// `at` must point to a whole block in each of `W::ROWS` rows.
    #[inline(always)]
    unsafe fn add_block(
        &mut self,
        format: WeightFormat,
        at: RowCursor,
        prefetcher: &mut Prefetcher,
    ) {
        use WeightFormat::{Q4_0, Q4_1, Q4K, Q5_0, Q5_1, Q5K, Q6K, Q8_0};
        // SAFETY: each method reads only one block of its format.
        unsafe {
            match format {
                Q8_0 => {
                    prefetcher.advance::<W>(W::ROWS * 34);
                    self.add_signed(at.load_group(2), at.load::<W>(0)[0].halves_to_floats()[0]);
                }
                Q4_0 | Q4_1 | Q5_0 | Q5_1 => self.add_small_block(format, at, prefetcher),
                Q4K | Q5K => self.add_k_block(format == Q5K, at, prefetcher),
                Q6K => self.add_q6k_block(at, prefetcher),
                _ => unreachable!("the weights are quantised"),
            }
        }
    }

    /// Adds a block of Q4_0, Q4_1, Q5_0 or Q5_1.
    ///
    /// # Safety
    /// `at` must point to such a block in each of `W::ROWS` rows.
    #[inline(always)]
    unsafe fn add_small_block(
        &mut self,
        format: WeightFormat,
        at: RowCursor,
        prefetcher: &mut Prefetcher,
    ) {
        let bytes = format.block().1;
        prefetcher.advance::<W>(W::ROWS * bytes);
        // SAFETY: both loads lie within the block, which is longer than 16 bytes.
        let (header, packed) = unsafe { (at.load::<W>(0), at.load::<W>(bytes - 16)) };
        let [scale, minimum] = header[0].halves_to_floats();
        let mut codes = [W::splat(0); 8];
        for j in 0..4 {
            (codes[j], codes[4 + j]) =
                (packed[j].and(NIBBLES), packed[j].shift_right(4).and(NIBBLES));
        }
        let (high, offset) = match format {
            WeightFormat::Q4_0 => (None, scale.mul(W::splat_float(-8.0))),
            WeightFormat::Q4_1 => (None, minimum),
            WeightFormat::Q5_0 => (
                Some(header[0].shift_right(16).or(header[1].shift_left(16))),
                scale.mul(W::splat_float(-16.0)),
            ),
            _ => (Some(header[1]), minimum),
        };
        let Some(high) = high else { return self.add_unsigned(codes, 4, scale, offset) };
        for j in 0..8 {
            codes[j] = codes[j].or(high.spread_nibble(j));
        }
        self.add_unsigned(codes, 5, scale, offset);
    }

    /// Adds a block of Q4_K, or of Q5_K if `has_high_bits`.
    ///
    /// # Safety
    /// `at` must point to such a block in each of `W::ROWS` rows.
    #[inline(always)]
    unsafe fn add_k_block(
        &mut self,
        has_high_bits: bool,
        at: RowCursor,
        prefetcher: &mut Prefetcher,
    ) {
        let bytes = if has_high_bits { 176 } else { 144 };
        // SAFETY: the header and the high bits lie within the block.
        let ([factors, a, b, c], mut high) = unsafe { (at.load::<W>(0), at.load_group::<W>(16)) };
        let [scale, minimum] = factors.halves_to_floats();
        let minimum = minimum.mul(W::splat_float(-1.0));
        // Each of these words has the 6-bit values of four groups.
        let (mut scales, mut minima) = (a.and(0x3f3f_3f3f), b.and(0x3f3f_3f3f));
        for pair in 0..4 {
            if pair == 2 {
                scales = c.and(NIBBLES).or(a.shift_right(2).and(0x3030_3030));
                minima = c.shift_right(4).and(NIBBLES).or(b.shift_right(2).and(0x3030_3030));
            }
            prefetcher.advance::<W>(W::ROWS * bytes / 4);
            // SAFETY: the last 128 bytes of the block hold the low bits of all four pairs.
            let packed = unsafe { at.load_group::<W>(bytes - 128 + pair * GROUP) };
            for nibble in 0..2 {
                let mut codes = packed;
                for j in 0..8 {
                    codes[j] = codes[j].shift_right(4 * nibble).and(NIBBLES);
                    if has_high_bits {
                        codes[j] = codes[j].or(high[j].shift_left(4 - nibble).and(0x1010_1010));
                    }
                }
                self.add_unsigned(
                    codes,
                    4 + usize::from(has_high_bits),
                    scale.mul(scales.and(255).to_floats()),
                    minimum.mul(minima.and(255).to_floats()),
                );
                (scales, minima) = (scales.shift_right(8), minima.shift_right(8));
            }
            for j in 0..8 {
                high[j] = high[j].shift_right(2);
            }
        }
    }

    /// Adds a block of Q6_K.
    ///
    /// # Safety
    /// `at` must point to such a block in each of `W::ROWS` rows.
    #[inline(always)]
    unsafe fn add_q6k_block(&mut self, at: RowCursor, prefetcher: &mut Prefetcher) {
        // SAFETY: both loads lie within the block's 210 bytes.
        let (scales, last) = unsafe { (at.load::<W>(192), at.load::<W>(194)[3]) };
        let scale = last.halves_to_floats()[1];
        for half in 0..2 {
            // SAFETY: the low bits take the first 128 bytes, and the high bits the next 64.
            let (low, high) = unsafe {
                (
                    [at.load_group::<W>(64 * half), at.load_group(64 * half + GROUP)],
                    at.load_group::<W>(128 + half * GROUP),
                )
            };
            let (first, second) = (scales[2 * half], scales[2 * half + 1]);
            prefetcher.advance::<W>(W::ROWS * 210 / 4);
            self.add_q6k_group(0, &low[0], &high, scale, first);
            self.add_q6k_group(1, &low[1], &high, scale, first.shift_right(16));
            prefetcher.advance::<W>(W::ROWS * 210 / 4);
            self.add_q6k_group(2, &low[0], &high, scale, second);
            self.add_q6k_group(3, &low[1], &high, scale, second.shift_right(16));
        }
    }

    /// Adds one quarter of half a Q6_K block. The lowest two bytes of `scales` belong to it.
    #[inline(always)]
    fn add_q6k_group(&mut self, quarter: usize, low: &[W; 8], high: &[W; 8], scale: W, scales: W) {
        let mut codes = *low;
        for j in 0..8 {
            let high = if quarter < 3 {
                high[j].shift_left(4 - 2 * quarter)
            } else {
                high[j].shift_right(2)
            };
            codes[j] = low[j].shift_right(quarter / 2 * 4).and(NIBBLES).or(high.and(0x3030_3030));
        }
        let (mut factors, mut offsets) = ([scale; 2], [scale; 2]);
        for i in 0..2 {
            factors[i] =
                scale.mul(scales.shift_left(24 - 8 * i).shift_right_signed(24).to_floats());
            offsets[i] = factors[i].mul(W::splat_float(-32.0));
        }
        let activations = self.next_group();
        for (sum, x) in self.sums.iter_mut().zip(activations) {
            let mut value = *sum;
            for i in 0..2 {
                let dot = W::dot_unsigned(&codes[4 * i..][..4], 6, &x.codes.as_chunks().0[4 * i..]);
                value = factors[i].mul(W::splat_float(x.scale)).mul_add(dot.to_floats(), value);
                value = offsets[i].mul_add(W::splat_float(x.half_totals[i]), value);
            }
            *sum = value;
        }
    }

    #[inline(always)]
    fn add_unsigned(&mut self, codes: [W; 8], bits: usize, scale: W, offset: W) {
        let activations = self.next_group();
        for (sum, x) in self.sums.iter_mut().zip(activations) {
            let dot = W::dot_unsigned(&codes, bits, x.codes.as_chunks().0).to_floats();
            let value = scale.mul(W::splat_float(x.scale)).mul_add(dot, *sum);
            *sum = offset.mul_add(W::splat_float(x.total), value);
        }
    }

    #[inline(always)]
    fn add_signed(&mut self, codes: [W; 8], scale: W) {
        let mut prepared = codes;
        for j in 0..8 {
            prepared[j] = codes[j].prepare_signed();
        }
        let activations = self.next_group();
        for (sum, x) in self.sums.iter_mut().zip(activations) {
            let dot = W::dot_signed(&codes, &prepared, x).to_floats();
            *sum = scale.mul(W::splat_float(x.scale)).mul_add(dot, *sum);
        }
    }

    /// Returns the next group of every token's activations.
    #[inline(always)]
    fn next_group(&mut self) -> &'a [ActivationGroup] {
        let group;
        (group, self.activations) = self.activations.split_at(self.sums.len());
        group
    }
}
