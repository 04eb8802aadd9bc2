//! The table of pending earnings.

use crate::{
    ids::{AccountId, JobId, MachineId},
    part::subsystem,
    rows::{agreements::Earning, ledger::LockedPayment},
    table::Table,
};

/// The machine under which the index lists royalties, which no machine has earned.
const NO_MACHINE: MachineId = MachineId([0; 20]);

subsystem! {
    /// The agreements and jobs from which machines are earning, or have earned pay that is not yet
    /// released.
    Earnings {
        pub(super) rows: Table<(AccountId, MachineId, Earning), (), 64> = "earning",
        /// The payments of settled jobs that are still locked. Only a backed network has any.
        pub(super) locked: Table<JobId, Vec<LockedPayment>> = "locked_pay",
    }
}

impl LockedPayment {
    /// Returns the payment's key in the index of pending earnings.
    pub(super) fn key(&self, job: JobId) -> (AccountId, MachineId, Earning) {
        (self.owner, self.work.machine().unwrap_or(NO_MACHINE), Earning::Job(job))
    }
}

impl Earnings {
    /// Returns the payments of a job that are still locked.
    pub(crate) fn locked_in(&self, job: JobId) -> &[LockedPayment] {
        self.locked.get(&job).map_or(&[], Vec::as_slice)
    }

    /// Returns the locked payments of all jobs.
    pub(crate) fn all_locked(&self) -> impl Iterator<Item = (JobId, &LockedPayment)> {
        self.locked.iter().flat_map(|(job, all)| all.iter().map(|payment| (*job, payment)))
    }

    /// Replaces the locked payments of a job, and their entries in the index.
    pub(super) fn set_locked(&mut self, job: JobId, mut payments: Vec<LockedPayment>) {
        for payment in self.locked.remove(&job).unwrap_or_default() {
            self.rows.remove(&payment.key(job));
        }
        payments.retain(|payment| !payment.amount.is_zero());
        for payment in &payments {
            self.rows.insert(payment.key(job), ());
        }
        if !payments.is_empty() {
            self.locked.insert(job, payments);
        }
    }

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
