//! The gateway, which is a lasting endpoint for several models and API keys
//! (`docs/decisions/0062-gateway.md`).
//!
//! Commands change the `settings` in the gateway's `directory`, whether or not it is running. A running
//! `service` rereads them before it accepts a key. It gives each key a tenant of the HTTP server, whose
//! requests `accounting` checks against the `limits` and adds to the `usage` record. The `supervisor` has
//! a `model_runner` for each model, which serves its pinned version while `file_watch` looks for changes of
//! its files. `report`, `page` and `metrics` present the state.
//!
//! The crate never prints or prompts, and its caller loads the models.
#![forbid(unsafe_code)]

mod accounting;
mod directory;
mod file_watch;
mod limits;
mod metrics;
mod model_runner;
mod page;
mod report;
mod service;
mod settings;
mod status;
mod supervisor;
mod usage;

pub use directory::GatewayDirectory;
pub use limits::KeyLimits;
pub use model_runner::{LoadedModel, ModelLoader, StartRouter};
pub use report::{ReportTable, keys_table, models_table, usage_table};
pub use service::GatewayService;
pub use settings::{
    GatewaySettings, KeyEntry, ModelEntry, ModelOptions, ModelVersion, RentalEntry,
};
pub use status::{GatewayStatus, ModelState, ModelStatus};
pub use supervisor::ModelSupervisor;
pub use usage::{DayUsage, now_ms};
