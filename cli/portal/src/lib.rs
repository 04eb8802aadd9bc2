//! The portal, which is an organisation's service for single sign-on and notifications
//! (`docs/decisions/0076-portal.md`).
//!
//! The portal is an ordinary client of the cluster. It is the only place that holds names, e-mail
//! addresses and webhook secrets, so these can be erased, unlike anything in the ledger.
//!
//! | Module | Purpose |
//! |---|---|
//! | [`api`], [`PortalClient`] | The messages of the HTTP API, and its client. |
//! | `sso` | Exchanges a sign-on at an OpenID Connect provider for a short-lived delegated key. |
//! | `notify` | Derives notifications from the cluster's lists, and delivers them from an outbox. |
//! | `store` | The SQLite database. |
//! | `health`, `metrics` | The answers of `/health` and `/metrics`. |
//! | [`people`] | The operator's commands about the people who have signed on. |
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests may unwrap"))]

pub mod api;
mod client;
mod cursor;
mod errors;
mod health;
mod http;
mod ledger;
mod metrics;
mod notify;
pub mod people;
mod service;
mod settings;
mod shared;
mod sso;
mod store;
mod support;

pub use client::PortalClient;
pub use service::Portal;
pub use settings::Settings;
pub use shared::PortalLog;

use support::{blocking, clock_ms, code_digest, lock, plain, random, random_code, refusal};
