//! The web pages on which people buy, sell and share (`docs/decisions/0039-pages.md`).
//!
//! They know a cluster by its public RPCs alone, so one site has two hosts. A coordinator serves it to everybody, and the key that signs
//! is in each visitor's browser. `matrixai open` serves it to its own user, and signs with that user's key file as the [`Keeper`].

mod acting;
mod answer;
mod assets;
mod capability;
mod changes;
mod chart;
mod confirm;
mod deeds;
mod downloads;
mod drafts;
pub mod ending;
mod evaluation;
pub mod flow;
mod form;
mod frame;
mod host;
mod html;
pub mod money;
mod output;
mod pages;
mod parts;
mod predictions;
mod problem;
mod records;
mod routes;
mod site;
mod submitted;
mod units;
mod visit;
mod widgets;
mod wish;

pub use answer::{guarded, refusal};
pub use host::{CheckpointFit, Fit, Gateway, Keeper, VerbFailure, Wire};
pub use pages::owning::WORKER_REPORTS;
pub use routes::routes;
pub use site::Site;
