//! The table of machines' security deposits.

use crate::{ids::MachineId, part::subsystem, rows::machines::StakeRow, table::Table};

subsystem! {
    /// The deposits of machines that are offered or have recently left the market.
    Stakes {
        pub(super) rows: Table<MachineId, StakeRow> = "stakes",
    }
}
