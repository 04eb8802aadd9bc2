//! The tables of the beacon: its latest round, its keys, and the jobs that are waiting for later rounds.

use crate::{
    ids::{JobId, NodeId},
    part::{Singleton, subsystem},
    rows::{
        beacon::{BeaconKey, Dealing, Era, EraReport, RoundValues},
        time::Beacon,
    },
    table::Table,
};

subsystem! {
    /// The state of the network's random beacon.
    Beats {
        pub(super) newest: Singleton<Beacon> = "beacon",
        /// The waiting jobs, indexed by the round of the randomness beacon at which they advance.
        pub(super) awaiting: Table<(u64, JobId), ()> = "awaiting_beat",
        /// The values of past rounds, for as long as jobs or work units still wait for them.
        pub(super) values: Table<u64, RoundValues> = "beacon_values",
        /// The current and the next threshold key, by their first round.
        pub(super) keys: Table<u64, BeaconKey, 4> = "beacon_keys",
        /// Each voter's dealing for a key that is not complete.
        pub(super) dealings: Table<NodeId, Dealing, 4> = "beacon_dealings",
        /// The coordinators that are proven to have dealt an invalid share.
        pub(super) faulty_dealers: Table<NodeId, (), 4> = "faulty_dealers",
        /// The era of the beacon, once the cluster has been restored or recovered.
        pub(super) era: Table<(), Era, 4> = "beacon_era",
        /// The voters' reports of another era, until a majority agrees.
        pub(super) era_reports: Table<NodeId, EraReport, 4> = "beacon_era_reports",
    }
}

impl Beats {
    pub(crate) fn newest(&self) -> &Beacon {
        &self.newest
    }

    pub(super) fn next_round(&self) -> u64 {
        self.newest.number.saturating_add(1)
    }

    /// Returns whether any job is waiting for a round of the randomness beacon.
    pub(crate) const fn is_awaited(&self) -> bool {
        !self.awaiting.is_empty()
    }

    /// Stores the latest round of the randomness beacon.
    pub(crate) fn set(&mut self, beacon: Beacon) {
        *self.newest = beacon;
    }

    /// Returns the values of a round for which something has waited, while a round is being applied.
    /// Earlier rules stored no values, so what they postponed gets those of the newest round.
    pub(crate) fn values_of(&self, round: u64) -> RoundValues {
        let newest = || self.values.last().map(|(_, values)| values);
        self.values.get(&round).or_else(newest).copied().unwrap_or_default()
    }

    pub(super) fn clear_dealings(&mut self) {
        while let Some(dealer) = self.dealings.first().map(|(dealer, _)| *dealer) {
            self.dealings.remove(&dealer);
        }
    }
}
