//! The web interface for renting, offering and sharing machines (`docs/decisions/0039-pages.md`).
//!
//! The pages use only the cluster's public RPCs, so two programs can host the same site. A
//! coordinator serves it publicly, and each visitor signs with a key stored in the browser.
//! `matrixai open` serves it to the local user only and, as the [`LocalAgent`], signs with that
//! user's key file.

mod actions;
mod array_form;
mod assets;
mod capability;
mod changes;
mod chart;
mod components;
mod confirm;
mod cookies;
mod downloads;
mod drafts;
mod evaluation;
pub mod flow;
mod form;
mod generation;
mod host;
mod html;
mod inference_form;
mod job_form;
mod layout;
mod membership;
mod output;
mod pages;
mod predictions;
mod problem;
mod qr_code;
mod records;
mod request_context;
mod response;
mod roles;
mod routes;
mod signing;
mod site;
mod submitted;
pub mod termination;
mod trained_model;
mod training_form;
mod units;
mod verification_form;
mod widgets;
mod withdrawal_form;

pub use host::{
    AgentError, AnswerEvent, AnswerSummary, ArrayRequest, CheckpointFit, FitMetrics, Gateway,
    JobPlan, LocalAgent, PredictedTable, PredictionRequest, PromptRequest, RequestedModel,
    ServiceChannel, TrainingRequest,
};
pub use membership::membership_claim;
pub use pages::owner_controls::WORKER_REPORTS;
pub use response::{error_response, security_middleware, unauthorized_response};
pub use routes::routes;
pub use site::Site;
