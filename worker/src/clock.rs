//! The worker's clocks: a monotonic clock for local timers, and an estimate of ledger time for
//! expiries and deadlines.
//!
//! The estimate is the ledger time last reported by a coordinator plus the time elapsed since.
//! Network delay makes it late, never early, so a worker stops at a deadline slightly after the
//! ledger does. Both clocks advance while the machine sleeps, so after a resume the worker abandons
//! the assignments whose deadlines have passed, and does not sign messages that have already expired.

use matrixai_platform::power::continuous_time;
use std::{
    sync::atomic::{AtomicI64, Ordering},
    time::Duration,
};

/// The clock shared by all tasks of the worker.
#[derive(Debug)]
pub(crate) struct Clock {
    started: Duration,
    /// Ledger time minus local time, in milliseconds.
    offset_ms: AtomicI64,
}

impl Clock {
    /// Creates a clock that starts now and has no ledger time yet.
    pub(crate) fn start() -> Self {
        Self { started: continuous_time(), offset_ms: AtomicI64::new(0) }
    }

    /// Returns the monotonic milliseconds since the clock started.
    pub(crate) fn now_ms(&self) -> u64 {
        let elapsed = continuous_time().saturating_sub(self.started);
        u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
    }

    /// Updates the worker's estimate of ledger time with a value that a coordinator reported.
    pub(crate) fn observe(&self, ledger_ms: u64) {
        let offset =
            i64::try_from(ledger_ms).unwrap_or(i64::MAX).saturating_sub_unsigned(self.now_ms());
        self.offset_ms.store(offset, Ordering::Relaxed);
    }

    /// Returns whether a coordinator has reported the ledger time.
    pub(crate) fn is_set(&self) -> bool {
        self.offset_ms.load(Ordering::Relaxed) != 0
    }

    /// Returns the estimated ledger time in ms since the Unix epoch.
    pub(crate) fn ledger_ms(&self) -> u64 {
        self.ledger_at(self.now_ms())
    }

    /// Converts a local time to ledger time with the current offset.
    pub(crate) fn ledger_at(&self, local_ms: u64) -> u64 {
        local_ms.saturating_add_signed(self.offset_ms.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ledger_time_advances_from_the_last_observation() {
        let clock = Clock::start();
        clock.observe(1_700_000_000_000);
        let ledger = clock.ledger_ms();
        assert!((1_700_000_000_000..1_700_000_010_000).contains(&ledger), "{ledger}");
        clock.observe(5);
        assert!(clock.ledger_ms() < 10_000);
    }
}
