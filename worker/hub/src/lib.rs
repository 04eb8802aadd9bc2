//! Files of models from a hub that speaks as huggingface.co does, kept in a cache with Hugging Face's layout.
//!
//! Machines ask for a file by its hash ([`Hub::pinned`]); people ask by name and revision ([`Hub::revision`]). Everything blocks, and any
//! number of processes may share one cache.
#![forbid(unsafe_code)]

mod cache;
mod download;
mod environment;
mod error;
mod hub;
mod remote;
mod retry;
mod revision;
#[cfg(test)]
mod tests;

pub use environment::{user_cache, user_endpoint};
pub use error::HubError;
pub use hub::Hub;
pub use revision::HubRevision;
