//! Tests of reading tables, in one binary because linking takes longer than running them.
#![allow(clippy::unwrap_used)]

mod categories;
mod formats;
mod variants;
mod manual;
mod fuzz;
mod prediction;
mod support;
mod training;
