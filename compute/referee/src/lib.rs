//! The verification game that decides disputes (protocol.md §2.7).
//!
//! Each kind of claim is a predicate, which the module `claims` writes as ordinary code over a tree of
//! *steps*. A step is a *unit* that a referee can compute, a *group* of further steps, or a *splice*
//! that cuts or joins byte strings. The same code runs in two roles:
//!
//! - A [`Player`] computes the steps. In each round it lists the hashes of the outputs of one group's
//!   steps, and in the last round it reveals the inputs of one unit.
//! - [`judge`] follows the steps on which both lists agree, knowing only hashes. The first step on
//!   which they differ is the subject of the next round, and a unit is recomputed.
//!
//! An honest party's list is true, so the inputs of the first differing step are true as well. The
//! honest party therefore wins whatever the other one posts.
#![forbid(unsafe_code)]

mod chain;
mod claims;
mod direct;
mod evidence;
mod halt;
mod host;
mod judge;
mod player;
mod splice;
#[cfg(test)]
mod tests;
mod trace;
mod value;

pub use direct::{FlippedBit, Leaf};
pub use evidence::EVIDENCE_BYTES_MAX;
pub use halt::Interruption;
pub use host::{Computer, Input, Inputs, RefereeLimits, TextRules};
pub use judge::judge;

pub use player::{Move, Player};
