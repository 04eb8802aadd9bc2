//! The tables of drilling.

use crate::{
    ids::{CampaignId, MachineId, UnitId},
    part::room,
    rows::{
        blocks::{OwnKey, OwnRow, OwnUnit},
        drilling::{CampaignRow, Purse, UnitRow},
    },
    table::Table,
};

room! {
    /// Campaigns, their units, and what is to be done about them.
    Drilling {
        pub(super) campaigns: Table<CampaignId, CampaignRow> = "campaigns",
        pub(super) units: Table<UnitId, UnitRow, 32> = "units",
        /// Campaigns with units left.
        pub(super) drawing: Table<CampaignId, ()> = "drawing",
        /// Units by the index of their draw.
        pub(super) unit_order: Table<(u64, UnitId), ()> = "unit_order",
        /// Those that lack members, by the beat that is to draw them.
        pub(super) short_units: Table<(u64, UnitId), ()> = "short_units",
        /// Machines that are there and have no speed yet.
        pub(super) newcomers: Table<MachineId, ()> = "newcomers",
        pub(super) purses: Table<CampaignId, Purse> = "purses",
        /// Units whose results differed, by the beat that is to draw them for others.
        pub(super) again: Table<(u64, UnitId), ()> = "again",
        /// Those that coordinators are to find something out about now.
        pub(super) inquiries: Table<UnitId, ()> = "inquiries",
        /// Accepted units that a spot check may still be drawn for, by the entry that accepted them.
        pub(super) checkable: Table<(u64, UnitId), ()> = "checkable",
        /// How far each machine is with the units that it has alone.
        pub(super) own: Table<MachineId, OwnRow, 64> = "own",
        /// Those of them that wait for the beacon.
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

    /// The machines that have no speed yet.
    pub(crate) fn newcomer_ids(&self) -> impl Iterator<Item = MachineId> {
        self.newcomers.iter().map(|(machine, ())| *machine)
    }

    /// The earliest ledger time at which a beat would draw a unit or a replacement, ms.
    pub(crate) fn next_draw_ms(&self) -> Option<u64> {
        if !self.short_units.is_empty() || !self.again.is_empty() {
            return Some(0);
        }
        let open = self.drawing.iter().filter_map(|(id, ())| self.campaigns.get(id));
        open.map(|row| if row.drawn == 0 { 0 } else { row.drawn_ms.saturating_add(row.interval_ms) }).min()
    }

    /// Whether a campaign has units left.
    pub(crate) const fn goes_on(&self) -> bool {
        !self.drawing.is_empty()
    }
}
