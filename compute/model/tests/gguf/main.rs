//! Tests of reading GGUF files: valid ones, ones that must be refused, and mutated ones.
#![allow(clippy::unwrap_used)]

mod extended;
mod fuzz;
mod models;
mod refusals;
mod support;
