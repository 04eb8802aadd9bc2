//! The tables of private jobs and of the accounts with which they are shared.

use crate::{ids::MachineId, rows::encryption::KeyGrant};
use crate::{
    ids::{AccountId, JobId},
    job_rows::RetiredRows,
    market::query::Query,
    part::subsystem,
    table::Table,
};
use matrixai_protocol::array::{Custody, Vault};

subsystem! {
    /// The privacy settings and readers of jobs.
    Custodies {
        /// The settings of training jobs and array jobs. A job without a row is public and has no
        /// bundle.
        pub(super) rows: Table<JobId, Custody, 16> = "custodies" => by_job,
        /// The grants of read access to jobs' private artifacts, as `(owner, vault, reader)`. A
        /// vault id groups the artifacts of one job and its retries.
        pub(super) readers: Table<(AccountId, Vault, AccountId), (), 64> = "readers",
        /// The condition that a job's verifiers must satisfy, for the jobs that have stated one.
        pub(super) verifier_queries: Table<JobId, Query, 16> = "verifier_queries" => by_job,
        /// The owners whose machines may get the key of each encrypted job.
        pub(super) trusted_owners: Table<JobId, Vec<AccountId>, 16> = "trusted_owners" => by_job,
        /// The terms of each encrypted training or inference job.
        pub(super) terms: Table<JobId, crate::rows::encryption::TrustTermsRow, 16> = "trust_terms" => by_job,
        /// The key of an encrypted job for each machine that may run it, under the job's key group (`encryption.rs`).
        pub(super) machine_keys: Table<(JobId, MachineId), KeyGrant, 16> = "machine_keys",
        /// The key of an encrypted vault for its owner and its readers, as `(owner, vault, recipient)`.
        pub(super) account_keys: Table<(AccountId, Vault, AccountId), KeyGrant, 16> = "account_keys",
    }
}

impl Custodies {
    pub(crate) fn get(&self, job: &JobId) -> Option<&Custody> {
        self.rows.get(job)
    }

    /// Returns the condition that a job's verifiers must satisfy. Verifying a job means reading it.
    pub(crate) fn verifier_query(&self, job: JobId) -> Option<&Query> {
        self.verifier_queries.get(&job)
    }

    /// Stores the condition for the verifiers of a new job, if it has one.
    pub(crate) fn restrict_verifiers(&mut self, job: JobId, query: Option<Query>) {
        if let Some(query) = query {
            self.verifier_queries.insert(job, query);
        }
    }

    /// Returns the owner of every grant of read access.
    pub(crate) fn sharers(&self) -> impl Iterator<Item = AccountId> {
        self.readers.iter().map(|((owner, ..), ())| *owner)
    }

    /// Returns the key of an encrypted vault as it is sealed to its owner and to the owner's delegated keys.
    pub(super) fn own_keys(
        &self,
        owner: AccountId,
        vault: Vault,
    ) -> impl Iterator<Item = (&(AccountId, Vault, AccountId), &KeyGrant)> {
        let all = (owner, vault, AccountId([0; 20]))..=(owner, vault, AccountId([0xff; 20]));
        self.account_keys
            .range(all)
            .filter(|(key, _)| key.0 == key.2 || !self.readers.contains(key))
    }

    /// Copies the key of an encrypted vault, as it is sealed to its owner's keys, into a record.
    pub(crate) fn copy_owners_key(&self, owner: AccountId, vault: Vault, out: &mut RetiredRows) {
        let keys: Vec<_> = self.own_keys(owner, vault).collect();
        if !keys.is_empty() {
            out.whole("account_keys", &keys);
        }
    }

    /// Stores the privacy settings of a new job, if it has any.
    pub(crate) fn open(&mut self, job: JobId, custody: Option<Custody>) {
        if let Some(custody) = custody {
            self.rows.insert(job, custody);
        }
    }
}
