//! The inference engine for decoders, and the encoders for embeddings and reranking.
//!
//! A request's logits and tokens depend only on the model and the request. The CPU or GPU, the number of
//! threads, the other requests in a batch, the size of prefill chunks, prefix reuse and preemption
//! change no bit. The crate has no clock, no tokenizer and no I/O, and it computes only on the
//! caller's thread pool or GPU.
//!
//! 1. [`Model::load`] finds a decoder's weights in memory-mapped files.
//! 2. [`InferenceEngine::new`] adds a thread pool and a paged KV cache.
//! 3. [`InferenceEngine::submit`] queues a [`GenerationRequest`].
//! 4. [`InferenceEngine::step`] runs one forward pass for a batch of requests and returns their
//!    events. The caller repeats it until [`InferenceEngine::is_idle`], and may submit or cancel
//!    between steps.
//!
//! A [`StageEngine`] does the same for a range of the layers, with hidden states as its input or
//! output. [`Model::forward`] is the level below the engine.

mod backend;
mod cache_layout;
mod checkpoints;
mod cpu;
mod cpu_attention;
mod cpu_bidirectional;
mod cpu_extended;
mod cuda;
mod cuda_attention;
mod cuda_experts;
mod cuda_extended;
mod encoder;
mod encoder_host;
mod engine;
mod error;
mod experts;
mod fair_share;
mod forward;
mod layers;
mod logits;
mod model;
mod outputs;
mod page_pool;
mod recurrent;
mod rehearsal;
mod request;
mod sampling;
mod scheduler;
mod sequence;
mod speculation;
mod stage;
mod sublayer;
pub mod units;

pub use backend::{AdapterId, SequenceChunk, StateAccess, StateCheckpoint};
pub use cache_layout::{kv_cache_bytes, stage_cache_bytes};
pub use encoder::Encoder;
pub use engine::InferenceEngine;
pub use error::InferenceError;
pub use logits::ScoredToken;
pub use model::Model;
pub use request::{EngineEvent, FinishReason, GenerationRequest, RequestId};
pub use sampling::{Sampling, TokenConstraint};
pub use scheduler::EngineLimits;
pub use stage::{StageEngine, StageEvent};

/// The version of the engine's arithmetic and sampling. It must change whenever the logits or the
/// tokens of any request change, because fingerprints of answers include it.
pub const ARITHMETIC_VERSION: u32 = 1;
