//! Views of rectangles within row-major numbers, so that neither a transposed operand nor a head's columns need a copy.
#![set_memory_limit(unsafe_code)]

use std::marker::PhantomData;
use std::ops::Range;

/// A matrix to read. All methods panic on rows or columns that it does not have.
#[derive(Debug, Clone, Copy)]
pub struct Matrix<'a> {
    /// From the first entry on.
    pub(super) data: &'a [f32],
    rows: usize,
    columns: usize,
    /// Numbers from a row to the next; from a column to the next if `turned`.
    pub(super) stride: usize,
    pub(super) turned: bool,
}

/// A matrix to write. It splits into rectangles for different threads, which slices cannot express.
#[derive(Debug)]
pub struct MatrixMut<'a> {
    /// Invariant: for every row i, the `columns` numbers from `first + i * stride` on are borrowed by this view alone.
    first: *mut f32,
    rows: usize,
    columns: usize,
    stride: usize,
    borrowed: PhantomData<&'a mut [f32]>,
}

// SAFETY: it stands for one `&mut [f32]` a row.
unsafe impl Send for MatrixMut<'_> {}

impl<'a> Matrix<'a> {
    /// Whole rows of `columns` numbers.
    #[must_use]
    pub fn new(data: &'a [f32], columns: usize) -> Self {
        assert!(data.len().is_multiple_of(columns), "a matrix has whole rows");
        Self { data, rows: data.len() / columns, columns, stride: columns, turned: false }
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
        Self { rows: self.columns, columns: self.rows, turned: !self.turned, ..self }
    }

    #[inline]
    #[must_use]
    pub fn part(self, rows: Range<usize>, columns: Range<usize>) -> Self {
        assert!(rows.end <= self.rows && columns.end <= self.columns, "a part lies within its matrix");
        let data = &self.data[self.offset(rows.start, columns.start)..];
        Self { data, rows: rows.len(), columns: columns.len(), ..self }
    }

    #[inline]
    #[must_use]
    pub fn at(&self, row: usize, column: usize) -> f32 {
        self.data[self.offset(row, column)]
    }

    /// A row of a matrix that is not transposed.
    #[inline]
    #[must_use]
    pub fn row(&self, row: usize) -> &'a [f32] {
        assert!(!self.turned && row < self.rows, "the row lies in one piece");
        &self.data[row * self.stride..][..self.columns]
    }

    #[inline]
    const fn offset(&self, row: usize, column: usize) -> usize {
        if self.turned { column * self.stride + row } else { row * self.stride + column }
    }
}

impl<'a> MatrixMut<'a> {
    /// Whole rows of `columns` numbers.
    #[must_use]
    pub fn new(data: &'a mut [f32], columns: usize) -> Self {
        assert!(data.len().is_multiple_of(columns), "a matrix has whole rows");
        Self { rows: data.len() / columns, first: data.as_mut_ptr(), columns, stride: columns, borrowed: PhantomData }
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
        assert!(columns.start <= columns.end && columns.end <= self.columns, "a part lies within its matrix");
        let first = self.first.wrapping_add(rows.start * self.stride + columns.start);
        MatrixMut { first, rows: rows.len(), columns: columns.len(), ..*self }
    }

    /// Splits off its first rows, or all if it has fewer.
    pub fn take_rows(&mut self, rows: usize) -> Self {
        let taken = Self { rows: rows.min(self.rows), ..*self };
        self.first = self.first.wrapping_add(taken.rows * self.stride);
        self.rows -= taken.rows;
        taken
    }

    /// Splits off its first columns, or all if it has fewer.
    pub fn take_columns(&mut self, columns: usize) -> Self {
        let taken = Self { columns: columns.min(self.columns), ..*self };
        self.first = self.first.wrapping_add(taken.columns);
        self.columns -= taken.columns;
        taken
    }

    #[inline]
    pub fn row(&mut self, row: usize) -> &mut [f32] {
        assert!(row < self.rows, "the matrix has this row");
        // SAFETY: by the invariant of `first`; the slice borrows the view.
        unsafe { std::slice::from_raw_parts_mut(self.first.wrapping_add(row * self.stride), self.columns) }
    }

    /// The first entry, and the numbers from a row to the next.
    #[inline]
    pub(super) const fn raw(&mut self) -> (*mut f32, usize) {
        (self.first, self.stride)
    }
}
