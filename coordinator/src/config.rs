//! The coordinator's settings, layered in this order: the built-in `default.toml`, the operator's
//! file, `MATRIXAI__` environment variables, and flags. An unknown key is an error, because a
//! misspelt limit that is silently ignored causes an outage later.

mod chain;
mod public;

pub use chain::{ChainConfig, ChainUrl};
pub use public::PublicConfig;

use crate::tokens::{
    files::ManagedFiles,
    token::{JoinToken, TokenText},
};
use matrixai_buckets::S3Location;
use matrixai_state::{genesis::NODES_MAX, rules};
pub use matrixai_transport::settings::ConfigError;
use matrixai_transport::{
    HostPort, NodeTlsFiles, TlsFiles, is_loopback,
    settings::{Variables, layered},
};
use serde::{Deserialize, Deserializer};
use std::{
    net::{SocketAddr, ToSocketAddrs as _},
    path::{Path, PathBuf},
};

/// The default settings file, which documents every setting.
pub const DEFAULTS: &str = include_str!("default.toml");
/// The maximum number of coordinator addresses in the `join` or `introduce` setting.
const JOIN_MAX: usize = 64;

/// The complete configuration of a coordinator.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// The data directory, which holds everything that this coordinator stores.
    pub data: PathBuf,
    /// The `host` or `host:port` at which other machines reach this coordinator. The port is that
    /// of the gRPC server. If empty, the listen addresses are used.
    pub advertise: String,
    /// The size of the new cluster for which this coordinator creates a CA; 0 creates none.
    pub new_cluster: usize,
    /// Whether the ready line includes join tokens for a new cluster. This is not a setting,
    /// because the output of a service goes to a log.
    #[serde(skip)]
    pub prints_tokens: bool,
    /// The join token with which this coordinator obtains its certificate; empty for none.
    pub token: TokenText,
    /// The `host:port` addresses of coordinators of the cluster to join. They are needed only on
    /// the first start, and empty for a new cluster.
    #[serde(deserialize_with = "addresses")]
    pub join: Vec<String>,
    /// The `host:port` addresses of coordinators to ask for the current member list, for a node
    /// that was offline while all the members it knows were replaced.
    #[serde(deserialize_with = "addresses")]
    pub introduce: Vec<String>,
    /// The version of the protocol rules that the operator accepts; 0 accepts that of the installed
    /// release.
    pub rules: u32,
    /// The servers' listen addresses.
    pub listen: ListenConfig,
    /// The TLS certificates and key.
    pub tls: TlsConfig,
    /// The addresses and the web certificate that users see.
    pub public: PublicConfig,
    /// The relay for streams to running tasks.
    pub relay: RelayConfig,
    /// The logging settings.
    pub log: LogConfig,
    /// The trace export settings.
    pub telemetry: TelemetryConfig,
    /// The artifact store's limits.
    pub artifacts: ArtifactsConfig,
    /// The S3 bucket for artifacts and sealed history.
    pub bucket: BucketConfig,
    /// The chain node of a backed network.
    pub chain: ChainConfig,
    /// The snapshot schedule and the length of the retained log.
    pub snapshots: SnapshotsConfig,
    /// The retention of the log archive.
    pub archive: ArchiveConfig,
    /// The rate limit for keys that have no account yet.
    pub strangers: UnknownKeyLimits,
}

/// The `host:port` address of each server. With port 0, a free port is chosen once and then reused.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ListenConfig {
    /// The address of the gRPC server.
    pub grpc: String,
    /// The address of the web server.
    pub web: String,
    /// The maximum number of connections from one client address to each server; 0 allows a fair
    /// share of the free slots.
    pub connections_per_address: usize,
}

/// The PEM files that both servers and all outgoing connections use for TLS. Either all are set, or
/// none for plaintext on loopback.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TlsConfig {
    /// The certificate of the cluster's CA.
    pub ca: PathBuf,
    /// This coordinator's certificate.
    pub cert: PathBuf,
    /// The private key of this coordinator's certificate.
    pub key: PathBuf,
}

/// The settings of the relay for streams to running tasks.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RelayConfig {
    /// The relay's TCP and UDP port, on the gRPC server's interface.
    pub port: u16,
    /// The rate that all relayed streams of one account share, in Mbit/s; 0 disables the relay.
    pub account_mbit_per_s: u32,
    /// The `host:port` of a relay to use instead of this coordinator's own; empty for none.
    pub address: String,
}

