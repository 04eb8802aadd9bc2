//! Weight matrices in a GPU's memory (`cuda/exact/weights.cuh`).
//!
//! The blocks keep the bytes of their file. Except in f32, they are arranged in panels of 32 rows, in
//! which each field of a block is followed by the same field of the other rows, so that the loads of
//! a warp are aligned and coalesced. Missing rows of the last panel are zeros.

use std::marker::PhantomData;
use std::ops::Range;

use super::arrays::{DeviceArray, DeviceMatrix, dimension};
use super::stream::GpuStream;
use crate::exact::{StoredMatrix, WeightFormat};

pub(super) const PANEL_ROWS: usize = 32;
/// The size of the widest field, which one thread loads at once.
const FIELD_BYTES_MAX: usize = 16;
/// The size from which arranged panels are copied to the device.
const UPLOAD_BYTES: usize = 1 << 20;
/// The largest number of rows in a segment.
pub const SEGMENT_ROWS: usize = 32;

/// A weight matrix, or one for each expert, with its rows in their natural order.
#[derive(Debug)]
pub struct DeviceWeights {
    words: DeviceArray<u32>,
    format: WeightFormat,
    shape: [usize; 2],
}

/// A view of weights of any format, with the layout of `Weights` in `cuda/exact/weights.cuh`.
#[derive(Debug, Clone, Copy)]
#[repr(C)]
pub struct WeightsView<'a> {
    pub(super) address: u64,
    pub(super) rows: u32,
    pub(super) columns: u32,
    pub(super) row_bytes: u32,
    /// The discriminant of the [`WeightFormat`].
    pub(super) format: u32,
    array: PhantomData<&'a u32>,
}

/// The division of a product's rows among experts. Every row must lie in exactly one segment.
#[derive(Debug, Clone, Copy)]
pub struct ExpertSegments<'a> {
    /// The expert, the first row and the number of rows of each segment. Unused segments have no rows.
    pub list: DeviceMatrix<'a, u32>,
    /// A bound on the rows of every segment, which is at most [`SEGMENT_ROWS`].
    pub rows_max: usize,
}

impl ExpertSegments<'_> {
    pub(super) fn address(self) -> u64 {
        assert!(self.rows_max <= SEGMENT_ROWS, "a segment fits into one tile");
        self.list.list(3 * self.list.rows())
    }

    /// Returns the largest number of a product's tokens that share their weights.
    pub(super) fn tokens(segments: Option<Self>, out: DeviceMatrix<'_>) -> usize {
        segments.map_or(out.rows(), |segments| segments.rows_max.min(out.rows()))
    }

    /// Returns the number of segments. A product without experts counts as one.
    pub(super) fn count(segments: Option<Self>) -> usize {
        segments.map_or(1, |segments| segments.list.rows())
    }
}

/// Returns the sizes of the consecutive fields into which a row of any format but f32 is split, and
/// which repeat along it.
const fn field_sizes(format: WeightFormat) -> &'static [usize] {
    match format {
        WeightFormat::F32
        | WeightFormat::F16
        | WeightFormat::Bf16
        | WeightFormat::Q4K
        | WeightFormat::Q5K => &[16],
        WeightFormat::Q4_0 | WeightFormat::Iq4Nl => &[2, 16],
        WeightFormat::Q4_1 => &[4, 16],
        WeightFormat::Q5_0 => &[2, 4, 16],
        WeightFormat::Q5_1 => &[4, 4, 16],
        WeightFormat::Q8_0 => &[2, 16, 16],
        WeightFormat::Q6K => &[16, 16, 16, 16, 16, 16, 16, 16, 16, 16, 16, 16, 16, 2],
        WeightFormat::Iq4Xs => &[8, 16, 16, 16, 16, 16, 16, 16, 16],
        WeightFormat::Mxfp4 => &[1, 16],
        WeightFormat::Int8 => &[4, 16, 16],
    }
}

/// Returns the size of a row on the device, where rows of 16-bit floats consist of whole fields.
fn row_bytes(format: WeightFormat, columns: usize) -> usize {
    let bytes = format.row_bytes(columns).expect("a row consists of whole blocks");
    match format {
        WeightFormat::F16 | WeightFormat::Bf16 => bytes.next_multiple_of(FIELD_BYTES_MAX),
        _ => bytes,
    }
}

