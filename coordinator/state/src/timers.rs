//! The table of timers, which `expiry.rs` fires.

use crate::{part::subsystem, rows::time::Timer, table::Table};

subsystem! {
    /// The pending timers, ordered by due time.
    Timers {
        by_time: Table<(u64, Timer), (), 64> = "timers",
    }
}

impl Timers {
    /// Sets a timer to fire at a ledger time, in ms.
    pub(crate) fn set(&mut self, due_ms: u64, timer: Timer) {
        self.by_time.insert((due_ms, timer), ());
    }

    /// Cancels a timer that was set for this time.
    pub(crate) fn cancel(&mut self, due_ms: u64, timer: Timer) {
        self.by_time.remove(&(due_ms, timer));
    }

    pub(crate) fn is_set(&self, due_ms: u64, timer: Timer) -> bool {
        self.by_time.contains(&(due_ms, timer))
    }

    /// Returns the earliest timer and its due time.
    pub(crate) fn first(&self) -> Option<(u64, Timer)> {
        self.by_time.first().map(|(key, ())| *key)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = Timer> {
        self.by_time.iter().map(|((_, timer), ())| *timer)
    }

    /// Returns whether a timer is set for any time. This scans all timers.
    pub(crate) fn has(&self, timer: Timer) -> bool {
        self.by_time.iter().any(|((_, set), ())| *set == timer)
    }
}
