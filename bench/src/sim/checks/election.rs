//! Checks Raft's election safety property: each term has at most one leader (Ongaro, section 3.2).

use super::{CheckResult, ensure};
use std::collections::BTreeMap;

/// Records the leader of each Raft term.
#[derive(Debug, Default)]
pub struct ElectionChecker(BTreeMap<u64, u64>);

impl ElectionChecker {
    /// Records that a node claims to be the leader of a term.
    ///
    /// # Errors
    /// Fails if another node led the same term.
    pub fn claimed(&mut self, node: u64, term: u64) -> CheckResult {
        let leader = *self.0.entry(term).or_insert(node);
        ensure("election safety", leader == node, || {
            format!("nodes {leader} and {node} both lead term {term}")
        })
    }

    /// Returns the number of Raft terms that had a leader.
    pub fn elections(&self) -> u64 {
        self.0.len() as u64
    }
}
