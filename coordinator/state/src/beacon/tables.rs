//! The tables of the beacon: its latest round, and the jobs that are waiting for later rounds.

use crate::{
    ids::JobId,
    part::{Singleton, subsystem},
    rows::time::Beacon,
    table::Table,
};

subsystem! {
    /// The state of the network's random beacon.
    Beats {
        pub(super) newest: Singleton<Beacon> = "beacon",
        /// The waiting jobs, indexed by the round of the randomness beacon at which they advance.
        pub(super) awaiting: Table<(u64, JobId), ()> = "awaiting_beat",
    }
}

impl Beats {
    pub(crate) fn newest(&self) -> &Beacon {
        &self.newest
    }

    /// Returns whether any job is waiting for a round of the randomness beacon.
    pub(crate) const fn is_awaited(&self) -> bool {
        !self.awaiting.is_empty()
    }

    /// Stores the latest round of the randomness beacon.
    pub(crate) fn set(&mut self, beacon: Beacon) {
        *self.newest = beacon;
    }
}
