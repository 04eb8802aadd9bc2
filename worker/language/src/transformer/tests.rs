//! Tests of the reference implementation, and of the SIMD implementation against it.
#![allow(clippy::unwrap_used)]

mod gradients;
mod operators;
mod support;
mod training;
mod weights;
