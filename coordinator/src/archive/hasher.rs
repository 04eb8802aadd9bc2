//! Defines the hash of an archive file. The hash is independent of the storage format, so parts,
//! framing and compression can change without affecting it.

use super::{ArchiveEntry, ArchiveHead};
use matrixai_protocol::{Hash, Sha256, sha256};

const ENTRY_DOMAIN: &[u8] = b"MatrixAI/entry/v1\0";
const CONTENT_DOMAIN: &[u8] = b"MatrixAI/segment-content/v1\0";
const SEGMENT_DOMAIN: &[u8] = b"MatrixAI/segment/v1\0";

/// Returns an entry's hash: the SHA-256 of "MatrixAI/entry/v1\0", its index and term (u64, little
/// endian), and its bytes.
pub fn entry_hash(entry: &ArchiveEntry) -> Hash {
    sha256(&[ENTRY_DOMAIN, &entry.index.to_le_bytes(), &entry.term.to_le_bytes(), &entry.data])
}

/// The summary of a finished archive file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ArchiveSeal {
    /// The boundary at which the file ends, including the file's hash.
    pub head: ArchiveHead,
    /// The number of entries in the file.
    pub entries: u64,
    /// The SHA-256 of "MatrixAI/segment-content/v1\0" followed by the entries' hashes in order.
    pub content: Hash,
}

/// Computes the hash of an archive file incrementally, one entry at a time.
#[derive(Debug, Clone)]
pub struct ArchiveHasher {
    before: ArchiveHead,
    content: Sha256,
    entries: u64,
}

impl ArchiveHasher {
    /// Starts hashing the archive file of the epoch that begins after the log position `before`.
    pub fn after(before: ArchiveHead) -> Self {
        Self { before, content: Sha256::with_prefix(CONTENT_DOMAIN), entries: 0 }
    }

    /// Returns the position in the log after which the archive file starts.
    pub const fn before(&self) -> ArchiveHead {
        self.before
    }

    /// Sets the hash of the previous archive file, for cases where it was unknown when hashing
    /// started.
    pub fn chain_to(&mut self, hash: Hash) {
        self.before.hash = hash;
    }

    /// Returns the number of entries hashed so far.
    pub const fn entries(&self) -> u64 {
        self.entries
    }

    /// Returns the index of the next expected entry.
    pub const fn next_index(&self) -> u64 {
        self.before.index + self.entries + 1
    }

    /// Adds the next entry, given its hash.
    ///
    /// # Panics
    /// Panics if `index` is not the next index, because an archive file has no gaps.
    pub fn push(&mut self, index: u64, entry_hash: &Hash) {
        assert!(
            index == self.next_index(),
            "got entry {index}, but the next entry is {}",
            self.next_index()
        );
        self.content.update(entry_hash);
        self.entries += 1;
    }

    /// Returns the seal that the file would have if it ended here. Its hash is the SHA-256 of
    /// "MatrixAI/segment/v1\0", the previous file's hash, the epoch, first index and last index
    /// (u64, little endian), and the content hash.
    pub fn sealed(&self) -> ArchiveSeal {
        let content = self.content.clone().finish();
        let (epoch, index) = (self.before.epoch + 1, self.before.index + self.entries);
        let numbers = [epoch, self.before.index + 1, index].map(u64::to_le_bytes);
        let hash = sha256(&[SEGMENT_DOMAIN, &self.before.hash, numbers.as_flattened(), &content]);
        ArchiveSeal { head: ArchiveHead { epoch, index, hash }, entries: self.entries, content }
    }
}
