//! Descriptions of activation buffers that hold for any device.

use std::ops::Range;

/// Some columns of a buffer whose rows have `pitch` values.
#[derive(Debug, Clone)]
pub(super) struct Columns {
    pub(super) pitch: usize,
    pub(super) range: Range<usize>,
}

/// The normalised vectors before a norm's weight and bias, and their scale factors.
#[derive(Debug, Default)]
pub(super) struct Normalised<B> {
    pub(super) unit: B,
    pub(super) factors: B,
}

impl Columns {
    /// Returns all columns of rows of this width.
    pub(super) const fn all(width: usize) -> Self {
        Self { pitch: width, range: 0..width }
    }
}
