//! Exports the spans that a subcommand records to an OpenTelemetry collector.

use crate::output;
use matrixai_telemetry::{Collector, Traces};
use std::path::Path;

/// Runs a subcommand and exports its spans if the environment names a collector. A tracing failure
/// never fails the subcommand.
pub(crate) async fn with_trace_export<T>(subcommand: impl Future<Output = T>) -> T {
    let started = Collector::configured("", Path::new(""))
        .map(|collector| Traces::start(&collector, "matrixai-cli", None));
    let traces = started.and_then(|traces| {
        traces.inspect_err(|error| output::note(&format!("cannot export traces: {error}"))).ok()
    });
    let done = subcommand.await;
    if let Some(traces) = traces {
        traces.shutdown().await;
    }
    done
}
