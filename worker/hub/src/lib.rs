//! Downloads models and data sets from the Hugging Face Hub or a compatible server, into a cache with
//! Hugging Face's layout.
//!
//! Workers request a file by its hash ([`Hub::pinned`]), and users request it by name and revision
//! ([`Hub::revision`]). All calls block, and any number of processes may share one cache.
#![forbid(unsafe_code)]

mod cache;
mod dataset;
mod download;
mod environment;
mod error;
mod hub;
mod remote;
mod retry;
mod revision;
#[cfg(test)]
mod tests;

pub use dataset::{DatasetFile, HubDataset};
pub use environment::{user_cache, user_endpoint};
pub use error::HubError;
pub use hub::Hub;
pub use revision::HubRevision;
