//! Archived log entries, and the boundaries between archive files.

use matrixai_protocol::{Hash, sha256};

const RESTORED_DOMAIN: &[u8] = b"MatrixAI/restored/v1\0";

/// A committed log entry, as stored in the archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArchiveEntry {
    /// The entry's position in the log, starting at 1.
    pub index: u64,
    /// The Raft term of the leader that appended the entry.
    pub term: u64,
    /// An encoded `LogEntry`, or no bytes for an entry that Raft generated itself.
    pub data: Vec<u8>,
}

/// A boundary between two archive files, which identifies the log up to that point.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ArchiveHead {
    /// The epoch that closed at this boundary between archive files, or 0 at the start of the log.
    pub epoch: u64,
    /// The index of the entry that closed the epoch; 0 at genesis.
    pub index: u64,
    /// The hash of the epoch's archive file, which covers the whole log up to this boundary; the
    /// cluster id at genesis.
    pub hash: Hash,
}

impl ArchiveHead {
    /// Returns the archive boundary before the first log entry.
    pub const fn genesis(cluster_id: Hash) -> Self {
        Self { epoch: 0, index: 0, hash: cluster_id }
    }

    /// Returns the boundary at which a cluster was restored from a snapshot whose last entry,
    /// `index`, is in the epoch after `epoch`. The earlier entries are gone, so the snapshot stands
    /// in for them: the boundary's hash covers "MatrixAI/restored/v1\0" and the hash of the
    /// snapshot file, which also identifies the era.
    pub fn restored(epoch: u64, index: u64, snapshot: &[u8]) -> Self {
        Self { epoch, index, hash: sha256(&[RESTORED_DOMAIN, snapshot]) }
    }
}
