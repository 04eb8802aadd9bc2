//! The packed layout of a matrix product's right operand: panels of 16 columns, each in row-major
//! order.

use std::ops::Range;

use super::lanes::{LANES, Lanes, sweep, vectorised};
use super::matrix::Matrix;

/// The number of terms of a dot product that share one accumulator. The block sums of a longer dot
/// product are added in order.
pub const BLOCK: usize = 256;

/// Splits a range into pieces of `length`. The last piece may be shorter.
#[inline]
pub(super) fn pieces(mut range: Range<usize>, length: usize) -> impl Iterator<Item = Range<usize>> {
    std::iter::from_fn(move || {
        let piece = range.start..range.end.min(range.start + length);
        range.start = piece.end;
        (!piece.is_empty()).then_some(piece)
    })
}

vectorised! {
    /// Packs a matrix into panels that start `step` elements apart. Lanes beyond its last column
    /// are arbitrary, because their sums are never stored.
    pub(super) fn pack<V>(from: Matrix<'_>, to: &mut [f32], step: usize) {
        if from.is_transposed {
            return pack_columns::<V>(from.transposed(), to, step);
        }
        let (lines, ahead) = (to.as_chunks_mut().0, prefetch_distance(from, 4));
        for k in 0..from.rows() {
            let row = from.row(k);
            // The matrix's rows are several memory pages apart, which defeats the hardware
            // prefetcher.
            let later = row.as_ptr().wrapping_add(ahead);
            sweep!(row.len(), at => {
                V::prefetch(later.wrapping_add(at.start));
                lines[k + at.start / LANES * (step / LANES)] = at.load::<V>(row).to_array();
            });
        }
    }
}

/// Returns the distance in elements at which later rows are prefetched. It is at least this many rows,
/// and more of the short rows of an attention head.
#[inline(always)]
fn prefetch_distance(matrix: Matrix<'_>, rows: usize) -> usize {
    (if matrix.columns() <= BLOCK / 2 { 16 } else { rows }) * matrix.stride
}

/// Packs the rows of `from` as columns.
#[inline(always)]
fn pack_columns<V: Lanes>(from: Matrix<'_>, to: &mut [f32], step: usize) {
    for panel in 0..from.rows().div_ceil(LANES) {
        let lines = to[panel * step..][..from.columns() * LANES].as_chunks_mut().0;
        pack_eight::<V, 0>(from, panel * LANES, lines);
        pack_eight::<V, 8>(from, panel * LANES, lines);
    }
}

/// Packs eight of the 16 columns of a matrix panel, starting at column `LANE`.
#[inline(always)]
#[allow(clippy::needless_range_loop)] // counted loops unroll into registers
fn pack_eight<V: Lanes, const LANE: usize>(
    from: Matrix<'_>,
    first: usize,
    lines: &mut [[f32; LANES]],
) {
    let (mut columns, later) = ([&[][..]; 8], prefetch_distance(from, 8));
    for i in 0..8 {
        columns[i] = &from.row((first + LANE + i).min(from.rows() - 1))[..lines.len()];
    }
    // Process a whole cache line of every column at a time.
    for (line, lines) in lines.as_chunks_mut::<LANES>().0.iter_mut().enumerate() {
        for column in columns {
            V::prefetch(column.as_ptr().wrapping_add(later).wrapping_add(line * LANES));
        }
        for quad in 0..4 {
            let mut square = [[0.0; 4]; 8];
            for i in 0..8 {
                square[i] = columns[i].as_chunks::<LANES>().0[line].as_chunks().0[quad];
            }
            let square = V::transpose(square);
            for k in 0..4 {
                lines[4 * quad + k].as_chunks_mut().0[LANE / 8] = square[k];
            }
        }
    }
    for k in lines.len() / LANES * LANES..lines.len() {
        for i in 0..8 {
            lines[k][LANE + i] = columns[i][k];
        }
    }
}
