//! A single-threaded matrix product: the summation order of each output, and the cache blocking.
//!
//! Up to 256 rows by 192 columns of the right operand are packed into L2, and all rows of the left
//! operand are multiplied with them. Weights that change in every step are thus read once per
//! product and need no persistent packed copy.

use std::ops::Range;

use super::floats::Floats;
use super::lanes::{InstructionSet, LANES, vectorised};
use super::matrix::{Matrix, MatrixMut};
use super::packed::{BLOCK, pieces};
use super::stored::matrix::StoredMatrix;
use super::tile::{Strip, SumStart, TILE_ROWS};
use crate::throttle::Stopped;

/// The number of columns packed at a time. A block takes 192 KiB, which fits in the smallest L2
/// caches.
pub(super) const COLUMNS_MAX: usize = 192;
/// The number of rows of a transposed left operand that are gathered at a time, which is three
/// whole cache lines.
const BAND_ROWS: usize = 8 * TILE_ROWS;
/// The cost of fetching one element of the right operand, in arithmetic operations.
pub(super) const OPS_PER_FETCH: usize = 16;

/// The right operand of a matrix product.
#[derive(Debug, Clone, Copy)]
pub enum Factor<'a> {
    Plain(Matrix<'a>),
    /// Weights in their file's format, which are widened while they are packed.
    Stored(StoredMatrix<'a>),
    /// The transpose of such weights.
    StoredTransposed(StoredMatrix<'a>),
}

/// The matrix product `out[i][j] = Σ left[i][k] · right[k][j]`. The sum over k is split into
/// blocks, each accumulated from +0 with fused multiply-add, and the block sums are added in order
/// to +0 (§2.9).
#[derive(Debug, Clone, Copy)]
pub struct Product<'a> {
    pub(super) left: Matrix<'a>,
    pub(super) right: Factor<'a>,
    /// The way in which the first block's sums enter the output.
    start: SumStart,
    fused: bool,
    ends: Option<&'a [usize]>,
}

/// A thread's scratch buffers for matrix products, reused between calls.
#[derive(Debug, Default)]
pub struct ProductScratch {
    pub(super) panels: Floats,
    band: Floats,
    pub(super) widened: Floats,
    blocks: Vec<Range<usize>>,
}

impl Factor<'_> {
    pub(super) const fn shape(&self) -> (usize, usize) {
        match self {
            Self::Plain(matrix) => (matrix.rows(), matrix.columns()),
            Self::Stored(matrix) => (matrix.rows(), matrix.columns()),
            Self::StoredTransposed(matrix) => (matrix.columns(), matrix.rows()),
        }
    }

    /// Packs these rows and columns into panels that start `step` elements apart. Stored weights
    /// that cannot be packed directly are widened 16 rows at a time, so that they stay in L1 until
    /// they are packed.
    pub(super) fn pack(
        &self,
        instructions: InstructionSet,
        (terms, columns): (Range<usize>, Range<usize>),
        (panels, step): (&mut [f32], usize),
        widened: &mut Floats,
    ) {
        let (matrix, rows, along, is_transposed) = match self {
            Self::Plain(matrix) => {
                return instructions.pack(matrix.part(terms, columns), panels, step);
            }
            Self::Stored(matrix) => (matrix, terms, columns, false),
            Self::StoredTransposed(matrix) => (matrix, columns, terms, true),
        };
        if matrix.packs_directly(&along, is_transposed) {
            return instructions.pack_stored(matrix, (rows, along), is_transposed, (panels, step));
        }
        for (index, piece) in pieces(rows, LANES).enumerate() {
            let widened = widened.fit(piece.len() * along.len());
            for (row, to) in piece.zip(widened.chunks_exact_mut(along.len())) {
                instructions.widen(matrix, row, along.start, to);
            }
            let from = Matrix::new(widened, along.len());
            if is_transposed {
                instructions.pack(from.transposed(), &mut panels[index * step..], step);
            } else {
                instructions.pack(from, &mut panels[index * LANES * LANES..], step);
            }
        }
    }
}

impl<'a> Product<'a> {
    /// Describes the product of two operands.
    ///
    /// # Panics
    /// Panics if the inner dimensions differ or are zero.
    #[must_use]
    pub fn new(left: Matrix<'a>, right: Factor<'a>) -> Self {
        assert!(
            left.columns() == right.shape().0 && left.columns() > 0,
            "the factors of a product agree"
        );
        Self { left, right, start: SumStart::Zero, fused: true, ends: None }
    }

    /// Describes the product of two unpacked matrices.
    #[must_use]
    pub fn of(left: Matrix<'a>, right: Matrix<'a>) -> Self {
        Self::new(left, Factor::Plain(right))
    }

    /// Makes the product accumulate into the output instead of overwriting it.
    #[must_use]
    pub const fn accumulating(self) -> Self {
        Self { start: SumStart::NewBlock, ..self }
    }

    /// Makes the output `fma(factor, product, output)`.
    ///
    /// # Panics
    /// Panics if the product has more than one block of terms.
    #[must_use]
    pub fn scaled_into(self, factor: f32) -> Self {
        assert!(self.left.columns() <= BLOCK && self.ends.is_none(), "the product has one block");
        Self { start: SumStart::Scaled(factor), ..self }
    }

