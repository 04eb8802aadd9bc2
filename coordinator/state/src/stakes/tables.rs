//! The table of deposits.

use crate::{ids::MachineId, part::room, rows::machines::StakeRow, table::Table};

room! {
    /// The deposits of machines that are offered or have recently left the market.
    Stakes {
        pub(super) rows: Table<MachineId, StakeRow> = "stakes",
    }
}
