//! Access to S3 buckets (`docs/decisions/0063-storage.md`). A buyer's client has the credentials: it
//! lists objects and presigns requests with a [`Bucket`]. A machine gets only the signatures, and makes
//! those requests with [`SignedTransfers`]. All calls block.

#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests may unwrap"))]

mod bucket;
mod credentials;
mod error;
mod form;
mod location;
mod signed;
#[cfg(test)]
mod tests;
mod transport;

pub use bucket::{Bucket, ListedObject};
pub use credentials::AwsSettings;
pub use error::BucketError;
pub use location::{S3_SCHEME, S3Location};
pub use signed::{PART_BYTES, SignedTransfers, output_key};
pub use transport::{Transport, UploadBody, in_parallel, parse_endpoint};