/// Copies a row to its lane of a panel.
fn interleave(format: WeightFormat, row: &[u8], lane: usize, panel: &mut [u8]) {
    let mut at = 0;
    for &size in field_sizes(format).iter().cycle() {
        let (from, to) = (&row[at..], &mut panel[at * PANEL_ROWS + lane * size..]);
        // A constant length compiles to one move instead of a call.
        match (size, from.first_chunk::<FIELD_BYTES_MAX>()) {
            (FIELD_BYTES_MAX, Some(field)) => to[..FIELD_BYTES_MAX].copy_from_slice(field),
            (2, _) => to[..2].copy_from_slice(&from[..2]),
            _ => to.iter_mut().zip(from).take(size).for_each(|(to, from)| *to = *from),
        }
        at += size;
        if at >= row.len() {
            return;
        }
    }
}

impl GpuStream {
    /// Copies a weight matrix to the device without converting it.
    #[must_use]
    pub fn weights(&self, matrix: &StoredMatrix<'_>) -> DeviceWeights {
        self.stacked_weights(std::slice::from_ref(matrix))
    }

    /// Copies one matrix for each expert to the device. A view of the result has the shape of one.
    ///
    /// # Panics
    /// Panics if there is no matrix, or if their shapes or formats differ.
    #[must_use]
    pub fn stacked_weights(&self, matrices: &[StoredMatrix<'_>]) -> DeviceWeights {
        let describe = |of: &StoredMatrix<'_>| (of.format(), [of.rows(), of.columns()]);
        let (format, shape @ [rows, columns]) = describe(&matrices[0]);
        assert!(matrices.iter().all(|of| describe(of) == (format, shape)), "the experts are alike");
        let (row_bytes, mut words) = (row_bytes(format, columns), DeviceArray::default());
        let padded =
            if format == WeightFormat::F32 { rows } else { rows.next_multiple_of(PANEL_ROWS) };
        self.fit(&mut words, matrices.len() * padded * row_bytes / 4);
        let (mut pending, mut address) = (Vec::new(), words.address());
        for matrix in matrices {
            for first in (0..rows).step_by(PANEL_ROWS).take_while(|_| self.failure().is_none()) {
                let start = pending.len();
                pending.resize(start + PANEL_ROWS.min(padded - first) * row_bytes, 0);
                let panel = &mut pending[start..];
                for lane in 0..PANEL_ROWS.min(rows - first) {
                    let row = matrix.row(first + lane);
                    match format {
                        WeightFormat::F32 => {
                            panel[lane * row_bytes..][..row_bytes].copy_from_slice(row)
                        }
                        _ => interleave(format, row, lane, panel),
                    }
                }
                if pending.len() >= UPLOAD_BYTES {
                    self.send(&pending, address);
                    address += pending.len() as u64;
                    pending.clear();
                }
            }
        }
        self.send(&pending, address);
        DeviceWeights { words, format, shape }
    }
}

impl DeviceWeights {
    #[must_use]
    pub fn view(&self) -> WeightsView<'_> {
        WeightsView::at(self.words.address(), self.format, self.shape)
    }
}

impl WeightsView<'_> {
    /// Views the weights at an address of the device.
    pub(super) fn at(address: u64, format: WeightFormat, shape: [usize; 2]) -> Self {
        let ([rows, columns], row_bytes) =
            (shape.map(dimension), dimension(row_bytes(format, shape[1])));
        Self { address, rows, columns, row_bytes, format: format as u32, array: PhantomData }
    }

    #[must_use]
    pub const fn rows(&self) -> usize {
        self.rows as usize
    }

    #[must_use]
    pub const fn columns(&self) -> usize {
        self.columns as usize
    }

    #[must_use]
    pub fn format(&self) -> WeightFormat {
        WeightFormat::ALL.get(self.format as usize).copied().unwrap_or(WeightFormat::Int8)
    }

    /// Whether the rows of both matrices have the same format, length and distance.
    pub(super) const fn has_rows_like(self, other: Self) -> bool {
        self.format == other.format
            && self.columns == other.columns
            && self.row_bytes == other.row_bytes
    }

    /// Views some rows, of which the first must start a panel.
    pub(super) fn row_range(self, rows: Range<usize>) -> Self {
        assert!(
            rows.start.is_multiple_of(PANEL_ROWS) && rows.end <= self.rows(),
            "the rows are panels"
        );
        let address = self.address + rows.start as u64 * u64::from(self.row_bytes);
        Self { address, rows: dimension(rows.len()), ..self }
    }
}

impl<'a> From<DeviceMatrix<'a>> for WeightsView<'a> {
    fn from(DeviceMatrix { address, rows, columns, stride, .. }: DeviceMatrix<'a>) -> Self {
        Self { address, rows, columns, row_bytes: 4 * stride, format: 0, array: PhantomData }
    }
}
