//! Text processing for language models: model and adapter configs, tokenizers, chat templates and
//! files of training examples or prompts.
//!
//! The crate turns text into a decoder's dimensions and token ids, and uses no files, clock or
//! network. None of it is part of a proof.
#![forbid(unsafe_code)]

mod adaptation;
pub mod adapter;
mod answers;
pub mod config;
pub mod content;
pub mod conversation;
mod correct_answers;
pub mod datafile;
mod decimal_comma;
pub mod encoder;
mod entries;
mod error;
pub mod examples;
mod fields;
mod formats;
pub mod gguf;
mod header;
mod jinja;
mod json;
pub mod layout;
mod messages;
pub mod output_format;
mod overlap;
mod pairs;
pub mod parts;
pub mod prompts;
mod python;
pub mod reasoning;
pub mod records;
pub mod report;
mod rows;
pub mod sample;
pub mod scratch;
pub mod splitter;
pub mod stories;
pub mod stream;
pub mod surrogates;
pub mod tasks;
mod template;
mod template_settings;
#[cfg(test)]
mod tests;
pub mod tokenizer;
pub mod tool_calls;
pub mod unapplied;
mod version;
mod vocabulary;

pub use error::{ExamplePosition, TextError};
pub use rows::SEMICOLONS;
pub use template::{ChatTemplate, PLAIN_TEMPLATE, on_large_stack};
pub use template_settings::TemplateSettings;
pub use version::FrontendVersion;
