//! The table of accounts' reliability records.

use crate::{ids::AccountId, part::room, rows::reliability::Conduct, table::Table};

room! {
    /// Each account's reliability as a buyer and as a seller. A machine's reliability is stored in the machine's row.
    Conducts {
        pub(super) rows: Table<AccountId, Conduct> = "conduct",
    }
}
