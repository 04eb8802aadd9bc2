//! Tests of the crate's public API, on generated archives and layers and on mock registries.
#![allow(clippy::unwrap_used, reason = "these are tests")]

mod archives;
mod fixtures;
mod layers;
mod mock;
mod registries;
mod retries;
