//! The tables of private jobs, and of who else may read them.

use crate::{
    ids::{AccountId, JobId},
    part::room,
    table::Table,
};
use matrixai_protocol::array::{Custody, Vault};

room! {
    /// Who reads what.
    Custodies {
        /// Of trainings and arrays; a job without a row is public, and has no bundle.
        pub(super) rows: Table<JobId, Custody, 16> = "custodies",
        /// An owner, a vault of his, and an account that he has named.
        pub(super) readers: Table<(AccountId, Vault, AccountId), (), 64> = "readers",
    }
}

impl Custodies {
    pub(crate) fn get(&self, job: &JobId) -> Option<&Custody> {
        self.rows.get(job)
    }

    /// A job was opened.
    pub(crate) fn open(&mut self, job: JobId, custody: Option<Custody>) {
        if let Some(custody) = custody {
            self.rows.insert(job, custody);
        }
    }
}
