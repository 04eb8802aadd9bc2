//! The kernels of products whose weights are quantised as they are read (protocol.md §2.9), which
//! give the bits of `reference::int8_dot`.
//!
//! A block of weights is packed as for a floating-point product, which puts each output into a lane
//! of its own for every format and for both directions. Quantising is then the same in all lanes,
//! and the result is multiplied by the tiles of `integer_kernel` as if it were Q8_0. Weights in bf16,
//! which most base models have, are quantised straight from their file instead.
#![allow(unsafe_code, clippy::needless_range_loop)] // counted loops unroll into registers

use super::{
    activations::{ActivationGroup, ROUNDER, scale_and_factor},
    format::{GROUP, WeightFormat},
    integer_kernel::{TILE_REGISTERS, TileGroup, WIDE_TILE_TOKENS, add_group},
    matrix::{RowPrefetcher, StoredMatrix},
    unpack::Unpacked,
    words::{ROWS_MAX, RowCursor, Words},
};
use crate::exact::{floats::Floats, lanes::LANES, matrix::MatrixMut};

/// The number of outputs in a strip, which are a whole number of tiles on every CPU.
pub(crate) const STRIP_OUTPUTS: usize = TILE_REGISTERS * LANES;
/// The number of tokens in a bundle. Their groups for one block of terms stay in L1.
pub(crate) const BUNDLE_TOKENS: usize = 3 * WIDE_TILE_TOKENS;

/// The weights of one block of terms.
#[derive(Clone, Copy)]
pub(crate) enum BlockWeights<'a> {
    /// Two packed panels for each strip, which are `step` elements apart. Lanes without an output are
    /// arbitrary.
    Packed { panels: &'a [f32], step: usize },
    /// A matrix in bf16 whose outputs from `output` on fill whole strips, and whose terms fill whole
    /// groups. Its rows are the outputs if `is_transposed`, and the terms otherwise.
    Bf16 { matrix: StoredMatrix<'a>, output: usize, is_transposed: bool },
}

/// The operands of one block of terms.
pub(crate) struct Int8Block<'a> {
    pub(crate) weights: BlockWeights<'a>,
    pub(crate) strips: usize,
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
    /// Whether the sums start from +0, whatever `sums` holds.
    pub(crate) is_first: bool,
    /// The place of the finished sums, if they fill whole strips. `sums` is then left arbitrary.
    pub(crate) out: Option<MatrixMut<'a>>,
    /// The buffer for the quantised weights.
    pub(crate) quantised: &'a mut Floats,
}

/// The innermost loops of a product, for the tokens of a bundle and the outputs of a tile.
pub(super) trait BundleKernel<W> {
    /// Whether the codes of the weights must have been rewritten by [`Words::prepare_signed`].
    const PREPARES_CODES: bool;

    /// Extends each token's sums by all groups. The activations are by group and then by token.
    fn add(
        weights: &[TileGroup<W>],
        activations: &[ActivationGroup],
        sums: &mut [[W; TILE_REGISTERS]],
    );
}

/// The products in SIMD registers.
pub(super) struct RegisterKernel;

impl<W: Words> BundleKernel<W> for RegisterKernel {
    const PREPARES_CODES: bool = true;

    #[inline(always)]
    fn add(
        weights: &[TileGroup<W>],
        activations: &[ActivationGroup],
        sums: &mut [[W; TILE_REGISTERS]],
    ) {
        for (group, x) in weights.iter().zip(activations.chunks_exact(sums.len())) {
            add_group(WeightFormat::Q8_0, group, x, sums);
        }
    }
}

