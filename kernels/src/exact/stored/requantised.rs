//! The kernels of products whose weights are quantised as they are read (protocol.md §2.9), which
//! give the bits of `reference::int8_dot`.
//!
//! A block of weights is packed as for a floating-point product, which puts each output into a lane
//! of its own for every format and for both directions. Quantising is then the same in all lanes,
//! and the result is multiplied by the tiles of `integer_kernel` as if it were Q8_0.
#![allow(unsafe_code, clippy::needless_range_loop)] // counted loops unroll into registers

use super::{
    activations::{ActivationGroup, ROUNDER, scale_and_factor},
    format::{GROUP, WeightFormat},
    integer_kernel::{TILE_REGISTERS, TileGroup, WIDE_TILE_TOKENS, add_group},
    matrix::RowPrefetcher,
    unpack::Unpacked,
    words::{ROWS_MAX, SignTerms, Words},
};
use crate::exact::{floats::Floats, lanes::LANES};

/// The number of outputs in a strip, which are a whole number of tiles on every CPU.
pub(crate) const STRIP_OUTPUTS: usize = TILE_REGISTERS * LANES;
/// The number of tokens in a bundle. Their groups for one block of terms stay in L1.
pub(crate) const BUNDLE_TOKENS: usize = 3 * WIDE_TILE_TOKENS;

/// The operands of one block of terms.
pub(crate) struct Int8Block<'a> {
    /// The packed weights, in two panels for each strip. Lanes without an output are arbitrary.
    pub(crate) panels: &'a [f32],
    /// The number of elements between consecutive panels.
    pub(crate) panel_step: usize,
    pub(crate) terms: usize,
    /// The activations of all terms by bundle, then by group, and then by token.
    pub(crate) activations: &'a [ActivationGroup],
    pub(crate) tokens: usize,
    /// The index of the block's first group.
    pub(crate) first_group: usize,
    /// The weights of the next block and the place of a finished result, which come from memory while
    /// this block is multiplied.
    pub(crate) upcoming: [RowPrefetcher; 2],
    /// The sums by bundle, then by strip, then by token, and then by output.
    pub(crate) sums: &'a mut Floats,
    /// The buffer for the quantised weights.
    pub(crate) quantised: &'a mut Floats,
}

impl<'a> Int8Block<'a> {
    #[inline(always)]
    const fn strips(&self) -> usize {
        self.panels.len() / self.panel_step / TILE_REGISTERS
    }

