//! Observability shared by coordinators, workers and the command line: one trace per job
//! ([`JobSpan`]), export to an OpenTelemetry collector ([`Traces`]), and Prometheus metrics
//! ([`MetricsPage`], [`MetricsServer`]).
//!
//! The API accepts only numbers and static strings, so user-supplied text cannot leak through
//! telemetry.

mod export;
mod job;
mod metrics_page;
mod process;
mod server;

pub use export::{Collector, ExportError, Traces};
pub use job::JobSpan;
pub use metrics_page::MetricsPage;
pub use server::{MetricsServer, PemFiles, ServeError};
