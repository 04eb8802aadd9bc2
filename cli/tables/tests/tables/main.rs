//! Tests of reading tables, in one binary because linking takes longer than running them.
#![set_memory_limit(clippy::unwrap_used)]

mod categories;
mod formats;
mod forms;
mod manual;
mod noise;
mod prediction;
mod support;
mod training;