/// The logging settings.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LogConfig {
    /// A log level or an env-filter expression.
    pub level: String,
}

/// The trace export settings.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TelemetryConfig {
    /// The OTLP (gRPC) endpoint that receives traces. If empty, the standard environment variable
    /// is used, if set.
    pub otlp_endpoint: String,
    /// The CA certificate (PEM) that verifies the endpoint. If empty, the system's root
    /// certificates are used.
    pub otlp_ca: PathBuf,
}

/// The artifact store's limits.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ArtifactsConfig {
    /// The maximum total size of the artifacts on this coordinator's disk, in bytes.
    pub bytes_max: u64,
    /// The amount by which the evidence of disputes may exceed that size, in bytes.
    pub evidence_bytes: u64,
    /// The number of days after which an unreferenced artifact is deleted; 0 keeps everything.
    pub keep_days: u32,
}

/// The S3 bucket for artifacts and sealed history.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BucketConfig {
    /// The bucket and a prefix in it. Without one, everything stays on the local disk.
    #[serde(deserialize_with = "bucket_url")]
    pub url: Option<S3Location>,
    /// The time in seconds after which an unchanged file of records or of the archive leaves the disk.
    pub history_after_s: u64,
}

fn bucket_url<'de, D: Deserializer<'de>>(from: D) -> Result<Option<S3Location>, D::Error> {
    let url = String::deserialize(from)?;
    (!url.is_empty()).then(|| url.parse()).transpose().map_err(serde::de::Error::custom)
}

/// The snapshot schedule and the length of the log retained before the newest snapshot.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SnapshotsConfig {
    /// A snapshot is taken after this many bytes of log.
    pub log_bytes: u64,
    /// A snapshot is also taken after this many log entries.
    pub log_entries: u64,
    /// The number of entries retained before the newest snapshot, for members that were briefly
    /// offline.
    pub tail_entries: u64,
}

/// The retention settings of the log archive.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ArchiveConfig {
    /// The number of newest archive files kept on this coordinator's disk; 0 keeps all.
    pub segments_kept: u64,
}

/// The rate limit shared by all keys that have no account yet, whose envelopes open an account for
/// free.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UnknownKeyLimits {
    /// The sustained rate at which keys without an account may submit envelopes, per second; 0
    /// disables the limit.
    pub per_s: u32,
    /// The maximum number of envelopes that keys without an account may submit in a burst.
    pub burst: u32,
}

impl Config {
    /// Loads the configuration from all layers. `flags` are dotted keys with their values, e.g.
    /// `("listen.grpc", "0.0.0.0:7600")`.
    ///
    /// # Errors
    /// Returns a [`ConfigError`] that names the key, and the file if there is one.
    pub fn load(file: Option<&Path>, flags: &[(&str, String)]) -> Result<Self, ConfigError> {
        Self::layered(file, None, flags)
    }

    fn layered(
        file: Option<&Path>,
        variables: Option<Variables>,
        flags: &[(&str, String)],
    ) -> Result<Self, ConfigError> {
        let mut config: Self = layered(DEFAULTS, file, variables, flags)?;
        config.validate_provisioning()?;
        config.default_to_managed_certificates();
        config.validate()?;
        Ok(config)
    }

    /// Returns the default settings with the given data directory and port 0 on loopback, for
    /// embedding and tests.
    ///
    /// # Errors
    /// Fails like [`Config::load`].
    pub fn local(data: &Path) -> Result<Self, ConfigError> {
        let flags = [
            ("data", data.display().to_string()),
            ("listen.grpc", "127.0.0.1:0".to_owned()),
            ("listen.web", "127.0.0.1:0".to_owned()),
        ];
        Self::layered(None, Some(Variables::new()), &flags)
    }

