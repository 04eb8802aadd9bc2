//! The table of accounts' reliability records.

use crate::{ids::AccountId, part::subsystem, rows::reliability::AccountReliability, table::Table};

subsystem! {
    /// Each account's reliability as a buyer and as a seller. A machine's reliability is stored in
    /// the machine's row.
    Conducts {
        pub(super) rows: Table<AccountId, AccountReliability> = "conduct",
    }
}
