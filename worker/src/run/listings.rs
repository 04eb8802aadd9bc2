//! Reads the listings that a job uses, without exposing them to its owner
//! (`docs/decisions/0055-catalog.md`).
//!
//! A listing is a tenant of its own. Its artifacts are requested in its name and cached under its
//! id, and only the hashes in the seller's manifest are ever read in that way. A hash in a buyer's
//! bundle is read in the job's name, for which neither the coordinators nor the cache provide them.

use super::{failure::Failure, job::Job};
use matrixai_proto::{bounded, catalog::GrantedListing, v1};
use matrixai_protocol::array::BUNDLE_BYTES_MAX;

/// A listing's manifest, and the context in which its contents can be read.
#[derive(Debug)]
pub(super) struct OpenListing {
    pub(super) granted: GrantedListing,
    pub(super) manifest: v1::ListingManifest,
    pub(super) reader: Job,
}

impl OpenListing {
    /// Fetches a listing's manifest. Its files are kept until `agreement` ends, if there is one.
    pub(super) async fn fetch(
        job: &Job,
        granted: GrantedListing,
        agreement: Option<[u8; 20]>,
    ) -> Result<Self, Failure> {
        let reader = Job {
            artifacts: job.env.artifacts.for_job(granted.listing, granted.listing),
            tenant: Some(job.env.tenants.for_listing(granted.listing, agreement)),
            ..job.clone()
        };
        let manifest =
            bounded::decode(&reader.fetch(&granted.manifest, BUNDLE_BYTES_MAX).await?)
                .map_err(|_| Failure::bad_data("the manifest of a listing cannot be read"))?;
        Ok(Self { granted, manifest, reader })
    }
}
