//! The tables of volumes, deletions, bucket URLs and storage bills.

use crate::{
    ids::{AccountId, Hash, JobId, VolumeId},
    job_rows::RetiredRows,
    money::Money,
    part::subsystem,
    rows::storage::{Deletion, StorageBill, VolumeRow, VolumeUse},
    table::Table,
};
use matrixai_protocol::array::Vault;

subsystem! {
    /// The ledger's knowledge of stored data.
    Storage {
        pub(super) volumes: Table<VolumeId, VolumeRow, 16> = "volumes",
        pub(super) names: Table<(AccountId, String), VolumeId, 64> = "volume_names",
        pub(super) mounts: Table<JobId, Vec<VolumeUse>, 64> = "mounts" => by_job,
        /// The jobs that may still use each volume, and whether they write to it. The next job
        /// that mounts the volume removes those that have ended.
        pub(super) users: Table<(VolumeId, JobId), bool, 64> = "volume_users",
        /// The volumes that a job may have changed since their last save.
        pub(super) dirty: Table<(JobId, VolumeId), (), 64> = "dirty_volumes" => by_job,
        /// The deleted jobs and volumes, by id.
        pub(super) deletions: Table<[u8; 20], Deletion, 64> = "deletions",
        /// The artifact with the renewed signatures of each vault's bucket URLs.
        pub(super) urls: Table<(AccountId, Vault), Hash, 64> = "bucket_urls",
        /// The price of one GiB for one day.
        pub(super) price: Table<(), Money, 4> = "storage_price",
        /// The time at which an announced increase takes effect, and the price from then on.
        pub(super) next_price: Table<(), (u64, Money), 4> = "next_storage_price",
        pub(super) bills: Table<AccountId, StorageBill, 16> = "storage_bills",
        /// The keys of the encrypted volumes.
        pub(super) keys: Table<VolumeId, crate::rows::encryption::KeyGrant, 16> = "volume_keys",
    }
}

impl Storage {
    /// Moves the deletion of a job or a volume into a record, if there is one.
    pub(crate) fn take_deletion(&mut self, id: [u8; 20], out: &mut RetiredRows) {
        out.one("deletions", self.deletions.remove(&id).map(|deletion| (id, deletion)));
    }

    /// Returns the deleted volumes with the times of their deletion, in ms.
    pub(crate) fn deleted(&self, is_volume: impl Fn([u8; 20]) -> bool) -> Vec<(VolumeId, u64)> {
        let volumes = self.deletions.iter().filter(|(id, _)| is_volume(**id));
        volumes.map(|(id, deletion)| (VolumeId(*id), deletion.at_ms)).collect()
    }

    /// Copies the signatures of a vault's bucket URLs into a record.
    pub(crate) fn copy_urls(&self, owner: AccountId, vault: Vault, out: &mut RetiredRows) {
        out.one("bucket_urls", self.urls.get(&(owner, vault)).map(|hash| ((owner, vault), hash)));
    }

    pub(crate) fn forget_urls(&mut self, owner: AccountId, vault: Vault) {
        self.urls.remove(&(owner, vault));
    }

    /// Removes a job that retires from the users of its volumes.
    pub(crate) fn forget_user(&mut self, job: JobId) {
        for mount in self.mounts.get(&job).into_iter().flatten() {
            self.users.remove(&(mount.volume, job));
        }
    }

    pub(crate) fn recorded_users(&self) -> impl Iterator<Item = JobId> {
        self.users.iter().map(|((_, job), _)| *job)
    }
}
