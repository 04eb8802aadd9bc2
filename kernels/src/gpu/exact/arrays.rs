//! Arrays in a GPU's memory, and the views of them that kernels take as arguments.
//!
//! A view borrows its array, and the driver waits for the device before it frees memory, so queued
//! work never outlives its operands. Kernels write through shared views, as through a `Cell`.

use std::marker::PhantomData;
use std::ops::Range;
use std::sync::Arc;

use crate::cuda::memory::DeviceBuffer;

use super::loaded::LoadedDevice;

/// A number of four bytes, for which every bit pattern is valid.
pub trait Word: Copy + sealed::Sealed {}
impl Word for f32 {}
impl Word for u32 {}
impl Word for i32 {}

mod sealed {
    #[allow(unreachable_pub)] // the bound of a public trait
    pub trait Sealed {}
    impl Sealed for f32 {}
    impl Sealed for u32 {}
    impl Sealed for i32 {}
}

#[derive(Debug)]
pub(super) struct Allocation {
    pub(super) buffer: DeviceBuffer<u32>,
    pub(super) device: Arc<LoadedDevice>,
}

/// An array on a device, which keeps its allocation when it shrinks. After its stream has failed,
/// it may have a length but no memory.
#[derive(Debug, Default)]
pub struct DeviceArray<T = f32> {
    pub(super) allocation: Option<Allocation>,
    pub(super) length: usize,
    element: PhantomData<T>,
}

/// A row-major view, with the layout of `View` in `cuda/exact/real.cuh`. The default is the absent
/// matrix. All methods panic if a part does not lie within the view.
#[derive(Debug, Clone, Copy, Default)]
#[repr(C)]
pub struct DeviceMatrix<'a, T = f32> {
    pub(super) address: u64,
    pub(super) rows: u32,
    pub(super) columns: u32,
    pub(super) stride: u32,
    padding: u32,
    array: PhantomData<&'a T>,
}

/// Converts a dimension, which the limits of a valid model keep far below 2³².
pub(super) fn dimension(value: usize) -> u32 {
    value.try_into().expect("a dimension fits in 32 bits")
}

impl Drop for Allocation {
    fn drop(&mut self) {
        // Memory is freed in the calling thread's context.
        self.device.device.make_current().ok();
        self.device.queues.flush_all();
    }
}

impl<T> DeviceArray<T> {
    #[must_use]
    pub const fn len(&self) -> usize {
        self.length
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.length == 0
    }

    pub(super) fn address(&self) -> u64 {
        self.allocation.as_ref().map_or(0, |of| of.buffer.as_device_ptr().as_raw())
    }

    /// Views the array as whole rows of `columns` elements.
    #[must_use]
    pub fn matrix(&self, columns: usize) -> DeviceMatrix<'_, T> {
        self.slice(0..self.length, columns)
    }

    /// Views the array as a single row.
    #[must_use]
    pub fn row(&self) -> DeviceMatrix<'_, T> {
        self.matrix(self.length)
    }

    /// Views a range of the array as whole rows of `columns` elements.
    #[must_use]
    pub fn slice(&self, range: Range<usize>, columns: usize) -> DeviceMatrix<'_, T> {
        assert!(range.start <= range.end && range.end <= self.length, "a slice lies in its array");
        assert!(range.len().is_multiple_of(columns), "a matrix has whole rows");
        DeviceMatrix {
            address: self.address() + 4 * range.start as u64,
            rows: dimension(range.len().checked_div(columns).unwrap_or(0)),
            columns: dimension(columns),
            stride: dimension(columns),
            padding: 0,
            array: PhantomData,
        }
    }
}

impl<T> DeviceMatrix<'_, T> {
    #[must_use]
    pub const fn rows(&self) -> usize {
        self.rows as usize
    }

    #[must_use]
    pub const fn columns(&self) -> usize {
        self.columns as usize
    }

    #[must_use]
    pub fn row_range(self, rows: Range<usize>) -> Self {
        assert!(rows.start <= rows.end && rows.end <= self.rows(), "a part lies within its matrix");
        let address = self.address + 4 * rows.start as u64 * u64::from(self.stride);
        Self { address, rows: dimension(rows.len()), ..self }
    }

    #[must_use]
    pub fn column_range(self, columns: Range<usize>) -> Self {
        let is_inside = columns.start <= columns.end && columns.end <= self.columns();
        assert!(is_inside, "a part lies within its matrix");
        let address = self.address + 4 * columns.start as u64;
        Self { address, columns: dimension(columns.len()), ..self }
    }

    pub(super) const fn shape(&self) -> [u32; 2] {
        [self.rows, self.columns]
    }

    /// Returns the address of a list that must have `length` consecutive elements.
    pub(super) fn list(&self, length: usize) -> u64 {
        let is_contiguous = self.stride == self.columns || self.rows <= 1;
        assert!(is_contiguous && self.len() == length, "a list has its expected length");
        self.address
    }

    pub(super) const fn len(&self) -> usize {
        self.rows() * self.columns()
    }
}

impl<'a> DeviceMatrix<'a> {
    /// Views the same memory as integers.
    pub(super) const fn as_words(self) -> DeviceMatrix<'a, u32> {
        let Self { address, rows, columns, stride, .. } = self;
        DeviceMatrix { address, rows, columns, stride, padding: 0, array: PhantomData }
    }
}
