//! Makes snapshots follow the work that has been applied. One entry can hold thousands of jobs, so the
//! number and the size of the entries say little about the time that a restart needs to replay them.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

/// The time of applying entries after which a snapshot is due, unless snapshots are expensive.
const REPLAY_MIN: Duration = Duration::from_millis(750);
/// The same with tolerance. A joining voter needs a snapshot that all voters have taken at one index, and
/// frequent snapshots of their own would replace it.
const TOLERANT_REPLAY_MIN: Duration = Duration::from_secs(30);
/// A snapshot is due only once applying has taken this many times as long as the last snapshot.
const COST_FACTOR: u32 = 4;

/// The time that replaying the entries after the newest snapshot would take.
#[derive(Debug, Default)]
pub(super) struct ReplayTime(Mutex<Times>);

#[derive(Debug, Default)]
struct Times {
    applying: Duration,
    /// The time that the last snapshot took, or `None` before the first one.
    snapshot: Option<Duration>,
    /// Whether a snapshot has been requested or begun, and has not ended.
    is_pending: bool,
}

impl ReplayTime {
    /// Counts the time of a batch of entries, and returns whether a snapshot has become due.
    pub(super) fn applied(&self, took: Duration, is_tolerant: bool) -> bool {
        let mut times = self.lock();
        times.applying += took;
        let minimum = if is_tolerant { TOLERANT_REPLAY_MIN } else { REPLAY_MIN };
        let limit = minimum.max(times.snapshot.unwrap_or_default() * COST_FACTOR);
        times.applying >= limit && !std::mem::replace(&mut times.is_pending, true)
    }

    /// Records that a snapshot of the newest state is being written, for whatever reason.
    pub(super) fn snapshot_begun(&self) {
        let mut times = self.lock();
        (times.applying, times.is_pending) = (Duration::ZERO, true);
    }

    pub(super) fn snapshot_ended(&self, took: Duration) {
        let mut times = self.lock();
        (times.snapshot, times.is_pending) = (Some(took), false);
    }

    fn lock(&self) -> MutexGuard<'_, Times> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_is_due_once_after_enough_work_and_later_if_it_is_expensive() {
        let (time, ms) = (ReplayTime::default(), Duration::from_millis);
        assert_eq!([749, 1, 1].map(|took| time.applied(ms(took), false)), [false, true, false]);
        time.snapshot_begun();
        assert!(!time.applied(ms(3_000), false), "one snapshot is being written");
        time.snapshot_ended(ms(1_000));
        assert_eq!([999, 1].map(|took| time.applied(ms(took), false)), [false, true]);
    }
}
