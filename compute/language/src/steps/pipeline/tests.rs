//! Tests of training in pipeline stages against training on one machine.
#![allow(clippy::unwrap_used)]

mod equality;
mod fixtures;
mod refusals;
