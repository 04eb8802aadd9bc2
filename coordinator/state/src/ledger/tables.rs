//! The tables of money that is on hold, and of where money comes from.

use crate::{
    ids::{AccountId, Hash, HoldId, JobId},
    keyed::Keyed,
    part::room,
    registry::Place,
    rows::ledger::{ExternalRow, FaucetRow, HeldTransfer, HoldRow},
    table::Table,
};

room! {
    /// What the ledger knows besides the balances, which are the accounts'.
    Ledger {
        pub(super) job_holds: Table<JobId, HoldRow> = "holds",
        pub(super) faucet: Table<AccountId, FaucetRow> = "faucet",
        /// Transfers in two phases.
        pub(super) held_transfers: Keyed<HeldTransfer> = "held_transfers",
        /// The same, by the place of the payer and by that of the receiver.
        pub(super) holds_of: Table<(Place, HoldId), (), 64> = "holds_of",
        /// And by the time at which they lapse.
        pub(super) hold_expiry: Table<(u64, Place), (), 128> = "hold_expiry",
        /// What admins did with money, by the hash of the reference outside.
        pub(super) external: Table<Hash, ExternalRow> = "external",
    }
}

impl Ledger {
    /// The ledger time at which the next held transfer lapses, ms.
    pub(crate) fn first_hold_expiry_ms(&self) -> Option<u64> {
        self.hold_expiry.first().map(|((due_ms, _), ())| *due_ms)
    }

    /// What is, or was, held for jobs.
    pub(crate) const fn job_holds(&self) -> &Table<JobId, HoldRow> {
        &self.job_holds
    }

    /// Transfers that wait for the second phase.
    pub(crate) const fn held_transfers(&self) -> &Keyed<HeldTransfer> {
        &self.held_transfers
    }
}
