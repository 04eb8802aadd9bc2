//! Stored rows of the catalog: listings, and their use by jobs.

use crate::{
    ids::{AccountId, Hash, JobId, ListingId},
    market::query::Query,
    money::Money,
};
use matrixai_protocol::array::Vault;
use serde::{Deserialize, Serialize};

/// The maximum number of listings that an account can publish, including withdrawn ones.
pub const LISTINGS_PER_ACCOUNT_MAX: usize = 1_024;
/// The number of tokens to which the price of a model refers.
const PRICED_TOKENS: u128 = 1_000_000;

/// The kind of a listing's contents.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListingKind {
    /// A model or a LoRA adapter.
    Model,
    /// A data set.
    Data,
    /// A program, which must be a WASI module if it is sold by use.
    Application,
}

impl ListingKind {
    /// Returns the kind's name in API messages.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Model => "model",
            Self::Data => "data",
            Self::Application => "application",
        }
    }

    /// Returns the kind with this name in API messages.
    pub fn named(name: &str) -> Option<Self> {
        [Self::Model, Self::Data, Self::Application].into_iter().find(|of| of.as_str() == name)
    }

    /// Returns the royalty for a number of tokens or tasks, or `None` on overflow. It is rounded
    /// up, so that dividing a job saves nothing.
    pub fn royalty(self, price: Money, units: u64) -> Option<Money> {
        let priced_units = if self == Self::Model { PRICED_TOKENS } else { 1 };
        Money::minor(price.units().checked_mul(units.into())?.div_ceil(priced_units))
    }
}

/// The contents and terms of a listing, which never change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListingTerms {
    /// The name, which is unique among the owner's listings.
    pub name: String,
    /// The kind of the contents.
    pub kind: ListingKind,
    /// The seller's description.
    pub description: String,
    /// The name or address of the licence.
    pub licence: String,
    /// The price of a purchase, of a million tokens of a model, or of one task.
    pub price: Money,
    /// The public artifact that lists the contents by their hashes.
    pub manifest: Hash,
    /// The size of the contents that the seller declares, in bytes.
    pub bytes: u64,
    /// The owner's vault that holds the contents.
    pub vault: Vault,
    /// The machines that may read a listing that is sold by use, or `None` if it is sold for
    /// download.
    pub hosts: Option<Query>,
    /// The applications that may read a data set that is sold by use.
    pub applications: Vec<ListingId>,
    /// The owner's settled training job that produced the model.
    pub training: Option<JobId>,
}

/// A published listing. The row stays after a withdrawal, so that a name is never reused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListingRow {
    /// The listing's id.
    pub id: ListingId,
    /// The seller, who receives the royalties.
    pub owner: AccountId,
    /// The contents and terms.
    pub terms: ListingTerms,
    /// The ledger time of the publication, in ms.
    pub published_ms: u64,
    /// The ledger time of the withdrawal, in ms.
    pub withdrawn_ms: Option<u64>,
}

/// A job's use of listings. The job's hold reserves the royalties.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoyaltyRow {
    /// The model, or the application followed by its data sets.
    pub listings: Vec<ListingId>,
    /// The number of tokens or tasks for which royalties are reserved.
    pub units_max: u64,
    /// The number of tokens in the job's current reports.
    pub(crate) tokens: u128,
    /// The network's fee at the job's submission, in basis points.
    pub(crate) fee_bp: u32,
}

/// The tokens that the buyer of a serving job has received from a listed model.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Delivery {
    /// The number of tokens that the buyer has counted.
    pub(crate) tokens: u64,
    /// Whether the host has gone offline or crashed since the allowance was last raised.
    pub(crate) is_host_lost: bool,
}
