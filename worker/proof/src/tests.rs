//! Tests on real training runs. The language model tests reuse a few cases of the campaign example.
#![allow(clippy::unwrap_used)]

#[path = "../examples/campaign/chains.rs"]
mod chains;
#[path = "../examples/campaign/forgeries.rs"]
mod forgeries;
mod language;
#[path = "../examples/campaign/orders.rs"]
mod orders;
mod perceptron;
