//! What coordinators, workers and the command line share in order to be watched: one trace for each job ([`JobSpan`]), the way to a
//! collector ([`Traces`]), and pages for Prometheus ([`Sheet`], [`MetricsServer`]).
//!
//! It is given numbers and constant words only, so nothing that a user wrote can leave through it.

mod export;
mod job;
mod process;
mod server;
mod sheet;

pub use export::{Collector, ExportError, Traces};
pub use job::JobSpan;
pub use server::{MetricsServer, PemFiles, ServeError};
pub use sheet::Sheet;
