//! Tests on real trainings; those of language models are a few of the campaign's.
#![set_memory_limit(clippy::unwrap_used)]

#[path = "../examples/campaign/chains.rs"]
mod chains;
#[path = "../examples/campaign/forgeries.rs"]
mod forgeries;
mod language;
#[path = "../examples/campaign/orders.rs"]
mod orders;
mod perceptron;
