//! The command line's language model commands: training locally or on a cluster, merging adapters,
//! generating text and loading models to serve.

pub(crate) mod cluster;
pub(crate) mod conversation;
mod earlier_model;
pub(crate) mod generator;
mod interrupt;
pub(crate) mod local;
pub(crate) mod market;
mod memory;
pub(crate) mod merge;
mod progress;
pub(crate) mod rented;
mod rescue;
pub(crate) mod resources;
mod resumption;
mod scoring;
pub(crate) mod served;
mod staged;

use matrixai_client::{money::mai, training::language::Pretrained};
use serde_json::{Value, json};

pub(crate) use generator::generate_sample;

/// Formats a line of a report, aligned like the summary of a training job.
pub(crate) fn line(label: &str, text: &str) -> String {
    format!("{label:<10}{text}")
}

/// Returns the machines of a plan, which are given by id and hourly price, as JSON.
fn places(machines: &[(&[u8], u128)]) -> Value {
    let place = |(id, price): &(&[u8], u128)| json!({ "machine": hex::encode(id), "price_per_hour": mai(*price) });
    machines.iter().map(place).collect()
}

/// Formats the lines of a report that suggest how to use the model in `directory`. `is_raw` says
/// that it was trained without its chat template, which `generate` must then leave out too.
fn next_steps(directory: &str, is_raw: bool) -> String {
    let quoted = matrixai_platform::console::quote_path(directory.as_ref());
    if Pretrained::base_listing(Some(directory), None, &crate::inputs::reader()).is_some() {
        return line("Next", &format!("matrixai serve --model {quoted} --budget 5"));
    }
    let raw = if is_raw { " --raw" } else { "" };
    let generate = line("Next", &format!("matrixai generate{raw} {quoted} \"PROMPT\""));
    let serve = line("", &format!("matrixai serve --here --model {quoted}"));
    format!("{generate}\n{serve}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_model_is_prompted_as_it_was_trained() {
        assert!(next_steps("model", true).contains("matrixai generate --raw \"model\""));
        assert!(next_steps("model", false).contains("matrixai generate \"model\""));
    }
}
