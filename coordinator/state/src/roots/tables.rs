//! The table of epochs.

use crate::{part::subsystem, rows::time::EpochRow, table::Table};

subsystem! {
    /// The retained closed epochs.
    Epochs {
        pub(super) rows: Table<u64, EpochRow> = "epochs",
    }
}
