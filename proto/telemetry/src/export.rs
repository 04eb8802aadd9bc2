//! Exports spans to an OpenTelemetry collector in batches, using OTLP over gRPC. If the collector
//! is slow or unreachable, spans are dropped and no work is delayed.

use crate::job;
use opentelemetry::{KeyValue, trace::TracerProvider as _};
use opentelemetry_otlp::{
    SpanExporter, WithExportConfig as _, WithTonicConfig as _,
    tonic_types::transport::{Certificate, ClientTlsConfig},
};
use opentelemetry_sdk::{
    Resource,
    trace::{SdkTracer, SdkTracerProvider},
};
use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

/// The time that shutdown waits for the remaining spans to be sent.
const FLUSH_WAIT: Duration = Duration::from_secs(3);
/// How long one export may take before its spans are dropped.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// An error in the configuration of the trace collector.
#[derive(Debug, thiserror::Error)]
#[error("OTLP endpoint {endpoint}: {reason}")]
pub struct ExportError {
    endpoint: String,
    reason: String,
}

/// The OpenTelemetry collector that receives traces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Collector {
    endpoint: String,
    /// The CA certificate that verifies an `https` endpoint, or `None` to use the system's root
    /// certificates.
    ca: Option<PathBuf>,
}

impl Collector {
    /// Returns the collector from the settings, falling back to the standard OpenTelemetry
    /// environment variables for empty settings. Returns `None` if no endpoint is configured.
    pub fn configured(endpoint: &str, ca: &Path) -> Option<Self> {
        Self::resolve(endpoint, ca, |name| std::env::var(name).ok())
    }

    fn resolve(
        endpoint: &str,
        ca: &Path,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Option<Self> {
        let first = |configured: &str, name: &str| {
            let from_env = ["TRACES_", ""]
                .into_iter()
                .filter_map(|of| variable(&format!("OTEL_EXPORTER_OTLP_{of}{name}")));
            let all = std::iter::once(configured.to_owned()).chain(from_env);
            all.map(|text| text.trim().to_owned()).find(|text| !text.is_empty())
        };
        let ca = first(&ca.to_string_lossy(), "CERTIFICATE").map(PathBuf::from);
        Some(Self { endpoint: first(endpoint, "ENDPOINT")?, ca })
    }

    fn exporter(&self) -> Result<SpanExporter, String> {
        let mut builder = SpanExporter::builder()
            .with_tonic()
            .with_endpoint(&self.endpoint)
            .with_timeout(EXPORT_TIMEOUT);
        if self.endpoint.starts_with("https:") {
            builder = builder.with_tls_config(match &self.ca {
                Some(ca) => {
                    let pem =
                        fs::read(ca).map_err(|error| format!("read {}: {error}", ca.display()))?;
                    ClientTlsConfig::new().ca_certificate(Certificate::from_pem(pem))
                }
                None => ClientTlsConfig::new().with_enabled_roots(),
            });
        }
        builder.build().map_err(|error| error.to_string())
    }
}

/// The exporter of this process's spans. Call [`Traces::shutdown`] to flush and stop it.
#[derive(Debug)]
pub struct Traces(SdkTracerProvider);

impl Traces {
    /// Starts exporting spans. The name of the data directory, if given, becomes the service
    /// instance ID. This function must be called inside the Tokio runtime, which drives the
    /// connection.
    ///
    /// # Errors
    /// Fails if the endpoint or the certificate is invalid. No connection is attempted yet.
    pub fn start(
        collector: &Collector,
        service: &'static str,
        data: Option<&Path>,
    ) -> Result<Self, ExportError> {
        let exporter = collector
            .exporter()
            .map_err(|reason| ExportError { endpoint: collector.endpoint.clone(), reason })?;
        let instance =
            data.and_then(Path::file_name).map(|name| name.to_string_lossy().into_owned());
        let resource = Resource::builder()
            .with_service_name(service)
            .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")))
            .with_attributes(instance.map(|name| KeyValue::new("service.instance.id", name)))
            .build();
        let provider =
            SdkTracerProvider::builder().with_batch_exporter(exporter).with_resource(resource);
        let traces = Self(provider.with_id_generator(job::JobIdGenerator).build());
        job::install_tracer(traces.tracer());
        Ok(traces)
    }

    /// Returns a tracer for spans that do not belong to a job.
    pub fn tracer(&self) -> SdkTracer {
        self.0.tracer("matrixai")
    }

    /// Sends the last spans and closes the exporter.
    pub async fn shutdown(self) {
        // Shutdown blocks, so it must not run on a thread that drives the exporter's connection.
        match tokio::task::spawn_blocking(move || self.0.shutdown_with_timeout(FLUSH_WAIT)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(%error, "the last traces could not be sent"),
            Err(error) => tracing::warn!(%error, "the trace exporter did not stop"),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::JobSpan;

    fn at(endpoint: &str, ca: &str) -> Collector {
        Collector::resolve(endpoint, Path::new(ca), |_| None).unwrap()
    }

    #[test]
    fn settings_take_precedence_over_the_environment() {
        let from_env = |name: &str| match name {
            "OTEL_EXPORTER_OTLP_ENDPOINT" => Some("https://there:4317".to_owned()),
            "OTEL_EXPORTER_OTLP_CERTIFICATE" => Some("all.pem".to_owned()),
            "OTEL_EXPORTER_OTLP_TRACES_CERTIFICATE" => Some("traces.pem".to_owned()),
            _ => None,
        };
        let named = |endpoint, ca| Collector::resolve(endpoint, Path::new(ca), from_env).unwrap();
        assert_eq!(named("http://here:4317", "own.pem"), at("http://here:4317", "own.pem"));
        assert_eq!(named("", ""), at("https://there:4317", "traces.pem"));
        assert_eq!(Collector::resolve(" ", Path::new("own.pem"), |_| None), None);
    }

    #[tokio::test]
    async fn wrong_settings_are_named() {
        let error_for =
            |endpoint, ca| Traces::start(&at(endpoint, ca), "test", None).unwrap_err().to_string();
        assert!(error_for("not an address", "").contains("not an address"));
        assert!(error_for("https://localhost:4317", "/missing/ca.pem").contains("/missing/ca.pem"));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn shutdown_ends_though_the_collector_never_answers() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let traces = Traces::start(
            &at(&format!("http://{}", silent.local_addr().unwrap()), ""),
            "test",
            None,
        )
        .unwrap();
        JobSpan::begin([1; 20], "waits").unwrap().end();
        tokio::time::timeout(FLUSH_WAIT * 10, traces.shutdown()).await.unwrap();
    }
}
