//! The web interface for renting, offering and sharing machines (`docs/decisions/0039-pages.md`).
//!
//! The pages use only the cluster's public RPCs, so two programs can host the same site. A coordinator serves it publicly, and each visitor signs with a key stored in the browser. `matrixai open` serves it to the local user only and, as the [`LocalAgent`], signs with that user's key file.

mod signing;
mod response;
mod assets;
mod capability;
mod changes;
mod chart;
mod confirm;
mod actions;
mod downloads;
mod drafts;
pub mod termination;
mod evaluation;
pub mod flow;
mod form;
mod layout;
mod host;
mod html;
pub mod money;
mod output;
mod pages;
mod components;
mod predictions;
mod problem;
mod records;
mod routes;
mod site;
mod submitted;
mod units;
mod request_context;
mod widgets;
mod job_form;

pub use response::{security_middleware, error_response};
pub use host::{CheckpointFit, FitMetrics, Gateway, LocalAgent, SubcommandFailure, ServiceChannel};
pub use pages::owner_controls::WORKER_REPORTS;
pub use routes::routes;
pub use site::Site;
