//! Packs weights from their file straight into the panels of a matrix product. LoRA
//! training does this for every product, so a separate pass for widening would slow it down.
#![allow(clippy::needless_range_loop)] // counted loops unroll into registers

use super::{
    format::{GROUP, WeightFormat, from_half},
    matrix::{StoredMatrix, widen_group},
};
use crate::exact::lanes::{LANES, Lanes, vectorised};
use std::ops::Range;

/// The distance in rows at which the same columns are prefetched.
const PREFETCH_ROWS: usize = 16;

/// The rows and columns of a part of a matrix.
type Part = (Range<usize>, Range<usize>);

impl StoredMatrix<'_> {
    /// Whether `pack_stored` supports a part of this matrix with these columns.
    pub(crate) fn packs_directly(&self, columns: &Range<usize>, is_transposed: bool) -> bool {
        match self.format.is_quantised() {
            true => {
                !is_transposed
                    && columns.start.is_multiple_of(GROUP)
                    && columns.end.is_multiple_of(GROUP)
            }
            false => columns.len().is_multiple_of(LANES),
        }
    }
}

vectorised! {
    /// Packs a part of the matrix, or its transpose, into panels that start `step` elements apart.
    pub(crate) fn pack_stored<V>(matrix: &StoredMatrix<'_>, part: Part, is_transposed: bool, to: (&mut [f32], usize)) {
        use WeightFormat::{Bf16, F16, F32, Iq4Nl, Iq4Xs, Mxfp4, Q4_0, Q4_1, Q4K, Q5_0, Q5_1, Q5K, Q6K, Q8_0};
        assert!(matrix.packs_directly(&part.1, is_transposed), "the part consists of whole vectors");
        // Each arm passes a constant, so that the loops are compiled for that format alone.
        match (matrix.format, is_transposed) {
            (Bf16, false) => pack_rows::<V>(Bf16, matrix, part, to),
            (Bf16, true) => pack_columns::<V>(Bf16, matrix, part, to),
            (F16, false) => pack_rows::<V>(F16, matrix, part, to),
            (F16, true) => pack_columns::<V>(F16, matrix, part, to),
            (F32, false) => pack_rows::<V>(F32, matrix, part, to),
            (F32, true) => pack_columns::<V>(F32, matrix, part, to),
            (Q4_0, _) => pack_groups::<V>(Q4_0, matrix, part, to),
            (Q4_1, _) => pack_groups::<V>(Q4_1, matrix, part, to),
            (Q5_0, _) => pack_groups::<V>(Q5_0, matrix, part, to),
            (Q5_1, _) => pack_groups::<V>(Q5_1, matrix, part, to),
            (Q8_0, _) => pack_groups::<V>(Q8_0, matrix, part, to),
            (Q4K, _) => pack_groups::<V>(Q4K, matrix, part, to),
            (Q5K, _) => pack_groups::<V>(Q5K, matrix, part, to),
            (Q6K, _) => pack_groups::<V>(Q6K, matrix, part, to),
            (Iq4Nl, _) => pack_groups::<V>(Iq4Nl, matrix, part, to),
            (Iq4Xs, _) => pack_groups::<V>(Iq4Xs, matrix, part, to),
            (Mxfp4, _) => pack_groups::<V>(Mxfp4, matrix, part, to),
            (WeightFormat::Int8, _) => unreachable!("requantised weights are never widened"),
        }
    }
}

