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

    /// Whether a campaign has units left.
    pub(crate) const fn goes_on(&self) -> bool {
        !self.drawing.is_empty()
    }
}
