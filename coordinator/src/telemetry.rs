//! The coordinator's observability: logs on stderr, traces over OTLP if an endpoint is configured,
//! and the `/metrics` page (in [`scrape`]).
//!
//! Standard output is reserved for the ready line, so logs never go there.

mod activity;
mod census;
mod full;
mod metrics;
mod registry;
mod reserve;
pub(crate) mod scrape;

pub(crate) use metrics::Metrics;

use matrixai_streams::QUIET_LIBRARIES;
use matrixai_telemetry::{Collector, ExportError, Traces};
use std::{
    io::{self, IsTerminal as _},
    path::Path,
};
use tracing::Level;
use tracing_subscriber::{
    EnvFilter, Layer as _, filter::Targets, layer::SubscriberExt as _, util::SubscriberInitExt as _,
};

/// The prefix of the tracing targets whose spans are exported. The HTTP stack's spans are excluded,
/// because exporting them would create more of them indefinitely.
const OWN_TARGETS: &str = "matrixai";
/// Hides raft-engine's warning of "Corruption" for the preallocated zeros at the end of a log that
/// was not closed. The consensus crate examines those bytes itself, and reports a torn write or
/// real damage.
const QUIET_LOG_RECOVERY: &str = "raft_engine::file_pipe_log::pipe_builder=error";
/// Keeps the level `trace` from applying to the HTTP client (`ureq` and `ureq_proto`). At that level it
/// logs whole requests, and so the API key in `chain.url` and the credentials of the bucket.
const QUIET_HTTP_CLIENT: &str = "ureq=error";

/// The reason that logging or tracing could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum TelemetryError {
    /// The configured log level or filter is invalid.
    #[error(
        "log filter {filter:?}: {what}; write a level (info, debug) or a list such as \
         \"info,matrixai=debug\""
    )]
    Filter {
        /// The filter as configured.
        filter: String,
        /// The parser's error message.
        what: String,
    },
    /// The OTLP endpoint cannot be used.
    #[error(transparent)]
    Endpoint(#[from] ExportError),
}

/// The logging and tracing of this process. [`Telemetry::shutdown`] flushes them.
#[derive(Debug)]
pub(crate) struct Telemetry {
    traces: Option<Traces>,
}

impl Telemetry {
    /// Starts logging to stderr and, if a collector is given, exporting traces to it.
    ///
    /// `filter` is a level or an env-filter expression. This must be called within the tokio
    /// runtime, which drives the exporter's connection. An existing subscriber, such as a test's or
    /// an embedding program's, is kept.
    ///
    /// # Errors
    /// Returns a [`TelemetryError`] that names the invalid setting.
    pub(crate) fn start(
        filter: &str,
        collector: Option<&Collector>,
        data: &Path,
    ) -> Result<Self, TelemetryError> {
        let levels = log_levels(filter)?;
        let traces = collector
            .map(|to| Traces::start(to, "matrixai-coordinator", Some(data)))
            .transpose()?;
        let exported = traces.as_ref().map(|traces| {
            tracing_opentelemetry::layer()
                .with_tracer(traces.tracer())
                .with_filter(Targets::new().with_target(OWN_TARGETS, Level::DEBUG))
        });
        let colours = io::stderr().is_terminal();
        let stderr = tracing_subscriber::fmt::layer()
            .with_writer(io::stderr)
            .with_ansi(colours)
            .with_filter(levels);
        if tracing_subscriber::registry().with(exported).with(stderr).try_init().is_err() {
            tracing::debug!(
                "this process already has a tracing subscriber, so the coordinator uses it"
            );
        }
        Ok(Self { traces })
    }

    /// Flushes the remaining spans.
    pub(crate) async fn shutdown(self) {
        if let Some(traces) = self.traces {
            traces.shutdown().await;
        }
    }
}

/// Parses the configured filter, which can override the defaults for a library by naming it.
fn log_levels(filter: &str) -> Result<EnvFilter, TelemetryError> {
    let directives = [QUIET_LIBRARIES, QUIET_LOG_RECOVERY, QUIET_HTTP_CLIENT, filter].join(",");
    EnvFilter::try_new(directives).map_err(|error| TelemetryError::Filter {
        filter: filter.to_owned(),
        what: error.to_string(),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_wrong_filter_is_named() {
        let filter =
            Telemetry::start("matrixai=loud", None, Path::new("data")).unwrap_err().to_string();
        assert!(filter.contains("matrixai=loud"), "{filter}");
    }

    #[test]
    fn the_level_trace_does_not_log_the_requests_of_the_http_client() {
        let subscriber = tracing_subscriber::registry().with(log_levels("trace").unwrap());
        tracing::subscriber::with_default(subscriber, || {
            assert!(tracing::enabled!(Level::TRACE));
            assert!(!tracing::enabled!(target: "ureq::run", Level::DEBUG));
            assert!(!tracing::enabled!(target: "ureq_proto::util", Level::TRACE));
        });
    }
}
