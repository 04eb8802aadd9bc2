//! The `[telemetry]` section of the worker's settings.

use matrixai_transport::settings::ConfigError;
use serde::Deserialize;
use std::path::PathBuf;

/// The settings for metrics and traces. An empty address disables the feature.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WorkerTelemetry {
    /// The `host:port` at which `/metrics` is served.
    pub metrics: String,
    /// The PEM certificate of the metrics endpoint.
    pub metrics_cert: PathBuf,
    /// The private key of the metrics certificate.
    pub metrics_key: PathBuf,
    /// The OTLP (gRPC) endpoint to which traces are exported.
    pub otlp_endpoint: String,
    /// The PEM certificate of the CA that signed the OTLP endpoint's certificate.
    pub otlp_ca: PathBuf,
}

impl WorkerTelemetry {
    pub(super) fn validate(&self) -> Result<(), ConfigError> {
        if self.metrics_cert.as_os_str().is_empty() == self.metrics_key.as_os_str().is_empty() {
            return Ok(());
        }
        let what = "and telemetry.metrics_cert go together: set both or neither".to_owned();
        Err(ConfigError::Value { key: "telemetry.metrics_key", what })
    }
}
