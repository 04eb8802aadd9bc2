//! The proof of training as pure computation (protocol.md §2.5): the six statistical conditions on
//! the checkpoint chain of a [`language`] model or an MLP ([`perceptron`]), and the [`audit`] of a
//! finished training job from its files.
//!
//! The conditions are a cheap filter, following Liu et al., "Provenance of Training without
//! Training Data" (WWW 2023). They cannot detect training that is real but cheaper than requested,
//! and an honest job may fail them, so only a bitwise mismatch in a replay rejects a proof.
//!
//! By design, the crate has no networking, files, clocks or C library functions. Statistics are
//! computed in f64, summed in order, with the pinned `libm`, so every machine reaches the same
//! verdict.
#![forbid(unsafe_code)]

// The tests share source files with the campaign example, which refer to this crate by name.
#[cfg(test)]
extern crate self as matrixai_proof;

pub mod alignment;
pub mod audit;
mod condition;
mod initial_weights;
pub mod language;
pub mod perceptron;
#[cfg(test)]
mod tests;
mod trajectory;

pub use condition::{Condition, ConditionKind, ConditionVerdict, Statistic, Threshold};
pub use trajectory::Curves;