    /// Returns the terms of the panel that has an output.
    #[inline(always)]
    fn lines(&self, output: usize) -> &'a [[f32; LANES]] {
        &self.panels[output / LANES * self.panel_step..].as_chunks().0[..self.terms]
    }

    /// Returns the activations of a bundle for this block's groups, and its number of tokens.
    #[inline(always)]
    fn bundle(&self, index: usize) -> (&'a [ActivationGroup], usize) {
        let (top, all_groups) = (index * BUNDLE_TOKENS, self.activations.len() / self.tokens);
        let tokens = BUNDLE_TOKENS.min(self.tokens - top);
        let first = top * all_groups + self.first_group * tokens;
        (&self.activations[first..][..self.terms.div_ceil(GROUP) * tokens], tokens)
    }

    /// Extends the sums by this block's terms.
    #[inline(always)]
    pub(super) fn multiply<W: Words>(mut self) {
        // A strip has several tiles side by side on a CPU with narrow registers. A token's sums for
        // one of them are then not adjacent to the next token's, and are copied.
        let (strips, tiles, groups) = (self.strips(), LANES / W::ROWS, self.terms.div_ceil(GROUP));
        let mut buffer = std::mem::take(self.quantised);
        buffer.fit(strips * tiles * groups * size_of::<TileGroup<W>>() / size_of::<f32>());
        // SAFETY: a tile's group consists only of registers.
        let quantised: &mut [TileGroup<W>] = unsafe { as_registers(&mut buffer) };
        for (tile, to) in quantised.chunks_exact_mut(groups).enumerate() {
            for register in 0..TILE_REGISTERS {
                let output = (tile * TILE_REGISTERS + register) * W::ROWS;
                for (lines, to) in self.lines(output).chunks(GROUP).zip(&mut *to) {
                    quantise(lines, output % LANES, &mut to[register]);
                }
            }
        }
        let mut copies = [[W::splat(0); TILE_REGISTERS]; BUNDLE_TOKENS];
        let bundles = self.tokens.div_ceil(BUNDLE_TOKENS);
        let prefetched_rows =
            self.upcoming.each_ref().map(|of| of.rows().div_ceil(bundles * strips));
        for bundle in 0..bundles {
            let (activations, tokens) = self.bundle(bundle);
            // SAFETY: the elements are registers.
            let sums: &mut [[W; TILE_REGISTERS]] = unsafe { as_registers(self.sums) };
            let sums = sums[bundle * BUNDLE_TOKENS * strips * tiles..].chunks_mut(tokens * tiles);
            for (sums, strip) in sums.zip(quantised.chunks_exact(tiles * groups)) {
                for (upcoming, rows) in self.upcoming.iter_mut().zip(prefetched_rows) {
                    upcoming.advance::<W>(rows);
                }
                for (tile, weights) in strip.chunks_exact(groups).enumerate() {
                    for token in 0..if tiles > 1 { tokens } else { 0 } {
                        copies[token] = sums[token * tiles + tile];
                    }
                    let own = if tiles > 1 { &mut copies[..tokens] } else { &mut *sums };
                    for (group, x) in weights.iter().zip(activations.chunks_exact(tokens)) {
                        add_group(WeightFormat::Q8_0, group, x, own);
                    }
                    for token in 0..if tiles > 1 { tokens } else { 0 } {
                        sums[token * tiles + tile] = copies[token];
                    }
                }
            }
        }
        *self.quantised = buffer;
    }

    /// Works like [`Int8Block::multiply`], on a CPU for which there is no SIMD kernel.
    pub(super) fn multiply_plainly(self) {
        let strips = self.strips();
        for output in 0..strips * STRIP_OUTPUTS {
            for (group, lines) in self.lines(output).chunks(GROUP).enumerate() {
                let column: Vec<f32> = lines.iter().map(|line| line[output % LANES]).collect();
                let weights = ActivationGroup::padded(&column);
                for bundle in 0..self.tokens.div_ceil(BUNDLE_TOKENS) {
                    let (activations, tokens) = self.bundle(bundle);
                    let first = bundle * BUNDLE_TOKENS * strips + output / STRIP_OUTPUTS * tokens;
                    for (token, x) in activations[group * tokens..][..tokens].iter().enumerate() {
                        let at = (first + token) * STRIP_OUTPUTS + output % STRIP_OUTPUTS;
                        self.sums[at] = x.add_dot(&weights, self.sums[at]);
                    }
                }
            }
        }
    }
}

/// Views a buffer as values that consist of SIMD registers.
///
/// # Safety
/// Every bit pattern must be a valid `T`.
#[inline(always)]
unsafe fn as_registers<T>(buffer: &mut Floats) -> &mut [T] {
    // SAFETY: the caller guarantees that the floats are valid values, and all bits are valid floats.
    let (before, values, _) = unsafe { buffer.align_to_mut() };
    assert!(before.is_empty(), "a buffer is aligned to a cache line");
    values
}

/// Quantises one group of the lanes from `lane` on, each as [`ActivationGroup::new`] does. The codes
/// of a lane that is not finite are arbitrary, because its scale is NaN.
#[inline(always)]
fn quantise<W: Words>(
    lines: &[[f32; LANES]],
    lane: usize,
    (to, signs): &mut (Unpacked<W>, SignTerms<W>),
) {
    let mut padded;
    let lines: &[_; GROUP] = if let Some(whole) = lines.first_chunk() {
        whole
    } else {
        padded = [[0.0; LANES]; GROUP];
        padded[..lines.len()].copy_from_slice(lines);
        &padded
    };
    let mut largest = W::splat(0);
    for line in lines {
        largest = largest.max_integers(W::load(&line[lane..]).and(0x7fff_ffff));
    }
    let [mut scales, mut factors] = [[0.0; ROWS_MAX]; 2];
    largest.store(&mut scales);
    for i in 0..W::ROWS {
        (scales[i], factors[i]) = scale_and_factor(scales[i]);
    }
    let (factor, rounder) = (W::load(&factors), W::splat_float(ROUNDER));
    for (j, lines) in lines.as_chunks::<4>().0.iter().enumerate() {
        let mut word = W::splat(0);
        for byte in 0..4 {
            let rounded = W::load(&lines[byte][lane..]).mul(factor).add(rounder);
            word = word.or(rounded.and(0xff).shift_left(8 * byte));
        }
        to.codes[j] = word;
    }
    to.scales[0] = W::load(&scales);
    let terms = W::prepare_signed(&mut to.codes);
    if W::HAS_SIGN_TERMS {
        *signs = terms;
    }
}
