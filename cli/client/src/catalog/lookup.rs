//! Finds listings by their references, and prices their use.

use crate::{Client, Error, Result, ask, convert, ids::IdKind};
use matrixai_proto::{
    bounded,
    catalog::{REFERENCE_PREFIX, is_listing_name, listing_id},
    v1,
};
use matrixai_protocol::array::BUNDLE_BYTES_MAX;
use matrixai_state::{Money, catalog::ListingKind};
use matrixai_views::CatalogListing;
use std::ffi::OsStr;

/// Returns whether a path or a model's name refers to a listing.
pub fn is_reference(name: impl AsRef<OsStr>) -> bool {
    name.as_ref().as_encoded_bytes().starts_with(REFERENCE_PREFIX.as_bytes())
}

/// Returns the amount that the ledger reserves for `units` tokens or tasks with these listings, in
/// minor units, including the fee. An amount that overflows is returned as the largest one.
pub fn royalty_limit(listings: &[CatalogListing], units: u64, fee_bp: u32) -> u128 {
    let total = listings.iter().try_fold(Money::ZERO, |sum, CatalogListing { terms, .. }| {
        sum.checked_add(
            ListingKind::named(&terms.kind)?.royalty(Money::parse(&terms.price)?, units)?,
        )
    });
    total.and_then(|total| total.checked_add(total.fee_held(fee_bp)?)).unwrap_or(Money::MAX).units()
}

/// Returns the id of the listing in a reference that has its owner's full id.
pub(crate) fn id_of(reference: &str) -> Result<Vec<u8>> {
    let (owner, name) = split(reference)?;
    Ok(listing_id(&convert::id(owner)?, name).into())
}

/// Returns the error for a listing whose contents are not what its terms say.
pub(super) fn defective(listing: &CatalogListing, reason: &str) -> Error {
    Error::refused(format!("{} is defective: {reason}", listing.reference())).named("bad_listing")
}

impl Client {
    /// Returns the listings on sale, of one seller or of all if `owner` is empty.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable or has no catalog.
    pub async fn catalog(&self, owner: &[u8]) -> Result<Vec<CatalogListing>> {
        let mut all: Vec<CatalogListing> = Vec::new();
        loop {
            let after = all.last().map(|last| last.entry.id.clone()).unwrap_or_default();
            let request = v1::ListCatalogRequest { owner: owner.to_vec(), after };
            let page = ask!(self, market_client::MarketClient.list_catalog, request)?;
            all.extend(page.entries.into_iter().map(CatalogListing::from));
            if !page.more {
                return Ok(all);
            }
        }
    }

    /// Returns the listing `OWNER/NAME`, where `OWNER` is an account id or a unique prefix of one.
    /// The result says whether `account`, which may be empty, can download it.
    ///
    /// # Errors
    /// Fails if the reference is malformed or there is no such listing.
    pub async fn find_listing(&self, reference: &str, account: &[u8]) -> Result<CatalogListing> {
        let (owner, name) = split(reference)?;
        let owner = self.resolve_id(IdKind::Account, owner, None).await?;
        self.listing(&listing_id(&owner, name), account)
            .await
            .map_err(|error| error.context(reference))
    }

    /// Works like [`Self::find_listing`] for a listing's id.
    ///
    /// # Errors
    /// Fails if there is no such listing.
    pub async fn listing(&self, id: &[u8], account: &[u8]) -> Result<CatalogListing> {
        let request =
            v1::GetCatalogEntryRequest { listing: id.to_vec(), account: account.to_vec() };
        ask!(self, market_client::MarketClient.get_catalog_entry, request).map(CatalogListing::from)
    }

    pub(super) async fn manifest_of(
        &self,
        listing: &CatalogListing,
    ) -> Result<v1::ListingManifest> {
        bounded::decode(&self.download_at_most(&listing.terms.manifest, BUNDLE_BYTES_MAX).await?)
            .map_err(|_| defective(listing, "its manifest cannot be read"))
    }
}

fn split(reference: &str) -> Result<(&str, &str)> {
    let parts = reference.strip_prefix(REFERENCE_PREFIX).unwrap_or(reference).split_once('/');
    parts.filter(|(_, name)| is_listing_name(name)).ok_or_else(|| {
        Error::usage(format!("{reference:?} does not name a listing as catalog:OWNER/NAME"))
            .with_hint("; `matrixai catalog list` shows the listings")
    })
}
