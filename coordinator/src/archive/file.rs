//! The metadata of a sealed archive file, which permanently stores the log entries of one epoch.

use super::{ArchiveHead, hasher::ArchiveSeal};

/// The metadata of the sealed archive file of one epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ArchiveFile {
    /// The position in the log at which the previous epoch ended and this archive file starts.
    pub before: ArchiveHead,
    /// The file's end boundary, hash and entry count.
    pub sealed: ArchiveSeal,
    /// The number of parts that the file was written in. A single-part file may have been moved
    /// into a pack since.
    pub parts: u32,
    /// The total size of the files on disk (parts) that make up the archive file, in bytes.
    pub bytes: u64,
}

impl ArchiveFile {
    /// Returns the epoch that the file covers.
    pub const fn epoch(&self) -> u64 {
        self.sealed.head.epoch
    }

    /// Returns whether the file contains the log entry `index`.
    pub const fn contains(&self, index: u64) -> bool {
        self.before.index < index && index <= self.sealed.head.index
    }
}
