//! The tables of private jobs and of the accounts with which they are shared.

use crate::{
    ids::{AccountId, JobId},
    part::subsystem,
    table::Table,
};
use matrixai_protocol::array::{Custody, Vault};

subsystem! {
    /// The privacy settings and readers of jobs.
    Custodies {
        /// The settings of training jobs and array jobs. A job without a row is public and has no
        /// bundle.
        pub(super) rows: Table<JobId, Custody, 16> = "custodies",
        /// The grants of read access to jobs' private artifacts, as `(owner, vault, reader)`. A
        /// vault id groups the artifacts of one job and its retries.
        pub(super) readers: Table<(AccountId, Vault, AccountId), (), 64> = "readers",
    }
}

impl Custodies {
    pub(crate) fn get(&self, job: &JobId) -> Option<&Custody> {
        self.rows.get(job)
    }

    /// Stores the privacy settings of a new job, if it has any.
    pub(crate) fn open(&mut self, job: JobId, custody: Option<Custody>) {
        if let Some(custody) = custody {
            self.rows.insert(job, custody);
        }
    }
}
