//! The tables of drilling.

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
    /// Drilling campaigns, their work units, and the queues of pending work on them.
    Drilling {
        pub(super) campaigns: Table<CampaignId, CampaignRow> = "campaigns",
        pub(super) units: Table<UnitId, UnitRow, 32> = "units",
        /// Campaigns that still have units to assign.
        pub(super) drawing: Table<CampaignId, ()> = "drawing",
        /// Units ordered by the log index at which they were created.
        pub(super) unit_order: Table<(u64, UnitId), ()> = "unit_order",
        /// Units that lack members, by the beacon round that will sample replacements.
        pub(super) short_units: Table<(u64, UnitId), ()> = "short_units",
        /// Online machines that have no reliable speed yet.
        pub(super) newcomers: Table<MachineId, ()> = "newcomers",
        pub(super) purses: Table<CampaignId, CampaignFund> = "purses",
        /// Disputed units, by the beacon round that will reassign them.
        pub(super) again: Table<(u64, UnitId), ()> = "again",
        /// Units on which the coordinators have to compute a finding now.
        pub(super) inquiries: Table<UnitId, ()> = "inquiries",
        /// Accepted units that are eligible for a spot check, by the log index at which they were
        /// accepted.
        pub(super) checkable: Table<(u64, UnitId), ()> = "checkable",
        /// Each machine's progress through its solo units.
        pub(super) own: Table<MachineId, OwnRow, 64> = "own",
        /// Committed solo units that are waiting for the beacon to decide whether they are checked.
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

    /// Returns the online machines that have no reliable speed yet.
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

    /// Whether any campaign still has units to assign.
    pub(crate) const fn has_open_campaigns(&self) -> bool {
        !self.drawing.is_empty()
    }
}
