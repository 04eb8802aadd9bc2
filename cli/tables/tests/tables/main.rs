//! Tests of reading tables, in one binary because linking takes longer than running them.
#![allow(clippy::unwrap_used)]

mod categories;
mod formats;
mod fuzz;
mod manual;
mod prediction;
mod support;
mod training;
mod variants;
