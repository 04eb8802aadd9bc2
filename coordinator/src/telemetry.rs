//! What operators see of a coordinator from outside: logs on stderr, traces over OTLP where an endpoint is configured,
//! and the page behind `/metrics` (in [`scrape`]).
//!
//! Standard output belongs to the ready line, so logs never go there.

mod census;
mod full;
mod happenings;
mod metrics;
mod registry;
pub(crate) mod scrape;

pub(crate) use metrics::Metrics;

use matrixai_telemetry::{Collector, ExportError, Traces};
use std::{
    io::{self, IsTerminal as _},
    path::Path,
};
use tracing::Level;
use tracing_subscriber::{
    EnvFilter, Layer as _, filter::Targets, layer::SubscriberExt as _, util::SubscriberInitExt as _,
};

/// Prefix of the targets whose spans are exported. Spans of the HTTP stack are left out: exporting makes HTTP spans
/// of its own, which would be exported again without end.
const OWN_TARGETS: &str = "matrixai";

/// Why telemetry could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum TelemetryError {
    /// The level or filter of the configuration is not one.
    #[error("log filter {filter:?}: {what}; write a level (info, debug) or a list such as \"info,matrixai=debug\"")]
    Filter {
        /// The filter as configured.
        filter: String,
        /// What the parser said.
        what: String,
    },
    /// The OTLP endpoint cannot be used.
    #[error(transparent)]
    Endpoint(#[from] ExportError),
}

/// Logging and tracing of this process; ends with [`Telemetry::shutdown`].
#[derive(Debug)]
pub(crate) struct Telemetry {
    traces: Option<Traces>,
}

impl Telemetry {
    /// Starts logging to stderr and, where there is a collector, exporting traces to it.
    ///
    /// `filter` is a level or an env-filter list. Must be called inside the tokio runtime, since the exporter's
    /// connection lives there. A process that already has a subscriber (a test, an embedding) keeps it.
    ///
    /// # Errors
    /// [`TelemetryError`] names the setting that is wrong.
    pub(crate) fn start(filter: &str, collector: Option<&Collector>, data: &Path) -> Result<Self, TelemetryError> {
        let levels = EnvFilter::try_new(filter)
            .map_err(|error| TelemetryError::Filter { filter: filter.to_owned(), what: error.to_string() })?;
        let traces = collector.map(|to| Traces::start(to, "matrixai-coordinator", Some(data))).transpose()?;
        let exported = traces.as_ref().map(|traces| {
            tracing_opentelemetry::layer()
                .with_tracer(traces.tracer())
                .with_filter(Targets::new().with_target(OWN_TARGETS, Level::DEBUG))
        });
        let colours = io::stderr().is_terminal();
        let stderr = tracing_subscriber::fmt::layer().with_writer(io::stderr).with_ansi(colours).with_filter(levels);
        if tracing_subscriber::registry().with(exported).with(stderr).try_init().is_err() {
            tracing::debug!("this process has a subscriber already: the coordinator uses it");
        }
        Ok(Self { traces })
    }

    /// Sends the last spans.
    pub(crate) async fn shutdown(self) {
        if let Some(traces) = self.traces {
            traces.shutdown().await;
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_wrong_filter_is_named() {
        let filter = Telemetry::start("matrixai=loud", None, Path::new("data")).unwrap_err().to_string();
        assert!(filter.contains("matrixai=loud"), "{filter}");
    }
}
