//! The tables of held money, faucet draws and external references.

use crate::{
    ids::{AccountId, Hash, HoldId, JobId},
    keyed::Keyed,
    part::subsystem,
    registry::RowPosition,
    rows::ledger::{ExternalRow, FaucetRow, HeldTransfer, HoldRow},
    table::Table,
};

subsystem! {
    /// The ledger's data other than balances, which are stored in the accounts.
    Ledger {
        pub(super) job_holds: Table<JobId, HoldRow> = "holds" => by_job,
        pub(super) faucet: Table<AccountId, FaucetRow> = "faucet",
        /// Open two-phase transfers.
        pub(super) held_transfers: Keyed<HeldTransfer> = "held_transfers",
        /// Open two-phase transfers, indexed by the row positions of both the payer and the payee.
        pub(super) holds_of: Table<(RowPosition, HoldId), (), 64> = "holds_of",
        /// Open two-phase transfers, indexed by expiry time.
        pub(super) hold_expiry: Table<(u64, RowPosition), (), 128> = "hold_expiry",
        /// The administrators' monetary actions, by the hash of their external reference.
        pub(super) external: Table<Hash, ExternalRow> = "external",
    }
}

impl Ledger {
    /// Returns the ledger time at which the next held transfer expires, in ms.
    pub(crate) fn first_hold_expiry_ms(&self) -> Option<u64> {
        self.hold_expiry.first().map(|((due_ms, _), ())| *due_ms)
    }

    /// Returns the open and closed holds of training jobs.
    pub(crate) const fn job_holds(&self) -> &Table<JobId, HoldRow> {
        &self.job_holds
    }

    /// Returns the transfers that are waiting for their second phase.
    pub(crate) const fn held_transfers(&self) -> &Keyed<HeldTransfer> {
        &self.held_transfers
    }
}
