//! OpenAI's and Anthropic's HTTP APIs over the inference engine. `docs/reference/openai-api.md`
//! describes its behaviour.
//!
//! A request passes through these modules:
//!
//! 1. `request` parses and validates the body, without knowing the model. The Responses API and the
//!    Messages API become the same request as a chat completion.
//! 2. `generation::frontend` renders the chat template, tokenizes, and compiles the grammar.
//! 3. `generation::driver` runs the engine on the model's own thread, where `generation::choice`
//!    turns its tokens into text and tool calls.
//! 4. `generation::response` writes the chunks of a stream, or the whole response. Those two APIs
//!    have writers of their own.
//!
//! `embedding` and `rerank` do the same for encoders. Only `http` knows actix-web, the clock and the source of
//! random numbers, so the other modules can answer requests that arrive in any other way.
//! [`offline`] does so for `matrixai infer`, and `remote` replaces step 3 with rented machines.
//! [`BatchStore`] holds the files and batches of the API, and `http::batch_runner` passes their
//! requests through the same four steps. Each request belongs to a [`Tenant`], of which a gateway has many.
#![forbid(unsafe_code)]

pub mod batch_lines;
mod batch_store;
mod embedding;
mod error;
mod generation;
mod http;
mod limits;
mod metering;
pub mod offline;
mod records;
mod remote;
mod request;
mod rerank;
mod response_store;
mod settings;
mod tenant;
#[cfg(test)]
mod tests;

pub use batch_store::BatchStore;
pub use error::{ApiError, ServerError};
pub use http::{
    fingerprint::system_fingerprint,
    registry::ModelRegistry,
    server::{serve, serve_tenants},
};
pub use matrixai_files::Survives;
pub use metering::{RecordUsage, TokenDemand, TokenUse, UsageMeter};
pub use records::RecordDirectory;
pub use remote::{RemoteEvent, RemoteModel};
pub use settings::{Fingerprint, ServedAdapter, ServedModel, ServerSettings};
pub use tenant::{Tenant, TenantDirectory, TenantQueues};
