//! The way of spans to a collector: OTLP over gRPC, in batches. A collector that is slow or away loses spans and holds up no work.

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

/// How long a shutdown waits for the last spans to leave.
const FLUSH_WAIT: Duration = Duration::from_secs(3);
/// How long one export may take before its spans are dropped.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// A collector that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("OTLP endpoint {endpoint}: {what}")]
pub struct ExportError {
    endpoint: String,
    what: String,
}

/// Where traces go.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Collector {
    endpoint: String,
    /// Who vouches for it over `https`; none for the authorities of this machine.
    ca: Option<PathBuf>,
}

impl Collector {
    /// As the settings say, or where they are empty as the variables do that every program of OpenTelemetry reads. None if neither names one.
    pub fn named(endpoint: &str, ca: &Path) -> Option<Self> {
        Self::among(endpoint, ca, |name| std::env::var(name).ok())
    }

    fn among(endpoint: &str, ca: &Path, variable: impl Fn(&str) -> Option<String>) -> Option<Self> {
        let first = |configured: &str, name: &str| {
            let said = ["TRACES_", ""].into_iter().filter_map(|of| variable(&format!("OTEL_EXPORTER_OTLP_{of}{name}")));
            let all = std::iter::once(configured.to_owned()).chain(said);
            all.map(|text| text.trim().to_owned()).find(|text| !text.is_empty())
        };
        let ca = first(&ca.to_string_lossy(), "CERTIFICATE").map(PathBuf::from);
        Some(Self { endpoint: first(endpoint, "ENDPOINT")?, ca })
    }

    fn exporter(&self) -> Result<SpanExporter, String> {
        let mut builder =
            SpanExporter::builder().with_tonic().with_endpoint(&self.endpoint).with_timeout(EXPORT_TIMEOUT);
        if self.endpoint.starts_with("https:") {
            builder = builder.with_tls_config(match &self.ca {
                Some(ca) => {
                    let pem = fs::read(ca).map_err(|error| format!("read {}: {error}", ca.display()))?;
                    ClientTlsConfig::new().ca_certificate(Certificate::from_pem(pem))
                }
                None => ClientTlsConfig::new().with_enabled_roots(),
            });
        }
        builder.build().map_err(|error| error.to_string())
    }
}

/// The export of this process's spans; ends with [`Traces::shutdown`].
#[derive(Debug)]
pub struct Traces(SdkTracerProvider);

impl Traces {
    /// Starts it for the process that has this data folder, if it has one. Must be called inside the tokio runtime, since the
    /// connection lives there.
    ///
    /// # Errors
    /// When the address or the certificate cannot be used. Nothing is dialled yet.
    pub fn start(collector: &Collector, service: &'static str, data: Option<&Path>) -> Result<Self, ExportError> {
        let exporter =
            collector.exporter().map_err(|what| ExportError { endpoint: collector.endpoint.clone(), what })?;
        let instance = data.and_then(Path::file_name).map(|name| name.to_string_lossy().into_owned());
        let resource = Resource::builder()
            .with_service_name(service)
            .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")))
            .with_attributes(instance.map(|name| KeyValue::new("service.instance.id", name)))
            .build();
        let provider = SdkTracerProvider::builder().with_batch_exporter(exporter).with_resource(resource);
        let traces = Self(provider.with_id_generator(job::Ids).build());
        job::export_by(traces.tracer());
        Ok(traces)
    }

    /// For spans that belong to no job.
    pub fn tracer(&self) -> SdkTracer {
        self.0.tracer("matrixai")
    }

    /// Sends the last spans and closes the exporter.
    pub async fn shutdown(self) {
        // It blocks, and so must not be on a thread that carries its connection.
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
        Collector::among(endpoint, Path::new(ca), |_| None).unwrap()
    }

    #[test]
    fn what_is_configured_goes_before_the_environment() {
        let said = |name: &str| match name {
            "OTEL_EXPORTER_OTLP_ENDPOINT" => Some("https://there:4317".to_owned()),
            "OTEL_EXPORTER_OTLP_CERTIFICATE" => Some("all.pem".to_owned()),
            "OTEL_EXPORTER_OTLP_TRACES_CERTIFICATE" => Some("traces.pem".to_owned()),
            _ => None,
        };
        let named = |endpoint, ca| Collector::among(endpoint, Path::new(ca), said).unwrap();
        assert_eq!(named("http://here:4317", "own.pem"), at("http://here:4317", "own.pem"));
        assert_eq!(named("", ""), at("https://there:4317", "traces.pem"));
        assert_eq!(Collector::among(" ", Path::new("own.pem"), |_| None), None);
    }

    #[tokio::test]
    async fn wrong_settings_are_named() {
        let says = |endpoint, ca| Traces::start(&at(endpoint, ca), "test", None).unwrap_err().to_string();
        assert!(says("not an address", "").contains("not an address"));
        assert!(says("https://localhost:4317", "/missing/ca.pem").contains("/missing/ca.pem"));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn shutdown_ends_though_the_collector_never_answers() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let traces = Traces::start(&at(&format!("http://{}", silent.local_addr().unwrap()), ""), "test", None).unwrap();
        JobSpan::begin([1; 20], "waits").unwrap().end();
        tokio::time::timeout(FLUSH_WAIT * 10, traces.shutdown()).await.unwrap();
    }
}
