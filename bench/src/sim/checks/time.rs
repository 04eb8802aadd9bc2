//! Checks that ledger time never goes backwards, and never runs far ahead of true time while at
//! most a minority of the clocks is wrong.

use super::{CheckResult, FirstApplication, ensure};
use crate::sim::coverage::{Case, Coverage};
use matrixai_proto::{decode_strict, v1::LogEntry};

/// The maximum lead of ledger time over true time, in milliseconds. Undisturbed clocks are off by
/// less than a second, and at most one voter's clock has been changed. An error that outlasted a
/// coordinator's samples of its peers' clocks would make time advance at twice the normal rate.
const AHEAD_MS_MAX: u64 = 5_000;

/// Records the latest ledger timestamp.
#[derive(Debug, Default)]
pub struct TimeChecker(u64);

impl TimeChecker {
    /// Checks the timestamp of a newly applied entry against true time, in milliseconds since the
    /// Unix epoch.
    ///
    /// # Errors
    /// Fails if the timestamp goes backwards or is too far ahead.
    pub fn applied(
        &mut self,
        first: FirstApplication<'_>,
        true_ms: u64,
        coverage: &mut Coverage,
    ) -> CheckResult {
        let (index, stamp) = (first.seen.entry.index, first.seen.applied.now_ms);
        ensure("ledger time", stamp >= self.0, || {
            format!("entry {index} takes time back from {} to {stamp}", self.0)
        })?;
        let is_backdated = stamp == self.0
            && !first.seen.entry.data.is_empty()
            && decode_strict::<LogEntry>(&first.seen.entry.data)
                .is_ok_and(|entry| entry.now_ms < stamp);
        coverage.case(Case::EntryBackdated, is_backdated);
        self.0 = stamp;
        ensure("ledger time", stamp <= true_ms + AHEAD_MS_MAX, || {
            let voters: Vec<u64> = first.after.voters().map(|row| row.id.0).collect();
            format!(
                "entry {index} is stamped {} ms ahead of true time; {voters:?} vote",
                stamp - true_ms
            )
        })
    }
}
