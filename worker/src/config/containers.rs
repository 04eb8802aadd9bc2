//! Settings of containers: whose run here, whom they reach, and how much disk they get.

use super::{ConfigError, Programs, listed};
use matrixai_images::Network;
use serde::{Deserialize, Deserializer, de::IntoDeserializer as _};
use std::path::PathBuf;

/// See `[containers]` in [`super::DEFAULTS`].
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Containers {
    /// Whose containers run; none: those whose programs do.
    #[serde(deserialize_with = "whose")]
    pub whose: Option<Programs>,
    /// Whose of them may reach the internet.
    pub internet: Programs,
    /// Registries that layers are pulled from.
    #[serde(deserialize_with = "listed")]
    pub registries: Vec<String>,
    /// Networks of the host that containers and pulls may reach all the same.
    #[serde(deserialize_with = "networks")]
    pub open_networks: Vec<Network>,
    /// Further networks that they must not reach.
    #[serde(deserialize_with = "networks")]
    pub closed_networks: Vec<Network>,
    /// `NAME=VALUE` for all containers.
    #[serde(deserialize_with = "listed")]
    pub env: Vec<String>,
    /// The runtime's program; empty to look for it.
    pub crun: PathBuf,
    /// The socket of Docker or Podman, to run them instead; empty for none.
    pub engine: PathBuf,
    /// Has no effect. It is accepted because released settings have it.
    pub old_crun: bool,
    /// Folders of CDI files.
    #[serde(deserialize_with = "listed")]
    pub cdi: Vec<String>,
    /// Most bytes of public layers, and of each account's own.
    pub layers_bytes_max: u64,
    /// Most bytes that a task writes whose job asks for no disk.
    pub disk_bytes_max: u64,
    /// Most bytes of an account's cache, and of each of its environments.
    pub cache_bytes_max: u64,
    /// Most processes and threads in one container.
    pub processes_max: u32,
}

impl Containers {
    pub(super) fn validate(&self) -> Result<(), ConfigError> {
        let wrong = |key, what: &str| Err(ConfigError::Value { key, what: what.to_owned() });
        if self.env.iter().any(|variable| variable.find('=').is_none_or(|at| at == 0)) {
            return wrong("containers.env", "write NAME=VALUE");
        }
        let limits = [
            ("containers.layers_bytes_max", self.layers_bytes_max),
            ("containers.disk_bytes_max", self.disk_bytes_max),
            ("containers.cache_bytes_max", self.cache_bytes_max),
            ("containers.processes_max", self.processes_max.into()),
        ];
        limits.into_iter().find(|(_, most)| *most == 0).map_or(Ok(()), |(key, _)| wrong(key, "must be above 0"))
    }
}

fn whose<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Programs>, D::Error> {
    let text = String::deserialize(from)?;
    (!text.is_empty()).then(|| Programs::deserialize(text.into_deserializer())).transpose()
}

fn networks<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Network>, D::Error> {
    listed(from)?.iter().map(|text| text.parse().map_err(serde::de::Error::custom)).collect()
}
