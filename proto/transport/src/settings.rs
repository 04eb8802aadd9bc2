//! Loads a process's configuration in layers: the built-in defaults, the user's file, `MATRIXAI__`
//! environment variables, and flags.

use config::{Config, Environment, File, FileFormat, Map};
use serde::de::DeserializeOwned;
use std::path::Path;

/// The prefix of all configuration environment variables.
const PREFIX: &str = "MATRIXAI";

/// Environment variables, by name.
pub type Variables = Map<String, String>;

/// The reason that a configuration was rejected.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file is not valid TOML, or a key is unknown or has a value of the wrong type.
    #[error("configuration: {0}")]
    Layers(#[from] config::ConfigError),
    /// A setting has an invalid value.
    #[error("configuration key {key}: {what}")]
    Value {
        /// The dotted name of the setting that has the invalid value.
        key: &'static str,
        /// A description of the problem with the setting, and its remedy.
        what: String,
    },
}

/// Loads all layers, with later ones overriding earlier ones. `defaults` is TOML, and `flags` are
/// dotted keys with their values. If `variables` is `None`, the process's environment is used.
///
/// # Errors
/// Returns [`ConfigError::Layers`], which names the key, and the file if there is one.
pub fn layered<T: DeserializeOwned>(
    defaults: &str,
    file: Option<&Path>,
    variables: Option<Variables>,
    flags: &[(&str, String)],
) -> Result<T, ConfigError> {
    let mut layers = Config::builder().add_source(File::from_str(defaults, FileFormat::Toml));
    if let Some(path) = file {
        layers = layers.add_source(File::from(path).format(FileFormat::Toml));
    }
    let environment = Environment::with_prefix(PREFIX).prefix_separator("__").separator("__");
    layers = layers.add_source(environment.source(variables));
    for (key, value) in flags {
        layers = layers.set_override(key, value.as_str())?;
    }
    Ok(layers.build()?.try_deserialize()?)
}
