//! Checks Raft's log matching property (Ongaro, section 3.2). Each index must hold the same entry
//! and membership change on every node and across restarts, and a running node must apply indices
//! without gaps.

use super::{AppliedEntry, CheckResult, ensure};
use matrixai_consensus::Members;
use matrixai_protocol::{Hash, sha256};
use std::collections::BTreeMap;

const NAME: &str = "log matching";

/// Records every log entry that was applied on any node.
#[derive(Debug, Default)]
pub struct LogChecker {
    entries: Vec<(u64, Hash)>,
    /// The cluster membership after each entry that changed it.
    members: BTreeMap<u64, Members>,
    /// The next log index that each running node must apply.
    next: BTreeMap<u64, u64>,
}

impl LogChecker {
    /// Records that a node started with its state at this log index.
    pub fn started(&mut self, node: u64, index: u64) {
        self.next.insert(node, index + 1);
    }

    /// Records that a node installed a snapshot at this index.
    ///
    /// # Errors
    /// Fails if no node has applied that index, or if the node moves backwards.
    pub fn restored(&mut self, node: u64, index: u64) -> CheckResult {
        let next = self.next.insert(node, index + 1).unwrap_or(1);
        ensure(NAME, index <= self.last(), || {
            format!("node {node} restores {index}, which nobody has applied")
        })?;
        ensure(NAME, index + 1 >= next, || {
            format!("node {node} goes back from {next} to a snapshot of {index}")
        })
    }

    /// Returns the highest log index that any node has applied.
    pub fn last(&self) -> u64 {
        self.entries.len() as u64
    }

    /// Checks an entry that a node applied.
    ///
    /// # Errors
    /// Fails if the entry differs from an earlier one at the same index, or is applied out of
    /// order.
    pub fn applied(&mut self, seen: AppliedEntry<'_>) -> CheckResult {
        let (node, index) = (seen.node, seen.entry.index);
        let next = self.next.entry(node).or_insert(1);
        ensure(NAME, *next == index, || {
            format!("node {node} applied {index} where {next} was due")
        })?;
        *next += 1;
        let entry = (seen.entry.term, sha256(&[&seen.entry.data]));
        let at = index as usize - 1;
        match self.entries.get(at) {
            Some(known) => {
                ensure(NAME, *known == entry, || {
                    format!(
                        "node {node} applied at {index} an entry of term {}, others one of term {}",
                        entry.0, known.0
                    )
                })?;
                let (known, members) = (self.members.get(&index), seen.entry.members.as_ref());
                ensure(NAME, known == members, || {
                    format!(
                        "after entry {index}, node {node} has the members {members:?} but others \
                         have {known:?}"
                    )
                })
            }
            None => {
                ensure(NAME, at == self.entries.len(), || {
                    format!("nobody applied what comes before {index}")
                })?;
                self.entries.push(entry);
                self.members.extend(seen.entry.members.clone().map(|members| (index, members)));
                Ok(())
            }
        }
    }

    /// Returns whether this is the entry that was applied at an index.
    pub fn contains(&self, index: u64, term: u64, data: &[u8]) -> bool {
        let at = usize::try_from(index).ok().and_then(|index| index.checked_sub(1));
        at.and_then(|at| self.entries.get(at)) == Some(&(term, sha256(&[data])))
    }

    /// Checks, after recovery, that these nodes have applied the whole log.
    ///
    /// # Errors
    /// Fails if a node lags behind.
    pub fn converged(&self, nodes: &[u64]) -> CheckResult {
        for node in nodes {
            let applied = self.next.get(node).map_or(0, |next| next - 1);
            ensure("convergence", applied == self.last(), || {
                format!(
                    "after healing node {node} has applied up to {applied}, others up to {}",
                    self.last()
                )
            })?;
        }
        Ok(())
    }
}
