//! Tests of the reference implementation, and of the SIMD implementation against it.
#![allow(clippy::unwrap_used)]

mod features;
mod gradients;
mod operators;
mod rounding;
pub(crate) mod support;
mod training;
mod trees;
mod weights;