    /// Validates `new_cluster` and `token`. No message quotes the token.
    fn validate_provisioning(&self) -> Result<(), ConfigError> {
        let invalid = |key, what: &str| Err(ConfigError::Value { key, what: what.to_owned() });
        let has_token = !self.token.0.is_empty();
        if has_token && self.join_token().is_none() {
            return invalid("token", "is not a valid join token: copy the whole token again");
        }
        if self.new_cluster > NODES_MAX {
            return invalid("new_cluster", &format!("a cluster has at most {NODES_MAX} members"));
        }
        if self.new_cluster > 0 && (has_token || !self.join.is_empty()) {
            return invalid(
                "new_cluster",
                "is for the first coordinator, which joins no other one",
            );
        }
        if (has_token || self.new_cluster > 0) && self.has_tls_settings() {
            return invalid(
                if has_token { "token" } else { "new_cluster" },
                "is an alternative to your own certificates: remove the tls settings, the --tls \
                 options and the variable MATRIXAI_TLS_CA",
            );
        }
        Ok(())
    }

    fn has_tls_settings(&self) -> bool {
        [&self.tls.ca, &self.tls.cert, &self.tls.key]
            .iter()
            .any(|path| !path.as_os_str().is_empty())
    }

    /// Uses the certificates in the data directory if they exist or are about to, unless the
    /// operator names others.
    fn default_to_managed_certificates(&mut self) {
        let ManagedFiles { ca, cert, key, .. } = ManagedFiles::of(&self.data);
        let is_managed = self.new_cluster > 0 || !self.token.0.is_empty() || cert.exists();
        if is_managed && !self.has_tls_settings() {
            self.tls = TlsConfig { ca, cert, key };
        }
    }

    /// Whether the coordinator uses the certificates in its data directory.
    pub(crate) fn has_managed_certificates(&self) -> bool {
        self.tls.cert == ManagedFiles::of(&self.data).cert
    }

    /// Returns the join token, if one is set.
    pub(crate) fn join_token(&self) -> Option<JoinToken> {
        JoinToken::parse(&self.token.0)
    }

    fn validate(&self) -> Result<(), ConfigError> {
        if self.data.as_os_str().is_empty() {
            let what = "is missing: set it to the directory in which this coordinator stores its \
                        data"
                .to_owned();
            return Err(ConfigError::Value { key: "data", what });
        }
        if !self.relay.address.is_empty() {
            validate_addresses("relay.address", std::slice::from_ref(&self.relay.address))?;
        }
        let grpc = resolve("listen.grpc", &self.listen.grpc)?;
        let web = resolve("listen.web", &self.listen.web)?;
        if grpc.port() != 0 && grpc.port() == web.port() {
            let what = format!(
                "port {} is already used by listen.grpc: each server needs its own port",
                web.port()
            );
            return Err(ConfigError::Value { key: "listen.web", what });
        }
        let tls =
            [("tls.ca", &self.tls.ca), ("tls.cert", &self.tls.cert), ("tls.key", &self.tls.key)];
        let missing = tls.iter().find(|(_, path)| path.as_os_str().is_empty());
        match missing {
            None => {}
            Some((key, _)) if tls.iter().any(|(_, path)| !path.as_os_str().is_empty()) => {
                let what =
                    "is not set, but other tls settings are: TLS needs ca, cert and key".to_owned();
                return Err(ConfigError::Value { key, what });
            }
            Some(_) => {
                for (key, address) in [("listen.grpc", grpc), ("listen.web", web)] {
                    if !is_loopback(address.ip()) {
                        let what = format!(
                            "{address} can be reached from other machines, which needs TLS: use \
                             --new-cluster or --token, set tls.ca, tls.cert and tls.key (see \
                             `matrixai certs --help`), or listen on 127.0.0.1"
                        );
                        return Err(ConfigError::Value { key, what });
                    }
                }
            }
        }
        if !self.advertise.is_empty()
            && HostPort::parse_allowing_bare_ipv6(&self.advertise, 0)
                .is_none_or(|address| address.is_wildcard())
        {
            let what = format!(
                "{:?} is not an address that other machines can connect to: write HOST or \
                 HOST:PORT, such as c1.example.org, 192.0.2.1:7600 or [2001:db8::1]:7600",
                self.advertise
            );
            return Err(ConfigError::Value { key: "advertise", what });
        }
        self.public.validate(self.has_tls_settings())?;
        self.chain.validate()?;
        if self.rules != 0 && self.rules != rules::NEWEST {
            let newest = rules::NEWEST;
            let what = format!(
                "this release supports only version {newest} of the rules, not version {}: to \
                 stay on that version, keep the release that supports it",
                self.rules
            );
            return Err(ConfigError::Value { key: "rules", what });
        }
        validate_addresses("join", &self.join)?;
        validate_addresses("introduce", &self.introduce)?;
        if self.artifacts.bytes_max == 0 {
            let what = "must be at least 1, or no artifact could be stored".to_owned();
            return Err(ConfigError::Value { key: "artifacts.bytes_max", what });
        }
        if self.strangers.burst == 0 {
            let what = "must be at least 1, or nobody could open an account".to_owned();
            return Err(ConfigError::Value { key: "strangers.burst", what });
        }
        if self.snapshots.log_bytes == 0 || self.snapshots.log_entries == 0 {
            let what =
                "must be at least 1, or a snapshot would be taken after every entry".to_owned();
            let bytes = self.snapshots.log_bytes == 0;
            let key = if bytes { "snapshots.log_bytes" } else { "snapshots.log_entries" };
            return Err(ConfigError::Value { key, what });
        }
        Ok(())
    }

