//! Verifiable answers of language models (protocol.md §2.11). Provers, verifiers and buyers all use
//! this crate, so that they compute the same answers and the same hashes.
//!
//! - [`PinnedModel`] is a job's model, with everything on which its answers depend.
//! - [`Processor`] computes answers, or one stage of them, and their openings. To check an answer,
//!   a verifier gives the processor the answer's tokens as a draft.
//! - [`hashes`] and [`evidence`] define the bytes that commitments cover.
//! - [`text`] applies grammars and stop sequences in a separate process.
//! - [`training`] runs one stage of the training of a LoRA adapter under the same commitments.
//! - [`frames`] carries messages between a buyer and a machine that serves a model.
//! - [`metering`] counts the tokens in those messages, for a model that is sold by use.
#![forbid(unsafe_code)]

pub mod convert;
pub mod evidence;
pub mod frames;
pub mod hashes;
pub mod merge;
pub mod metering;
mod model;
mod processor;
#[cfg(test)]
mod tests;
pub mod text;
pub mod training;

pub use model::{GpuSupport, ModelError, ModelShape, PinnedModel, TEXTS_BYTES_MAX, is_needed_by};
pub use processor::{Completed, ModelFiles, Processor, Progress};

/// The version of the rules that a machine applies beside the engine: the grammars and the stop
/// sequences. It must change whenever they, or llguidance, change the tokens of an answer. The
/// rendering of prompts and the parsing of calls happen at the buyer, and have their own version in
/// `matrixai_texts::FrontendVersion`.
pub const TEXT_RULES_VERSION: u32 = 1;
