//! The tables of volumes, deletions, bucket URLs and storage bills.

use crate::{
    ids::{AccountId, Hash, JobId, VolumeId},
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
        pub(super) mounts: Table<JobId, Vec<VolumeUse>, 64> = "mounts",
        /// The jobs that may still use each volume, and whether they write to it. The next job
        /// that mounts the volume removes those that have ended.
        pub(super) users: Table<(VolumeId, JobId), bool, 64> = "volume_users",
        /// The volumes that a job may have changed since their last save.
        pub(super) dirty: Table<(JobId, VolumeId), (), 64> = "dirty_volumes",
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
