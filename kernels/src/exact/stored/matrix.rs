//! A view of a weight matrix in its file's format, and its conversion to f32.

use super::format::{GROUP, WeightFormat, from_half};
use crate::exact::{lanes::vectorised, packed::BLOCK};
use std::fmt;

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

    /// Yields the matrix's bytes in consecutive pieces, with the rows in their natural order.
    pub(crate) fn natural_order(&self) -> impl Iterator<Item = &'a [u8]> {
        let is_natural = self.interleaved_head == 0;
        let rows = (0..if is_natural { 0 } else { self.rows() }).map(|row| self.row(row));
        rows.chain(is_natural.then_some(self.bytes))
    }

    #[inline(always)]
    pub(super) fn row(&self, row: usize) -> &'a [u8] {
        let stored = match self.interleaved_head {
            0 => row,
            width => row / width * width + row % (width / 2) * 2 + row % width / (width / 2),
        };
        &self.bytes[stored * self.row_bytes..][..self.row_bytes]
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
        use WeightFormat::{Bf16, F16, F32, Q4_0, Q4_1, Q4K, Q5_0, Q5_1, Q5K, Q6K, Q8_0};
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
            Q4_0 => dequantise(Q4_0, row, first, to),
            Q4_1 => dequantise(Q4_1, row, first, to),
            Q5_0 => dequantise(Q5_0, row, first, to),
            Q5_1 => dequantise(Q5_1, row, first, to),
            Q8_0 => dequantise(Q8_0, row, first, to),
            Q4K => dequantise(Q4K, row, first, to),
            Q5K => dequantise(Q5K, row, first, to),
            Q6K => dequantise(Q6K, row, first, to),
        }
    }
}

#[inline(always)]
#[allow(clippy::needless_range_loop)] // counted loops are vectorised
fn dequantise(format: WeightFormat, row: &[u8], mut column: usize, mut to: &mut [f32]) {
    while !to.is_empty() {
        let (group, skipped) = (format.group(row, column / GROUP), column % GROUP);
        let mut values = [0.0; GROUP];
        for half in 0..2 {
            for i in half * GROUP / 2..(half + 1) * GROUP / 2 {
                values[i] = group.scales[half] * f32::from(group.codes[i]) + group.offsets[half];
            }
        }
        let count = to.len().min(GROUP - skipped);
        match to.first_chunk_mut() {
            Some(whole) if skipped == 0 => *whole = values,
            _ => to[..count].copy_from_slice(&values[skipped..][..count]),
        }
        (to, column) = (&mut to[count..], column + count);
    }
}
