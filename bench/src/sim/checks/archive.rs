//! Checks that every entry is retained. An entry must be in a node's log or in a sealed archive
//! file on its disk, unless the node received a snapshot that covers it. Archive files of the same
//! epoch must be identical on all nodes, and at the end they must contain exactly the entries that
//! were applied.

use super::{CheckResult, ensure, log::LogChecker};
use matrixai_coordinator::archive::{ArchiveEntry, ArchiveFile, ArchiveHead, SealedFiles};
use matrixai_state::ids::Hash;
use std::collections::BTreeMap;

const NAME: &str = "every entry is kept";

/// Tracks the log archive files that the nodes have sealed (completed).
#[derive(Debug, Default)]
pub struct ArchiveChecker {
    /// The last log index of each epoch and the hash of its archive file.
    epochs: BTreeMap<u64, (u64, Hash)>,
    /// The highest log index that each node skipped, by installing a snapshot or jumping to an
    /// attested epoch.
    skipped_to: BTreeMap<u64, u64>,
    /// The number of log archive files that all nodes together have sealed (completed).
    pub sealed: u64,
}

impl ArchiveChecker {
    /// Records that a node sealed an archive file.
    ///
    /// # Errors
    /// Fails if another node's file for the same epoch differs.
    pub fn sealed(&mut self, node: u64, segment: &ArchiveFile) -> CheckResult {
        let ArchiveHead { epoch, index, hash } = segment.sealed.head;
        self.sealed += 1;
        let known = *self.epochs.entry(epoch).or_insert((index, hash));
        ensure(NAME, known == (index, hash), || {
            format!("node {node}'s archive file for epoch {epoch} differs from that of other nodes")
        })
    }

    /// Records that a node installed a snapshot at this index and therefore lacks the earlier log.
    pub fn skipped_to(&mut self, node: u64, index: u64) {
        let given = self.skipped_to.entry(node).or_default();
        *given = index.max(*given);
    }

    /// Records that a node lost its disk.
    pub fn forget(&mut self, node: u64) {
        self.skipped_to.remove(&node);
    }

    /// Checks that a node's log, which starts at entry `first`, continues its archive, which ends
    /// at `head`.
    ///
    /// # Errors
    /// Fails if there is a gap between them.
    pub fn check_contiguous(&self, node: u64, head: ArchiveHead, first: u64) -> CheckResult {
        let given = self.skipped_to.get(&node).copied().unwrap_or(0);
        ensure(NAME, first <= head.index.max(given) + 1, || {
            format!(
                "the log of node {node} begins with entry {first}, its archive ends with entry {}",
                head.index
            )
        })
    }

    /// Checks, after recovery, that a node's archive files contain the entries that were applied.
    ///
    /// # Errors
    /// Reports the first entry that differs, or an archive file that cannot be read.
    pub fn check_contents(&self, node: u64, shelf: &SealedFiles, log: &LogChecker) -> CheckResult {
        let mut epoch = 0;
        while let Some(segment) = shelf.after(epoch) {
            epoch = segment.epoch();
            for entry in shelf.entries(&segment) {
                let whole = matches!(&entry, Ok(ArchiveEntry { index, term, data }) if log.contains(*index, *term, data));
                ensure(NAME, whole, || {
                    format!(
                        "archive file {epoch} of node {node} differs from what was applied: \
                         {entry:?}"
                    )
                })?;
            }
        }
        Ok(())
    }
}
