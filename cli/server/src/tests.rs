//! Tests over loopback HTTP, with tiny models that have random weights.
#![allow(clippy::unwrap_used)]

mod admission;
mod batches;
mod constraints;
mod endpoints;
mod files;
mod fixture;
mod neutral;
mod refusals;
mod remote;
mod rented;
mod special_tokens;