impl<'a> Int8Block<'a> {
    /// Returns the terms of the panel that has an output.
    #[inline(always)]
    fn lines(&self, output: usize) -> &'a [[f32; LANES]] {
        let BlockWeights::Packed { panels, step } = self.weights else {
            unreachable!("the weights are packed")
        };
        &panels[output / LANES * step..].as_chunks().0[..self.terms]
    }

    /// Returns the activations of a bundle for this block's groups, and its number of tokens.
    #[inline(always)]
    fn bundle(&self, index: usize) -> (&'a [ActivationGroup], usize) {
        let (top, all_groups) = (index * BUNDLE_TOKENS, self.activations.len() / self.tokens);
        let tokens = BUNDLE_TOKENS.min(self.tokens - top);
        let first = top * all_groups + self.first_group * tokens;
        (&self.activations[first..][..self.terms.div_ceil(GROUP) * tokens], tokens)
    }

    /// Quantises the weights into the buffer, by tile and then by group.
    #[inline(always)]
    fn quantise_weights<'b, W: Words, K: BundleKernel<W>>(
        &self,
        buffer: &'b mut Floats,
    ) -> &'b mut [TileGroup<W>] {
        let (tiles, groups) = (self.strips * LANES / W::ROWS, self.terms.div_ceil(GROUP));
        buffer.fit(tiles * groups * size_of::<TileGroup<W>>() / size_of::<f32>());
        // SAFETY: a tile's group consists only of registers.
        let quantised: &mut [TileGroup<W>] = unsafe { as_registers(buffer) };
        // Consecutive steps read the same rows of the file, which then stay in L1.
        let is_by_group = matches!(self.weights, BlockWeights::Bf16 { is_transposed: false, .. });
        let registers = tiles * TILE_REGISTERS;
        let (outer, inner) = if is_by_group { (groups, registers) } else { (registers, groups) };
        for i in 0..outer {
            for j in 0..inner {
                let (group, register) = if is_by_group { (i, j) } else { (j, i) };
                let (to, signs) = &mut quantised[register / TILE_REGISTERS * groups + group]
                    [register % TILE_REGISTERS];
                quantise(&self.group_weights::<W>(register * W::ROWS, group), to);
                if K::PREPARES_CODES {
                    let terms = W::prepare_signed(&mut to.codes);
                    if W::HAS_SIGN_TERMS {
                        *signs = terms;
                    }
                }
            }
        }
        quantised
    }

    /// Returns one group of the weights of `W::ROWS` outputs, padded with zeros.
    #[inline(always)]
    fn group_weights<W: Words>(&self, first: usize, group: usize) -> [W; GROUP] {
        let (mut values, term) = ([W::splat(0); GROUP], (self.first_group + group) * GROUP);
        match self.weights {
            BlockWeights::Packed { .. } => {
                let lines = &self.lines(first)[group * GROUP..];
                for k in 0..GROUP {
                    if let Some(line) = lines.get(k) {
                        values[k] = W::load(&line[first % LANES..]);
                    }
                }
            }
            BlockWeights::Bf16 { matrix, output, is_transposed: true } => {
                let at = corner(&matrix, (output + first, W::ROWS), (term, GROUP));
                for quarter in 0..4 {
                    // SAFETY: `corner` has checked that each row has these 64 bytes.
                    let pairs = unsafe { at.load::<W>(16 * quarter) };
                    for j in 0..4 {
                        values[8 * quarter + 2 * j] = pairs[j].shift_left(16);
                        values[8 * quarter + 2 * j + 1] = pairs[j].and(0xffff_0000);
                    }
                }
            }
            BlockWeights::Bf16 { matrix, output, is_transposed: false } => {
                let mut at = corner(&matrix, (term, GROUP), (output + first, W::ROWS));
                for k in 0..GROUP {
                    // SAFETY: `corner` has checked that this row has a weight for each lane.
                    values[k] = unsafe { W::load_halves(at.first) }.shift_left(16);
                    at = at.advanced(at.stride);
                }
            }
        }
        values
    }

    /// Extends the sums by this block's terms.
    #[inline(always)]
    pub(super) fn multiply<W: Words, K: BundleKernel<W>>(mut self) {
        // A strip has several tiles side by side on a CPU with narrow registers. A token's sums for
        // one of them are then not adjacent to the next token's, and are copied.
        let (strips, tiles, groups) = (self.strips, LANES / W::ROWS, self.terms.div_ceil(GROUP));
        let mut buffer = std::mem::take(self.quantised);
        let quantised = self.quantise_weights::<W, K>(&mut buffer);
        let mut copies = [[W::splat(0); TILE_REGISTERS]; BUNDLE_TOKENS];
        let bundles = self.tokens.div_ceil(BUNDLE_TOKENS);
        let prefetched_rows =
            self.upcoming.each_ref().map(|of| of.rows().div_ceil(bundles * strips));
        for bundle in 0..bundles {
            let (activations, tokens) = self.bundle(bundle);
            // SAFETY: the elements are registers.
            let sums: &mut [[W; TILE_REGISTERS]] = unsafe { as_registers(self.sums) };
            let sums = sums[bundle * BUNDLE_TOKENS * strips * tiles..].chunks_mut(tokens * tiles);
            let mut out = self.out.as_mut().map(|out| out.take_rows(tokens));
            for (sums, strip) in sums.zip(quantised.chunks_exact(tiles * groups)) {
                for (upcoming, rows) in self.upcoming.iter_mut().zip(prefetched_rows) {
                    upcoming.advance::<W>(rows);
                }
                for (tile, weights) in strip.chunks_exact(groups).enumerate() {
                    for token in 0..if tiles > 1 && !self.is_first { tokens } else { 0 } {
                        copies[token] = sums[token * tiles + tile];
                    }
                    let own = if tiles > 1 { &mut copies[..tokens] } else { &mut *sums };
                    if self.is_first {
                        own.fill([W::splat(0); TILE_REGISTERS]);
                    }
                    K::add(weights, activations, own);
                    if let Some(out) = &mut out {
                        let mut out = out.take_columns(TILE_REGISTERS * W::ROWS);
                        for (token, [low, high]) in own.iter().enumerate() {
                            let row = out.row(token);
                            low.store(row);
                            high.store(&mut row[W::ROWS..]);
                        }
                        continue;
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
    pub(super) fn multiply_plainly(mut self) {
        let strips = self.strips;
        if self.is_first {
            self.sums.fill(0.0);
        }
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
                        if let Some(out) = &mut self.out {
                            out.row(bundle * BUNDLE_TOKENS + token)[output] = self.sums[at];
                        }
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

/// Returns the start of a part of a matrix in bf16, given the first index and the number of its rows
/// and of its columns.
#[inline(always)]
fn corner(matrix: &StoredMatrix<'_>, rows: (usize, usize), columns: (usize, usize)) -> RowCursor {
    assert!(columns.0 + columns.1 <= matrix.row_bytes / 2, "the columns lie within the matrix");
    let bytes = &matrix.bytes[rows.0 * matrix.row_bytes..][..rows.1 * matrix.row_bytes];
    RowCursor { first: bytes.as_ptr(), stride: matrix.row_bytes }.advanced(2 * columns.0)
}

/// Quantises one group in each lane, as [`ActivationGroup::new`] does. The codes of a lane that is
/// not finite are arbitrary, because its scale is NaN.
#[inline(always)]
fn quantise<W: Words>(values: &[W; GROUP], to: &mut Unpacked<W>) {
    let mut largest = [W::splat(0); 4];
    for j in 0..GROUP / 4 {
        for k in 0..4 {
            largest[k] = largest[k].max_integers(values[4 * j + k].and(0x7fff_ffff));
        }
    }
    let ([a, b, c, d], [mut scales, mut factors]) = (largest, [[0.0; ROWS_MAX]; 2]);
    a.max_integers(b).max_integers(c.max_integers(d)).store(&mut scales);
    for i in 0..W::ROWS {
        (scales[i], factors[i]) = scale_and_factor(scales[i]);
    }
    let (factor, rounder) = (W::load(&factors), W::splat_float(ROUNDER));
    for j in 0..GROUP / 4 {
        let mut word = W::splat(0);
        for byte in 0..4 {
            let rounded = values[4 * j + byte].mul(factor).add(rounder);
            word = word.or(rounded.and(0xff).shift_left(8 * byte));
        }
        to.codes[j] = word;
    }
    to.scales[0] = W::load(&scales);
}