    /// Makes each step round the product and the sum separately, as MLP training does (§2.3).
    #[must_use]
    pub const fn unfused(self) -> Self {
        Self { fused: false, ..self }
    }

    /// Makes the summation blocks end at these values of k, instead of after every 256 terms.
    ///
    /// # Panics
    /// Panics if `ends` does not ascend to the number of terms.
    #[must_use]
    pub fn in_blocks(self, ends: &'a [usize]) -> Self {
        assert!(
            ends.last() == Some(&self.left.columns())
                && ends[0] > 0
                && ends.is_sorted_by(|a, b| a < b)
        );
        Self { ends: Some(ends), ..self }
    }

    /// Computes the product on the calling thread, and calls `record_ops` every few million
    /// operations.
    ///
    /// # Errors
    /// Returns the errors of `record_ops`.
    ///
    /// # Panics
    /// Panics if `out` has the wrong shape.
    pub fn compute(
        &self,
        instructions: InstructionSet,
        out: MatrixMut<'_>,
        scratch: &mut ProductScratch,
        record_ops: &mut dyn FnMut(usize) -> Result<(), Stopped>,
    ) -> Result<(), Stopped> {
        self.check(&out);
        self.compute_part(instructions, (0, 0), out, scratch, record_ops)
    }

    pub(super) fn check(&self, out: &MatrixMut<'_>) {
        assert_eq!(
            (out.rows(), out.columns()),
            (self.left.rows(), self.right.shape().1),
            "the shape of a result"
        );
    }

    fn list_blocks(&self, blocks: &mut Vec<Range<usize>>) {
        blocks.clear();
        match self.ends {
            Some(ends) => {
                blocks.extend([0].iter().chain(ends).zip(ends).map(|(&start, &end)| start..end))
            }
            None => blocks.extend(pieces(0..self.left.columns(), BLOCK)),
        }
    }

    /// Computes the part of the result that starts at row `top` and column `first`, which is a
    /// multiple of 16.
    pub(super) fn compute_part(
        &self,
        instructions: InstructionSet,
        (top, first): (usize, usize),
        mut out: MatrixMut<'_>,
        scratch: &mut ProductScratch,
        record_ops: &mut dyn FnMut(usize) -> Result<(), Stopped>,
    ) -> Result<(), Stopped> {
        self.list_blocks(&mut scratch.blocks);
        for columns in pieces(0..out.columns(), COLUMNS_MAX) {
            let column = first + columns.start;
            for (terms, blocks) in runs(&scratch.blocks) {
                // The stride has an extra cache line, since panels a power of two apart would
                // conflict in the same cache sets.
                let panel_step = (terms.len() + 1) * LANES;
                let panels = scratch.panels.fit(columns.len().div_ceil(LANES) * panel_step);
                let part = (terms.clone(), column..first + columns.end);
                self.right.pack(instructions, part, (panels, panel_step), &mut scratch.widened);
                record_ops(OPS_PER_FETCH * terms.len() * columns.len())?;
                for band in pieces(0..out.rows(), BAND_ROWS) {
                    let mut left = self.left.part(top + band.start..top + band.end, terms.clone());
                    if left.is_transposed && left.stride > BAND_ROWS * 2 {
                        instructions
                            .gather(left.transposed(), scratch.band.fit(terms.len() * BAND_ROWS));
                        left = Matrix::new(&scratch.band, BAND_ROWS).transposed();
                    }
                    for rows in pieces(band.clone(), TILE_ROWS) {
                        for block in blocks {
                            let depth = block.start - terms.start..block.end - terms.start;
                            let strip = Strip {
                                panels: &panels[depth.start * LANES..],
                                panel_step,
                                left: left
                                    .part(rows.start - band.start..rows.end - band.start, depth),
                                start: if block.start > 0 {
                                    SumStart::NewBlock
                                } else {
                                    self.start
                                },
                            };
                            let out = &mut out.part(rows.clone(), columns.clone());
                            if self.fused {
                                instructions.fused_strip(&strip, out);
                            } else {
                                instructions.unfused_strip(&strip, out);
                            }
                        }
                    }
                    record_ops(2 * band.len() * terms.len() * columns.len())?;
                }
            }
        }
        Ok(())
    }
}

/// Groups adjacent short blocks so that they are packed together and the output is fetched once for
/// all of them. Yields each group's range of terms and its blocks.
fn runs(mut blocks: &[Range<usize>]) -> impl Iterator<Item = (Range<usize>, &[Range<usize>])> {
    std::iter::from_fn(move || {
        let start = blocks.first()?.start;
        let count = blocks.iter().take_while(|block| block.end - start <= BLOCK).count().max(1);
        let run = blocks.split_off(..count)?;
        Some((start..run[count - 1].end, run))
    })
}

vectorised! {
    /// Copies short rows that are far apart, and would evict each other from the cache, into
    /// contiguous rows of `BAND_ROWS` elements.
    fn gather<V>(from: Matrix<'_>, to: &mut [f32]) {
        for (k, to) in to.as_chunks_mut::<BAND_ROWS>().0.iter_mut().enumerate() {
            let row = from.row(k);
            for line in 0..BAND_ROWS / LANES {
                V::prefetch(row.as_ptr().wrapping_add(8 * from.stride + line * LANES));
            }
            match row.first_chunk() {
                Some(whole) => *to = *whole,
                None => to[..row.len()].copy_from_slice(row),
            }
        }
    }
}
