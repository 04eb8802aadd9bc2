//! A view of a weight matrix in its file's format, and its conversion to f32.

use super::{
    format::{GROUP, WeightFormat, from_half},
    words::Words,
};
use crate::exact::{
    lanes::{LANES, Lanes, vectorised},
    matrix::MatrixMut,
    packed::BLOCK,
};
use std::{fmt, ops::Range};

/// The distance in rows at which `widen` prefetches the same columns.
const PREFETCH_ROWS: usize = 16;

/// A row-major matrix of stored weights. In a linear layer, each row belongs to one output.
#[derive(Clone, Copy)]
pub struct StoredMatrix<'a> {
    pub(super) format: WeightFormat,
    pub(super) bytes: &'a [u8],
    pub(super) row_bytes: usize,
    columns: usize,
    pub(super) interleaved_head: usize,
}

impl<'a> StoredMatrix<'a> {
    /// Views `bytes` as whole rows of `columns` weights.
    ///
    /// # Panics
    /// Panics if a row is empty or does not consist of whole blocks, or if a row is incomplete.
    #[must_use]
    pub fn new(format: WeightFormat, bytes: &'a [u8], columns: usize) -> Self {
        let row_bytes = format.row_bytes(columns).unwrap_or(0);
        assert!(row_bytes > 0 && bytes.len().is_multiple_of(row_bytes), "a matrix has whole rows");
        Self { format, bytes, row_bytes, columns, interleaved_head: 0 }
    }

    /// Declares that the file stores the rows of each head in the order 0, h/2, 1, h/2 + 1 and so
    /// on, as GGUF does for Llama's queries and keys. All methods undo that order. A `head_width`
    /// of 0 declares the natural order.
    ///
    /// # Panics
    /// Panics if the rows do not consist of whole heads of even width.
    #[must_use]
    pub fn interleaved(self, head_width: usize) -> Self {
        assert!(
            head_width == 0
                || head_width.is_multiple_of(2) && self.rows().is_multiple_of(head_width),
            "the rows consist of whole heads"
        );
        Self { interleaved_head: head_width, ..self }
    }

    #[must_use]
    pub const fn format(&self) -> WeightFormat {
        self.format
    }

    #[must_use]
    pub const fn rows(&self) -> usize {
        self.bytes.len() / self.row_bytes
    }

    #[must_use]
    pub const fn columns(&self) -> usize {
        self.columns
    }

    /// Returns the bytes of a row, which is counted in the natural order.
    #[inline(always)]
    pub(crate) fn row(&self, row: usize) -> &'a [u8] {
        let stored = match self.interleaved_head {
            0 => row,
            width => row / width * width + row % (width / 2) * 2 + row % width / (width / 2),
        };
        &self.bytes[stored * self.row_bytes..][..self.row_bytes]
    }
}

/// Prefetches a part of a matrix, a few rows at a time. The default has no rows.
#[derive(Debug, Default)]
pub(crate) struct RowPrefetcher {
    /// The address of the next row's first byte.
    next: usize,
    rows: usize,
    row_bytes: usize,
    bytes: usize,
}

impl RowPrefetcher {
    /// Ignores any interleaving of the rows, which only permutes them within a head.
    pub(crate) fn new(
        matrix: &StoredMatrix<'_>,
        rows: Range<usize>,
        columns: Range<usize>,
    ) -> Self {
        let ((weights, size), row_bytes) = (matrix.format.block(), matrix.row_bytes);
        let (first, end) = (columns.start / weights * size, columns.end.div_ceil(weights) * size);
        let next = matrix.bytes.as_ptr().addr() + rows.start * row_bytes + first;
        Self {
            next,
            rows: if columns.is_empty() { 0 } else { rows.len() },
            row_bytes,
            bytes: end - first,
        }
    }

    /// Prefetches a matrix that is about to be written.
    pub(crate) fn of_result(matrix: &mut MatrixMut<'_>) -> Self {
        let ((first, stride), bytes) = (matrix.raw(), 4 * matrix.columns());
        Self { next: first.addr(), rows: matrix.rows(), row_bytes: 4 * stride, bytes }
    }

    #[inline(always)]
    pub(super) const fn rows(&self) -> usize {
        self.rows
    }

