//! The commands for the catalog.

use crate::{
    ids::{JobId, ListingId},
    rows::catalog::ListingTerms,
};
use matrixai_proto::catalog::MeterId;

/// A command about a listing, signed by an account.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CatalogCommand {
    /// Publishes a listing that the signer owns. The flag says whether it allows training.
    Publish(Box<ListingTerms>, bool),
    /// Ends the sale of the signer's listing with this name.
    Withdraw(String),
    /// Pays for a listing that is sold for download.
    Buy(ListingId),
    /// Raises the number of tokens that a meter of the signer's serving job may deliver, and
    /// states how many it has delivered so far.
    ReserveTokens(JobId, MeterId, u64, Option<u64>),
}

impl CatalogCommand {
    /// Returns the command's field number on the wire.
    pub(crate) const fn number(&self) -> u32 {
        match self {
            Self::Publish(..) => 170,
            Self::Withdraw(_) => 171,
            Self::Buy(_) => 172,
            Self::ReserveTokens(..) => 173,
        }
    }
}

/// The listings that a submitted job asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestedListings {
    /// The distinct listings, of which there is at least one.
    pub listings: Vec<ListingId>,
    /// The most tokens of a model that the job pays for.
    pub tokens_max: u64,
}
