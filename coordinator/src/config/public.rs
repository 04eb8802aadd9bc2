//! The settings that say how users reach a coordinator, where that differs from how its peers do.

use matrixai_transport::{HostPort, settings::ConfigError};
use serde::Deserialize;
use std::path::PathBuf;

const HTTPS_PORT: u16 = 443;

/// The addresses, the certificate and the programs that users see. Each setting may be empty.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PublicConfig {
    /// The URL of the web pages, as `https://HOST[:PORT]`.
    pub url: String,
    /// The `host:port` that the web pages give to clients and workers.
    pub grpc: String,
    /// The web server's certificate chain, from any CA.
    pub web_cert: PathBuf,
    /// The private key of the web server's certificate.
    pub web_key: PathBuf,
    /// The directory with the programs that the web server offers for each platform.
    pub release_bundle: PathBuf,
}

impl PublicConfig {
    /// Validates the settings of a coordinator that does or does not use TLS.
    pub(super) fn validate(&self, has_tls: bool) -> Result<(), ConfigError> {
        let invalid = |key, what: String| Err(ConfigError::Value { key, what });
        if !self.url.is_empty() && self.web_address().is_none() {
            let what =
                format!("{:?} must have the form https://HOST[:PORT], without a path", self.url);
            return invalid("public.url", what);
        }
        if !self.grpc.is_empty() && self.grpc_address().is_none() {
            return invalid("public.grpc", format!("{:?} is not of the form host:port", self.grpc));
        }
        let is_set = |path: &PathBuf| !path.as_os_str().is_empty();
        let (key, what) = match (is_set(&self.web_cert), is_set(&self.web_key)) {
            (true, false) => ("public.web_key", "is not set, but the web certificate is"),
            (false, true) => ("public.web_cert", "is not set, but the web certificate's key is"),
            (true, true) if !has_tls => (
                "public.web_cert",
                "is only for a cluster with TLS: use --new-cluster, --token or the tls settings",
            ),
            (true, true) | (false, false) => return Ok(()),
        };
        invalid(key, what.to_owned())
    }

    /// Returns the URL of the web pages without a final slash, or an empty string.
    pub(crate) fn base_url(&self) -> &str {
        self.url.strip_suffix('/').unwrap_or(&self.url)
    }

    /// Returns the hosts of the public addresses, which a managed certificate names too.
    pub(crate) fn hosts(&self) -> impl Iterator<Item = String> {
        self.web_address().into_iter().chain(self.grpc_address()).map(|address| address.host)
    }

    fn web_address(&self) -> Option<HostPort> {
        HostPort::parse(self.base_url().strip_prefix("https://")?, HTTPS_PORT)
    }

    fn grpc_address(&self) -> Option<HostPort> {
        HostPort::parse(&self.grpc, 0).filter(|address| address.port != 0)
    }
}
