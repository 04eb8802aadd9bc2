//! Tests over loopback HTTP, with tiny models that have random weights.
#![allow(clippy::unwrap_used)]

mod admission;
mod agents;
mod batches;
mod call_elements;
mod constraints;
mod endpoints;
mod files;
mod fixture;
mod messages;
mod neutral;
mod output_formats;
mod reasoning;
mod refusals;
mod remote;
mod rented;
mod rerank;
mod responses;
mod scripted;
mod special_tokens;
