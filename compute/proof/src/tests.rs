//! Tests on real training runs. The language model tests reuse a few cases of the campaign example.
#![allow(clippy::unwrap_used)]

#[path = "../examples/campaign/chains.rs"]
mod chains;
#[path = "../examples/campaign/forgeries.rs"]
mod forgeries;
#[path = "../examples/campaign/jobs.rs"]
mod jobs;
mod language;
mod perceptron;
mod steps;
