//! The reference implementation, which defines the exact result of a training step (§2.9). A faster
//! implementation is correct if it matches bit for bit.
//!
//! All arithmetic is `f32`, rounded to nearest even after every operation, in the order written
//! here. `mul_add` rounds once. Rust neither fuses `a * b + c` nor reorders float operations.
//! Weight initialisation has only one implementation, in `plan`.
//!
//! A step processes one sequence after another. Sums over positions end a block at the end of each
//! sequence, so processing all sequences at once gives the same bits.

pub(super) mod attention;
pub(super) mod functions;
pub(super) mod layers;
pub(super) mod model;
pub(super) mod optimiser;
pub(super) mod rounding;
pub(super) mod sums;
