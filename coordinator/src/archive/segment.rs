//! The metadata of a sealed segment.

use super::{Head, hasher::Sealed};

/// A sealed segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Segment {
    /// The place that it begins behind.
    pub before: Head,
    /// Its end, its hash, how many entries.
    pub sealed: Sealed,
    /// Files that it was written as. A segment of one part may have been moved into a pack since.
    pub parts: u32,
    /// Bytes of those files.
    pub bytes: u64,
}

impl Segment {
    /// Its number.
    pub const fn epoch(&self) -> u64 {
        self.sealed.head.epoch
    }
}