/// Copies each 16 weights of a row to the row's line in the next panel.
#[inline(always)]
fn pack_rows<V: Lanes>(
    format: WeightFormat,
    matrix: &StoredMatrix<'_>,
    (rows, columns): Part,
    (panels, step): (&mut [f32], usize),
) {
    let (size, lines) = (format.block().1, panels.as_chunks_mut::<LANES>().0);
    for (k, row) in rows.enumerate() {
        let row = &matrix.row(row)[columns.start * size..columns.end * size];
        for (panel, bytes) in row.chunks_exact(LANES * size).enumerate() {
            V::prefetch(bytes.as_ptr().wrapping_add(PREFETCH_ROWS * matrix.row_bytes).cast());
            let mut line = [0.0; LANES];
            for i in 0..LANES {
                line[i] = match format {
                    WeightFormat::F32 => f32::from_le_bytes(bytes.as_chunks().0[i]),
                    _ => widen(format, u16::from_le_bytes(bytes.as_chunks().0[i]).into(), 0),
                };
            }
            lines[k + panel * (step / LANES)] = line;
        }
    }
}

/// Works like [`pack_rows`], for whole groups of quantised weights.
#[inline(always)]
fn pack_groups<V: Lanes>(
    format: WeightFormat,
    matrix: &StoredMatrix<'_>,
    (rows, columns): Part,
    (panels, step): (&mut [f32], usize),
) {
    let ((weights, size), lines) = (format.block(), panels.as_chunks_mut::<LANES>().0);
    for (k, row) in rows.enumerate() {
        let (row, mut line) = (matrix.row(row), k);
        let later = row.as_ptr().wrapping_add(PREFETCH_ROWS * matrix.row_bytes);
        for group in columns.start / GROUP..columns.end / GROUP {
            V::prefetch(later.wrapping_add(group * GROUP * size / weights).cast());
            for half in widen_group::<V>(format, row, group) {
                lines[line] = half;
                line += step / LANES;
            }
        }
    }
}

/// Packs each row as a column. Words of 32 bits are transposed before they are widened, which
/// halves the number of shuffles for 16-bit weights.
#[inline(always)]
fn pack_columns<V: Lanes>(
    format: WeightFormat,
    matrix: &StoredMatrix<'_>,
    (rows, columns): Part,
    (panels, step): (&mut [f32], usize),
) {
    let size = format.block().1;
    let (per_word, bytes) = (4 / size, columns.start * size..columns.end * size);
    for eighth in 0..rows.len().div_ceil(8) {
        let lines = panels[eighth / 2 * step..][..columns.len() * LANES].as_chunks_mut::<LANES>().0;
        let (mut sources, quads) = ([&[][..]; 8], bytes.len() / 16);
        for i in 0..8 {
            // Lanes beyond the last row are arbitrary, because their sums are never stored.
            let row = matrix.row((rows.start + 8 * eighth + i).min(rows.end - 1));
            sources[i] = &row[bytes.clone()].as_chunks::<16>().0[..quads];
        }
        let later = PREFETCH_ROWS * matrix.row_bytes;
        for (quad, lines) in (0..quads).zip(lines.chunks_exact_mut(4 * per_word)) {
            let mut square = [[0.0; 4]; 8];
            for i in 0..8 {
                if quad % 4 == 0 {
                    V::prefetch(sources[i][quad].as_ptr().wrapping_add(later).cast());
                }
                for j in 0..4 {
                    square[i][j] = f32::from_le_bytes(sources[i][quad].as_chunks().0[j]);
                }
            }
            let square = V::transpose(square);
            for k in 0..4 * per_word {
                if format == WeightFormat::F16 {
                    // This loop is too long to be unrolled. Without the barrier, the compiler
                    // vectorises it across k with the gathers and scatters of AVX-512.
                    std::hint::black_box(());
                }
                let mut values = [0.0; 8];
                for i in 0..8 {
                    values[i] = widen(format, square[k / per_word][i].to_bits(), k % per_word);
                }
                lines[k].as_chunks_mut().0[eighth % 2] = values;
            }
        }
    }
}

/// Converts the weight with this index in a little-endian word to f32.
#[inline(always)]
fn widen(format: WeightFormat, word: u32, index: usize) -> f32 {
    match format {
        WeightFormat::F16 => from_half((word >> (16 * index)) as u16),
        WeightFormat::Bf16 => f32::from_bits(word >> (16 * index) << 16),
        _ => f32::from_bits(word),
    }
}
