//! Everything between people's texts and a language model's numbers: the settings in a model's folder, tokenizers, chat templates, and
//! files of examples.
//!
//! Text goes in, a decoder's shape and token ids come out: no file, clock or network. None of it is part of a proof.
#![forbid(unsafe_code)]

pub mod adapter;
mod answers;
pub mod config;
pub mod datafile;
mod entries;
pub mod examples;
mod fault;
mod fields;
mod forms;
mod jinja;
mod json;
mod messages;
pub mod records;
pub mod report;
pub mod scratch;
pub mod stories;
mod template;
#[cfg(test)]
mod tests;
pub mod tokenizer;

pub use fault::{ExamplePosition, TextFault};
pub use template::{ChatTemplate, PLAIN_TEMPLATE};