    #[inline(always)]
    pub(super) fn advance<W: Words>(&mut self, rows: usize) {
        for _ in 0..rows.min(self.rows) {
            for line in self.next / 64..(self.next + self.bytes).div_ceil(64) {
                W::prefetch(std::ptr::without_provenance(64 * line));
            }
            (self.next, self.rows) = (self.next + self.row_bytes, self.rows - 1);
        }
    }
}

impl fmt::Debug for StoredMatrix<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} × {} weights in {:?}", self.rows(), self.columns, self.format)
    }
}

vectorised! {
    /// Converts the weights of a row, from column `first` on, to f32. The conversion is exact,
    /// except that adding a stored offset rounds once.
    pub fn widen<V>(matrix: &StoredMatrix<'_>, row: usize, first: usize, to: &mut [f32]) {
        use WeightFormat::{Bf16, F16, F32, Iq4Nl, Iq4Xs, Mxfp4, Q4_0, Q4_1, Q4K, Q5_0, Q5_1, Q5K, Q6K, Q8_0};
        assert!(first + to.len() <= matrix.columns, "the columns lie within the matrix");
        let row = matrix.row(row);
        // A product reads a short part of many rows, which defeats the hardware prefetcher.
        let (weights, bytes) = matrix.format.block();
        let later = row.as_ptr().wrapping_add(PREFETCH_ROWS * matrix.row_bytes + (first >> weights.ilog2()) * bytes);
        for line in 0..=(to.len().min(BLOCK) >> weights.ilog2()) * bytes / 64 {
            V::prefetch(later.wrapping_add(64 * line).cast());
        }
        // Each arm passes a constant, so that the decoder is compiled for that format alone.
        match matrix.format {
            F32 => {
                for (to, bytes) in to.iter_mut().zip(&row.as_chunks().0[first..]) {
                    *to = f32::from_le_bytes(*bytes);
                }
            }
            F16 => {
                for (to, bytes) in to.iter_mut().zip(&row.as_chunks().0[first..]) {
                    *to = from_half(u16::from_le_bytes(*bytes));
                }
            }
            Bf16 => {
                for (to, bytes) in to.iter_mut().zip(&row.as_chunks().0[first..]) {
                    *to = f32::from_bits(u32::from(u16::from_le_bytes(*bytes)) << 16);
                }
            }
            Q4_0 => dequantise::<V>(Q4_0, row, first, to),
            Q4_1 => dequantise::<V>(Q4_1, row, first, to),
            Q5_0 => dequantise::<V>(Q5_0, row, first, to),
            Q5_1 => dequantise::<V>(Q5_1, row, first, to),
            Q8_0 => dequantise::<V>(Q8_0, row, first, to),
            Q4K => dequantise::<V>(Q4K, row, first, to),
            Q5K => dequantise::<V>(Q5K, row, first, to),
            Q6K => dequantise::<V>(Q6K, row, first, to),
            Iq4Nl => dequantise::<V>(Iq4Nl, row, first, to),
            Iq4Xs => dequantise::<V>(Iq4Xs, row, first, to),
            Mxfp4 => dequantise::<V>(Mxfp4, row, first, to),
            WeightFormat::Int8 => unreachable!("requantised weights are never widened"),
        }
    }
}

#[inline(always)]
fn dequantise<V: Lanes>(format: WeightFormat, row: &[u8], mut column: usize, mut to: &mut [f32]) {
    while !to.is_empty() {
        let (values, skipped) = (widen_group::<V>(format, row, column / GROUP), column % GROUP);
        let count = to.len().min(GROUP - skipped);
        match to.as_chunks_mut().0.first_chunk_mut() {
            Some(whole) if skipped == 0 => *whole = values,
            _ => to[..count].copy_from_slice(&values.as_flattened()[skipped..][..count]),
        }
        (to, column) = (&mut to[count..], column + count);
    }
}

/// Converts one group of a row of quantised weights to f32.
#[inline(always)]
pub(super) fn widen_group<V: Lanes>(
    format: WeightFormat,
    row: &[u8],
    index: usize,
) -> [[f32; LANES]; 2] {
    let (group, mut values) = (format.group(row, index), [[0.0; LANES]; 2]);
    for (half, codes) in group.codes.as_chunks().0.iter().enumerate() {
        let (scale, offset) = (V::splat(group.scales[half]), V::splat(group.offsets[half]));
        values[half] = (scale * V::from_codes(*codes) + offset).to_array();
    }
    values
}
