//! The tables of listings, purchases and royalties.

use crate::{
    ids::{AccountId, Hash, JobId, ListingId, MachineId},
    part::subsystem,
    rows::catalog::{Delivery, ListingRow, RoyaltyRow},
    table::Table,
};
use matrixai_proto::catalog::MeterId;
use matrixai_protocol::array::Vault;

subsystem! {
    /// The listings, and the accounts and jobs that pay for them.
    Catalog {
        pub(super) listings: Table<ListingId, ListingRow, 16> = "listings",
        /// The listings that are on sale, by owner and name.
        pub(super) on_sale: Table<(AccountId, String), ListingId, 64> = "listings_on_sale",
        /// The number of listings that each account has ever published.
        pub(super) published: Table<AccountId, u32, 64> = "listing_counts",
        /// The rights to download, as `(seller, vault, buyer)`. Unlike the sharing of a job, the
        /// seller cannot revoke them.
        pub(super) purchases: Table<(AccountId, Vault, AccountId), (), 64> = "purchases",
        pub(super) royalties: Table<JobId, RoyaltyRow, 16> = "royalties" => by_job,
        /// The billed tokens of each report, by job and first task.
        pub(super) tokens: Table<(JobId, u32), u64, 64> = "billed_tokens" => by_job,
        /// The listed models on which buyers may train and run their own adapters.
        pub(super) trainable: Table<ListingId, (), 64> = "trainable_listings",
        /// The meter that may spend each serving job's allowance.
        pub(super) meters: Table<JobId, MeterId, 64> = "token_meters" => by_job,
        /// The most tokens that a machine has billed for the answers with this root and first task.
        /// Checks and disputes need the number even after its report has been replaced.
        pub(super) claimed: Table<(JobId, MachineId, u32, Hash), u64, 64> = "claimed_tokens" => by_job,
        pub(super) deliveries: Table<JobId, Delivery, 64> = "deliveries" => by_job,
    }
}
