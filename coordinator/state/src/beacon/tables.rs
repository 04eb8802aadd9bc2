//! The newest beat, and what waits for the next ones.

use crate::{
    ids::JobId,
    part::{Figure, room},
    rows::time::Beacon,
    table::Table,
};

room! {
    /// The beats of the network.
    Beats {
        pub(super) newest: Figure<Beacon> = "beacon",
        /// Jobs by the beat that carries them on.
        pub(super) awaiting: Table<(u64, JobId), ()> = "awaiting_beat",
    }
}

impl Beats {
    pub(crate) fn newest(&self) -> &Beacon {
        &self.newest
    }

    /// Whether a job waits for a beat.
    pub(crate) const fn is_awaited(&self) -> bool {
        !self.awaiting.is_empty()
    }

    /// This is the newest beat now.
    pub(crate) fn set(&mut self, beacon: Beacon) {
        *self.newest = beacon;
    }
}
