//! The table of pending earnings.

use crate::{
    ids::{AccountId, MachineId},
    part::subsystem,
    rows::agreements::Earning,
    table::Table,
};

subsystem! {
    /// The agreements and jobs from which machines are earning, or have earned pay that is not yet
    /// released.
    Earnings {
        pub(super) rows: Table<(AccountId, MachineId, Earning), (), 64> = "earning",
    }
}

impl Earnings {
    /// Records that a machine of `owner` has started to earn from an agreement or job.
    pub(crate) fn begin(&mut self, owner: AccountId, machine: MachineId, by: Earning) {
        self.rows.insert((owner, machine, by), ());
    }

    /// Removes an entry from the index of pending earnings once its pay has been released or
    /// forfeited.
    pub(crate) fn end(&mut self, owner: AccountId, machine: MachineId, by: Earning) {
        self.rows.remove(&(owner, machine, by));
    }
}
