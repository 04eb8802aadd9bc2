//! Tests of plans and messages, in which the real client talks to a fake coordinator.
//!
//! Expected values come from the manual in `docs/`, and a comment shows the arithmetic behind each
//! amount. `docs/design/how-to-add.md` says which tests belong here.
#![allow(clippy::unwrap_used)]

mod architectures;
mod arrays;
mod fake;
mod history;
mod in_house;
mod int8;
mod language;
mod offers;
mod reserve;
mod rewards;
mod tables;
mod verified;
