//! The section `[telemetry]`: who may watch this worker.

use matrixai_transport::settings::ConfigError;
use serde::Deserialize;
use std::path::PathBuf;

/// Metrics and traces; whatever is empty is off.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Watching {
    /// `host:port` at which `/metrics` is served.
    pub metrics: String,
    /// The certificate (PEM) that is shown there.
    pub metrics_cert: PathBuf,
    /// Its private key.
    pub metrics_key: PathBuf,
    /// OTLP endpoint (gRPC).
    pub otlp_endpoint: String,
    /// Certificate (PEM) of who vouches for it.
    pub otlp_ca: PathBuf,
}

impl Watching {
    pub(super) fn validate(&self) -> Result<(), ConfigError> {
        if self.metrics_cert.as_os_str().is_empty() == self.metrics_key.as_os_str().is_empty() {
            return Ok(());
        }
        let what = "and telemetry.metrics_cert go together: set both or neither".to_owned();
        Err(ConfigError::Value { key: "telemetry.metrics_key", what })
    }
}
