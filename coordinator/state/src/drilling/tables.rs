//! The state's tables for verified benchmarking (drilling).

use crate::{
    ids::{CampaignId, MachineId, UnitId},
    part::subsystem,
    rows::{
        blocks::{OwnKey, OwnRow, OwnUnit},
        drilling::{CampaignFund, CampaignRow, UnitRow},
    },
    table::Table,
};

subsystem! {
    /// Benchmark (drilling) campaigns, their work units, and the queues of pending work on them.
    Drilling {
        pub(super) campaigns: Table<CampaignId, CampaignRow> = "campaigns",
        pub(super) units: Table<UnitId, UnitRow, 32> = "units",
        /// The benchmark campaigns that still have work units to assign.
        pub(super) drawing: Table<CampaignId, ()> = "drawing",
        /// The benchmark work units, ordered by the log index at which they were created.
        pub(super) unit_order: Table<(u64, UnitId), ()> = "unit_order",
        /// Units that lack members, by the beacon round that will sample replacements.
        pub(super) short_units: Table<(u64, UnitId), ()> = "short_units",
        /// The online machines whose speed has not been reliably benchmarked yet.
        pub(super) newcomers: Table<MachineId, ()> = "newcomers",
        pub(super) purses: Table<CampaignId, CampaignFund> = "purses",
        /// The disputed benchmark work units, indexed by the round of the randomness beacon that
        /// will reassign them.
        pub(super) again: Table<(u64, UnitId), ()> = "again",
        /// The benchmark work units that the coordinators must now recompute to check the machines'
        /// results.
        pub(super) inquiries: Table<UnitId, ()> = "inquiries",
        /// The accepted benchmark work units that may be repeated as a spot check, indexed by the
        /// log index at which they were accepted.
        pub(super) checkable: Table<(u64, UnitId), ()> = "checkable",
        /// Each machine's progress through the benchmark work units that it computes alone.
        pub(super) own: Table<MachineId, OwnRow, 64> = "own",
        /// The benchmark work units that machines have computed alone and that are waiting for the
        /// randomness beacon to decide whether they are checked.
        pub(super) own_draws: Table<OwnKey, OwnUnit, 64> = "own_draws",
    }
}

impl Drilling {
    pub(crate) const fn campaigns(&self) -> &Table<CampaignId, CampaignRow> {
        &self.campaigns
    }

    pub(crate) const fn units(&self) -> &Table<UnitId, UnitRow, 32> {
        &self.units
    }

    /// Returns the online machines whose speed has not been reliably benchmarked yet.
    pub(crate) fn newcomer_ids(&self) -> impl Iterator<Item = MachineId> {
        self.newcomers.iter().map(|(machine, ())| *machine)
    }

    /// Returns the earliest ledger time, in ms, at which a beacon round would assign a unit or a
    /// replacement member.
    pub(crate) fn next_draw_ms(&self) -> Option<u64> {
        if !self.short_units.is_empty() || !self.again.is_empty() {
            return Some(0);
        }
        let open = self.drawing.iter().filter_map(|(id, ())| self.campaigns.get(id));
        open.map(
            |row| if row.drawn == 0 { 0 } else { row.drawn_ms.saturating_add(row.interval_ms) },
        )
        .min()
    }

    /// Returns the earliest beacon round for which a solo work unit waits.
    pub(crate) fn first_solo_round(&self) -> Option<u64> {
        self.own_draws.first().map(|((round, ..), _)| *round)
    }

    /// Whether any benchmark campaign still has work units to assign.
    pub(crate) const fn has_open_campaigns(&self) -> bool {
        !self.drawing.is_empty()
    }
}
