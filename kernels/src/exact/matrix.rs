//! Strided matrix views into row-major data, so that neither a transposed operand nor an attention
//! head's columns need a copy.
#![allow(unsafe_code)]

use std::marker::PhantomData;
use std::ops::Range;

/// A read-only matrix view. All methods panic on out-of-range rows or columns.
#[derive(Debug, Clone, Copy)]
pub struct Matrix<'a> {
    /// The data, starting at the matrix's first element.
    pub(super) data: &'a [f32],
    rows: usize,
    columns: usize,
    /// The number of elements between consecutive rows, or between consecutive columns if
    /// `is_transposed`.
    pub(super) stride: usize,
    pub(super) is_transposed: bool,
}

/// A mutable matrix view. It can be split into rectangles for different threads, which slices
/// cannot express.
#[derive(Debug)]
pub struct MatrixMut<'a> {
    /// The first element. Invariant: for every row i, this view exclusively borrows the `columns`
    /// elements that start at `first + i * stride`.
    first: *mut f32,
    rows: usize,
    columns: usize,
    stride: usize,
    borrowed: PhantomData<&'a mut [f32]>,
}

// SAFETY: the view is equivalent to one `&mut [f32]` per row.
unsafe impl Send for MatrixMut<'_> {}

impl<'a> Matrix<'a> {
    /// Views `data` as whole rows of `columns` elements.
    #[must_use]
    pub fn new(data: &'a [f32], columns: usize) -> Self {
        assert!(data.len().is_multiple_of(columns), "a matrix has whole rows");
        Self { data, rows: data.len() / columns, columns, stride: columns, is_transposed: false }
    }

    #[inline]
    #[must_use]
    pub const fn rows(&self) -> usize {
        self.rows
    }

    #[inline]
    #[must_use]
    pub const fn columns(&self) -> usize {
        self.columns
    }

    #[inline]
    #[must_use]
    pub const fn transposed(self) -> Self {
        Self { rows: self.columns, columns: self.rows, is_transposed: !self.is_transposed, ..self }
    }

    #[inline]
    #[must_use]
    pub fn part(self, rows: Range<usize>, columns: Range<usize>) -> Self {
        assert!(
            rows.end <= self.rows && columns.end <= self.columns,
            "a part lies within its matrix"
        );
        let data = &self.data[self.offset(rows.start, columns.start)..];
        Self { data, rows: rows.len(), columns: columns.len(), ..self }
    }

    #[inline]
    #[must_use]
    pub fn at(&self, row: usize, column: usize) -> f32 {
        self.data[self.offset(row, column)]
    }

    /// Returns a row. The matrix must not be transposed.
    #[inline]
    #[must_use]
    pub fn row(&self, row: usize) -> &'a [f32] {
        assert!(!self.is_transposed && row < self.rows, "the row exists and is contiguous");
        &self.data[row * self.stride..][..self.columns]
    }

    #[inline]
    const fn offset(&self, row: usize, column: usize) -> usize {
        if self.is_transposed { column * self.stride + row } else { row * self.stride + column }
    }
}

impl<'a> MatrixMut<'a> {
    /// Views `data` as whole rows of `columns` elements.
    #[must_use]
    pub fn new(data: &'a mut [f32], columns: usize) -> Self {
        assert!(data.len().is_multiple_of(columns), "a matrix has whole rows");
        Self {
            rows: data.len() / columns,
            first: data.as_mut_ptr(),
            columns,
            stride: columns,
            borrowed: PhantomData,
        }
    }

    #[inline]
    #[must_use]
    pub const fn rows(&self) -> usize {
        self.rows
    }

    #[inline]
    #[must_use]
    pub const fn columns(&self) -> usize {
        self.columns
    }

    #[inline]
    pub fn part(&mut self, rows: Range<usize>, columns: Range<usize>) -> MatrixMut<'_> {
        assert!(rows.start <= rows.end && rows.end <= self.rows, "a part lies within its matrix");
        assert!(
            columns.start <= columns.end && columns.end <= self.columns,
            "a part lies within its matrix"
        );
        let first = self.first.wrapping_add(rows.start * self.stride + columns.start);
        MatrixMut { first, rows: rows.len(), columns: columns.len(), ..*self }
    }

    /// Splits off the first `rows` rows, or all rows if there are fewer.
    pub fn take_rows(&mut self, rows: usize) -> Self {
        let taken = Self { rows: rows.min(self.rows), ..*self };
        self.first = self.first.wrapping_add(taken.rows * self.stride);
        self.rows -= taken.rows;
        taken
    }

    /// Splits off the first `columns` columns, or all columns if there are fewer.
    pub fn take_columns(&mut self, columns: usize) -> Self {
        let taken = Self { columns: columns.min(self.columns), ..*self };
        self.first = self.first.wrapping_add(taken.columns);
        self.columns -= taken.columns;
        taken
    }

    #[inline]
    pub fn row(&mut self, row: usize) -> &mut [f32] {
        assert!(row < self.rows, "the matrix has this row");
        // SAFETY: the invariant of `first` covers this row, and the slice borrows the view.
        unsafe {
            std::slice::from_raw_parts_mut(self.first.wrapping_add(row * self.stride), self.columns)
        }
    }

    /// Returns a pointer to the first element, and the row stride.
    #[inline]
    pub(super) const fn raw(&mut self) -> (*mut f32, usize) {
        (self.first, self.stride)
    }
}
