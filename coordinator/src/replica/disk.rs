//! Handles a full log disk or a shortage of file descriptors. Nothing was acknowledged, so nothing
//! is lost: a leader steps down, and the node reports the shortage and retries the same writes
//! until they succeed. Any other disk failure stops the process.

use crate::quorum::NoSpace;

/// The delay between attempts to write the log.
const RETRY_MS: u64 = 250;

/// Tracks whether the log's disk accepts writes.
#[derive(Debug, Default)]
pub(super) struct DiskHealth {
    /// The shortage of disk space or file descriptors, and the time at which a write to the log
    /// last failed.
    full: Option<(NoSpace, u64)>,
    retrying: bool,
}

impl DiskHealth {
    /// Records a failed write. Returns whether the shortage is new for this directory.
    pub(super) fn on_failure(&mut self, no_space: NoSpace, now: u64) -> bool {
        let is_new = self.full.as_ref().is_none_or(|(known, _)| known.path != no_space.path);
        *self = Self { full: Some((no_space, now)), retrying: false };
        is_new
    }

    /// Whether the failed writes should be retried now. This returns `true` once per failure.
    pub(super) fn should_retry(&mut self, now: u64) -> bool {
        let due = self.full.as_ref().is_some_and(|(_, at)| now.saturating_sub(*at) >= RETRY_MS);
        due && !std::mem::replace(&mut self.retrying, true)
    }

    /// Records a successful write, and returns the shortage that has ended, if any.
    pub(super) fn on_success(&mut self) -> Option<NoSpace> {
        std::mem::take(self).full.map(|(no_space, _)| no_space)
    }
}
