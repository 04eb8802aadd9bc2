//! Checks the freshness of reads. A linearizable read must include every entry that was
//! acknowledged to any client before the read began. A bounded-staleness read must include every
//! entry that was acknowledged at least that bound earlier.

use super::{CheckResult, ensure};
use crate::sim::clock::Micros;

/// The allowance for the drift of a node's monotonic clock within a staleness bound, in
/// microseconds.
const DRIFT_US: Micros = 10_000;

/// Records the highest acknowledged log index over time.
#[derive(Debug, Default)]
pub struct FreshnessChecker(Vec<(Micros, u64)>);

impl FreshnessChecker {
    /// Records that a log entry was acknowledged to a client.
    pub fn on_acknowledged(&mut self, at: Micros, index: u64) {
        if self.0.last().is_none_or(|(_, newest)| *newest < index) {
            self.0.push((at, index));
        }
    }

    /// Checks a read that was requested at `asked_at`, with an optional staleness bound in
    /// milliseconds, and answered from the state at `index`.
    ///
    /// # Errors
    /// Fails if the answer is too stale.
    pub fn read(&self, asked_at: Micros, bound_ms: Option<u64>, index: u64) -> CheckResult {
        let since = bound_ms.map_or(asked_at, |ms| asked_at.saturating_sub(ms * 1_000 + DRIFT_US));
        let before = self.0.partition_point(|(at, _)| *at <= since);
        let wanted = before.checked_sub(1).map_or(0, |at| self.0[at].1);
        ensure("reads are new enough", wanted <= index, || {
            format!(
                "a read requested at {asked_at} us (bound {bound_ms:?} ms) saw entry {index}, \
                 although entry {wanted} had been acknowledged"
            )
        })
    }
}
