//! The crate as its callers see it, on archives, layers and registries that the tests make.
#![allow(clippy::unwrap_used, reason = "these are tests")]

mod archives;
mod layers;
mod made;
mod mock;
mod registries;
mod retries;
