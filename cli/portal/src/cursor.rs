//! The stored positions from which the portal follows the cluster's lists.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// An account's position in the cluster's lists.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cursor {
    pub(crate) jobs: Position,
    pub(crate) disputes: Position,
    /// The machines that were online at the last scan.
    pub(crate) online: BTreeSet<String>,
}

/// A position in a list that is ordered by creation time, and whose entries close later. Ids are in hexadecimal.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Position {
    /// The creation time of the newest entry that has been seen. Ledger time never decreases, so no
    /// later entry can be older.
    pub(crate) newest_ms: u64,
    /// The entries of exactly that time that have been seen, because further ones may follow.
    pub(crate) newest: BTreeSet<String>,
    /// The entries that were open when they were last seen.
    pub(crate) open: BTreeSet<String>,
}

impl Position {
    /// Whether an entry was created after this position.
    pub(crate) fn precedes(&self, id: &str, created_ms: u64) -> bool {
        created_ms >= self.newest_ms && !self.newest.contains(id) && !self.open.contains(id)
    }

    pub(crate) fn add(&mut self, id: String, created_ms: u64, is_open: bool) {
        if created_ms > self.newest_ms {
            (self.newest_ms, self.newest) = (created_ms, BTreeSet::new());
        }
        if created_ms == self.newest_ms {
            self.newest.insert(id.clone());
        }
        if is_open {
            self.open.insert(id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_of_the_same_millisecond_are_each_seen_once() {
        let mut position = Position::default();
        position.add("b".into(), 20, false);
        position.add("a".into(), 10, true);
        let is_new =
            [("a", 10), ("b", 20), ("c", 20), ("d", 21)].map(|(id, ms)| position.precedes(id, ms));
        assert_eq!(is_new, [false, false, true, true]);
        position.add("d".into(), 21, false);
        assert_eq!((position.newest, position.open), (["d".into()].into(), ["a".into()].into()));
    }
}
