//! Checks durability: every outcome acknowledged to a client must match the log at that index. The
//! log matching and convergence checks ensure that the log itself never changes.

use super::{CheckResult, ensure, roots::RootChecker};
use matrixai_state::{
    Outcome,
    ids::{CommandId, Key},
};

const NAME: &str = "acknowledged is durable";

/// Tracks the acknowledgements that clients have received.
#[derive(Debug, Default)]
pub struct DurabilityChecker {
    /// The highest log index that was acknowledged to any client.
    highest: u64,
    acknowledged: u64,
}

impl DurabilityChecker {
    /// Checks the outcomes that were acknowledged to a client for an envelope.
    ///
    /// # Errors
    /// Fails if the log has different outcomes.
    pub fn on_acknowledged(
        &mut self,
        roots: &RootChecker,
        key: Key,
        id: CommandId,
        index: u64,
        outcomes: &[Outcome],
    ) -> CheckResult {
        self.highest = self.highest.max(index);
        self.acknowledged += 1;
        let results = roots.at(index).map(|applied| applied.results.as_slice()).unwrap_or_default();
        // Find the first occurrence in the entry, because a later duplicate only repeats its
        // outcomes.
        let of = results.iter().find(|result| result.key == key && result.command_id == id);
        ensure(NAME, of.is_some_and(|result| *result.outcomes == *outcomes), || {
            format!(
                "a client was told that entry {index} decided {outcomes:?}; the log says {of:?}"
            )
        })
    }

    /// Checks, after recovery, that the log reaches every acknowledged index.
    ///
    /// # Errors
    /// Fails if an acknowledged entry lies beyond the end of the log.
    pub fn check_retained(&self, last: u64) -> CheckResult {
        ensure(NAME, self.highest <= last, || {
            format!("entry {} was acknowledged, the log ends at {last}", self.highest)
        })
    }

    /// Returns the number of signed envelopes that were acknowledged to clients.
    pub fn acknowledged(&self) -> u64 {
        self.acknowledged
    }
}
