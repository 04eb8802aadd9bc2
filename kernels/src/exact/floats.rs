//! Float buffers aligned to a cache line, so that no SIMD vector straddles two lines.

use std::fmt;
use std::ops::{Deref, DerefMut};

use crate::pages;

const LINE_BYTES: usize = 64;

/// A cache-aligned float buffer that keeps its allocation when it shrinks.
#[derive(Default)]
pub struct Floats {
    memory: Vec<f32>,
    start: usize,
    length: usize,
}

impl Floats {
    /// Allocates a zeroed buffer. Large buffers take no physical memory until they are written.
    #[must_use]
    pub fn zeros(length: usize) -> Self {
        let memory: Vec<f32> = pages::zeros(length + LINE_BYTES / size_of::<f32>());
        let start = memory.as_ptr().addr().wrapping_neg() % LINE_BYTES / size_of::<f32>();
        Self { memory, start, length }
    }

    /// Sets the buffer's length. A buffer that shrinks keeps its first values, and the contents of one that
    /// grows are arbitrary.
    pub fn fit(&mut self, length: usize) -> &mut [f32] {
        if self.start + length > self.memory.len() {
            // Allocate some spare capacity, since batches differ a little in length.
            *self = Self::zeros(length + length / 8);
        }
        self.length = length;
        self
    }
}

impl From<&[f32]> for Floats {
    fn from(values: &[f32]) -> Self {
        let mut buffer = Self::zeros(values.len());
        buffer.copy_from_slice(values);
        buffer
    }
}

impl Deref for Floats {
    type Target = [f32];

    #[inline]
    fn deref(&self) -> &[f32] {
        &self.memory[self.start..][..self.length]
    }
}

impl DerefMut for Floats {
    #[inline]
    fn deref_mut(&mut self) -> &mut [f32] {
        &mut self.memory[self.start..][..self.length]
    }
}

impl fmt::Debug for Floats {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} floats", self.length)
    }
}
