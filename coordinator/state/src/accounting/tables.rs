//! The table of recent usage.

use crate::{
    part::subsystem,
    rows::accounting::{UsageKey, UsageTotals},
    table::Table,
};

/// The number of rows above which those of the current day retire too.
const ROWS_MAX: u64 = 50_000;
/// The maximum number of rows in one record, with which it needs no further parts.
const ROWS_PER_RECORD_MAX: usize = 256;

subsystem! {
    /// The usage that has not retired yet.
    Accounting {
        pub(super) rows: Table<UsageKey, UsageTotals, 32> = "usage",
        /// The ledger time at which a cluster that began with earlier rules switched to these, in ms.
        pub(super) since_ms: Table<(), u64> = "usage_since",
    }
}

impl Accounting {
    pub(crate) fn add(&mut self, key: UsageKey, amounts: &UsageTotals) {
        match self.rows.get_mut(&key) {
            Some(row) => row.add(amounts),
            None if *amounts == UsageTotals::default() => {}
            None => drop(self.rows.insert(key, *amounts)),
        }
    }

    pub(crate) fn begin(&mut self, now_ms: u64) {
        self.since_ms.insert((), now_ms);
    }

    /// Removes and returns some rows of one day and account, if any are due to retire.
    pub(crate) fn take_due(&mut self, today: u32) -> Vec<(UsageKey, UsageTotals)> {
        let due =
            self.rows.first().filter(|(key, _)| key.day < today || self.rows.len() > ROWS_MAX);
        let Some(group) = due.map(|(key, _)| (key.day, key.account)) else { return Vec::new() };
        let own = self.rows.iter().take_while(|(key, _)| (key.day, key.account) == group);
        let rows: Vec<_> =
            own.take(ROWS_PER_RECORD_MAX).map(|(key, totals)| (key.clone(), *totals)).collect();
        for (key, _) in &rows {
            self.rows.remove(key);
        }
        rows
    }
}
