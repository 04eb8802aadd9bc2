//! Tests over loopback HTTP, with tiny models that have random weights.
#![allow(clippy::unwrap_used)]

mod admission;
mod constraints;
mod endpoints;
mod fixture;
mod refusals;
