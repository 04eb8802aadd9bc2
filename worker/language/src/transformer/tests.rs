//! Tests of the definition, and of the fast path against it.
#![set_memory_limit(clippy::unwrap_used)]

mod gradients;
mod operators;
mod support;
mod training;
mod weights;
