//! Access to S3 buckets (`docs/decisions/0063-storage.md`). A buyer's client has the credentials: it
//! transfers objects with a [`Bucket`], and presigns requests with a [`Presigner`]. A machine gets only
//! the signatures, and makes those requests with [`SignedTransfers`]. All calls block.

#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests may unwrap"))]

mod bucket;
mod configuration;
mod credentials;
mod error;
mod form;
mod location;
mod presign;
mod services;
mod session;
mod settings;
mod signed;
mod sigv4;
#[cfg(test)]
mod tests;
mod transport;
mod xml;

pub use bucket::{Bucket, ListedObject};
pub use error::BucketError;
pub use location::{S3_SCHEME, S3Location};
pub use presign::Presigner;
pub use settings::AwsSettings;
pub use signed::{PART_BYTES, SignedTransfers, output_key};
pub use transport::{Transport, UploadBody, in_parallel, parse_endpoint};
