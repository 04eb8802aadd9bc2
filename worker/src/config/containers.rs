//! Container settings: which accounts may run containers, their network access, and their disk
//! quotas.

use super::{Config, ConfigError, Programs, list_or_csv};
use crate::RUNS_PROGRAMS;
use matrixai_images::Network;
use serde::{Deserialize, Deserializer, de::IntoDeserializer as _};
use std::path::PathBuf;

/// The worker's container settings, which the section `[containers]` of [`super::DEFAULTS`]
/// documents.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Containers {
    /// The accounts whose containers may run. `None` means the same accounts as the `programs`
    /// setting.
    #[serde(deserialize_with = "whose")]
    pub whose: Option<Programs>,
    /// The accounts whose containers may reach the internet.
    pub internet: Programs,
    /// The registries from which the layers of container images may be pulled.
    #[serde(deserialize_with = "list_or_csv")]
    pub registries: Vec<String>,
    /// The networks that containers and image pulls may reach although they would otherwise be
    /// blocked.
    #[serde(deserialize_with = "networks")]
    pub open_networks: Vec<Network>,
    /// Additional networks that containers and image pulls must not reach.
    #[serde(deserialize_with = "networks")]
    pub closed_networks: Vec<Network>,
    /// Environment variables, as `NAME=VALUE`, set in all containers.
    #[serde(deserialize_with = "list_or_csv")]
    pub env: Vec<String>,
    /// The path of crun, or empty to search for it.
    pub crun: PathBuf,
    /// The socket of a Docker or Podman engine to use instead of crun, or empty for none.
    pub engine: PathBuf,
    /// This setting has no effect. It is accepted because released settings files contain it.
    pub old_crun: bool,
    /// The directories that contain Container Device Interface (CDI) files, which describe GPUs.
    #[serde(deserialize_with = "list_or_csv")]
    pub cdi: Vec<String>,
    /// The maximum size in bytes of the public layer cache, and of each account's private layer
    /// cache.
    pub layers_bytes_max: u64,
    /// The maximum number of bytes that a task may write if its job requests no disk space.
    pub disk_bytes_max: u64,
    /// The maximum size in bytes of an account's cache, and of each of its environments.
    pub cache_bytes_max: u64,
    /// The maximum number of processes and threads in one container.
    pub processes_max: u32,
}

impl Config {
    /// Returns these settings without the permissions for native programs and containers, if this
    /// operating system can run neither. The same file then works on every system.
    pub(crate) fn for_this_system(mut self) -> Self {
        if RUNS_PROGRAMS {
            return self;
        }
        if self.programs.max(self.containers.whose.unwrap_or(Programs::None)) != Programs::None {
            tracing::warn!(
                "the settings `programs` and `containers.whose` have no effect, because native \
                 programs and containers need a worker on Linux: this worker runs drilling, \
                 training, inference and WASI programs"
            );
        }
        (self.programs, self.containers.whose) = (Programs::None, None);
        self
    }
}

impl Containers {
    pub(super) fn validate(&self) -> Result<(), ConfigError> {
        let invalid = |key, what: &str| Err(ConfigError::Value { key, what: what.to_owned() });
        if self.env.iter().any(|variable| variable.find('=').is_none_or(|at| at == 0)) {
            return invalid("containers.env", "write NAME=VALUE");
        }
        let limits = [
            ("containers.layers_bytes_max", self.layers_bytes_max),
            ("containers.disk_bytes_max", self.disk_bytes_max),
            ("containers.cache_bytes_max", self.cache_bytes_max),
            ("containers.processes_max", self.processes_max.into()),
        ];
        limits
            .into_iter()
            .find(|(_, maximum)| *maximum == 0)
            .map_or(Ok(()), |(key, _)| invalid(key, "must be above 0"))
    }
}

fn whose<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Programs>, D::Error> {
    let text = String::deserialize(from)?;
    (!text.is_empty()).then(|| Programs::deserialize(text.into_deserializer())).transpose()
}

fn networks<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Network>, D::Error> {
    list_or_csv(from)?.iter().map(|text| text.parse().map_err(serde::de::Error::custom)).collect()
}
