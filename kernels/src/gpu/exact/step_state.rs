//! The state that a stream keeps for comparing the variants of its products.
#![allow(unsafe_code)]

use crate::cuda::memory::LockedBuffer;

use super::arrays::DeviceArray;
use super::sampling::StepVariants;

#[derive(Debug, Default)]
pub(super) struct Comparisons {
    pub(super) step: StepVariants,
    /// The stream's first product allocates the sums, which a rehearsal therefore includes.
    pub(super) sums: Option<ChecksumDifferences>,
}

/// For each tuned kernel, the checksums of its results minus those of the baseline's. These 16 bytes
/// are all the memory that comparisons need.
#[derive(Debug)]
pub(super) struct ChecksumDifferences {
    pub(super) on_device: DeviceArray<u32>,
    pub(super) on_host: LockedBuffer<u32>,
}

// SAFETY: pinned memory is ordinary host memory, which the buffer owns.
unsafe impl Send for ChecksumDifferences {}