    /// Returns the newest version of the rules that this coordinator announces and applies.
    pub(crate) fn newest_rules(&self) -> u32 {
        if self.rules == 0 { rules::NEWEST } else { self.rules }
    }

    /// Returns the TLS files for the coordinator with this node key, or `None` if it uses
    /// plaintext.
    pub(crate) fn certificates(&self, node: [u8; 32]) -> Option<TlsFiles> {
        let TlsConfig { ca, cert, key } = self.tls.clone();
        let own = NodeTlsFiles { certificate: cert, key, node };
        (!ca.as_os_str().is_empty()).then_some(TlsFiles { ca, own: Some(own) })
    }

    /// Returns the addresses at which other machines reach the gRPC server and the web server,
    /// which are bound to `grpc` and `web`. Host names stay as they were typed, because
    /// certificates name them and their addresses may change.
    pub(crate) fn advertised(&self, grpc: SocketAddr, web: SocketAddr) -> [HostPort; 2] {
        if let Some(address) = HostPort::parse_allowing_bare_ipv6(&self.advertise, grpc.port()) {
            return [address.clone(), HostPort { port: web.port(), ..address }];
        }
        [(&self.listen.grpc, grpc), (&self.listen.web, web)].map(|(typed, bound)| {
            let typed = typed.rsplit_once(':').and_then(|(host, _)| HostPort::parse(host, 0));
            let host = typed.map_or_else(|| bound.ip().to_string(), |typed| typed.host);
            HostPort { host, port: bound.port() }
        })
    }
}

/// Validates a list of coordinator addresses.
fn validate_addresses(key: &'static str, addresses: &[String]) -> Result<(), ConfigError> {
    if addresses.len() > JOIN_MAX {
        let what =
            format!("lists {} coordinators, but at most {JOIN_MAX} are allowed", addresses.len());
        return Err(ConfigError::Value { key, what });
    }
    for address in addresses {
        let port = address
            .rsplit_once(':')
            .filter(|(host, _)| !host.is_empty())
            .map(|(_, port)| port.parse::<u16>());
        if !matches!(port, Some(Ok(1..))) {
            return Err(ConfigError::Value {
                key,
                what: format!("{address:?} is not of the form host:port"),
            });
        }
    }
    Ok(())
}

/// Deserialises either a list or a comma-separated string, because environment variables and flags
/// cannot hold lists.
fn addresses<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Either {
        List(Vec<String>),
        Text(String),
    }
    Ok(match Either::deserialize(from)? {
        Either::List(list) => list,
        Either::Text(text) => text
            .split(',')
            .map(str::trim)
            .filter(|part| !part.is_empty())
            .map(str::to_owned)
            .collect(),
    })
}

/// Resolves a `host:port` setting to its first socket address.
pub(crate) fn resolve(key: &'static str, address: &str) -> Result<SocketAddr, ConfigError> {
    let wrong = |what: String| ConfigError::Value {
        key,
        what: format!("{address:?}: {what}; write host:port"),
    };
    let mut found = address.to_socket_addrs().map_err(|error| wrong(error.to_string()))?;
    found.next().ok_or_else(|| wrong("does not resolve to any address".to_owned()))
}

#[cfg(test)]
mod tests;
