//! The command line's language model commands: training locally or on a cluster, merging adapters
//! and generating text.

pub(crate) mod cluster;
pub(crate) mod generator;
mod interrupt;
pub(crate) mod local;
mod memory;
pub(crate) mod merge;
pub(crate) mod sampling;

pub(crate) use generator::generate_sample;

/// Formats a line of a report, aligned like the summary of a training job.
fn line(label: &str, text: &str) -> String {
    format!("{label:<10}{text}")
}
