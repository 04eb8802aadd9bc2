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
    Layers(String),
    /// A setting has an invalid value.
    #[error("configuration key {key}: {what}")]
    Value {
        /// The dotted name of the setting that has the invalid value.
        key: &'static str,
        /// A description of the problem with the setting, and its remedy.
        what: String,
    },
}

impl From<config::ConfigError> for ConfigError {
    /// Keeps the position and the reason of an error, but not the text that it quotes. Settings such
    /// as `chain.url` and `token` are secrets, and a service's errors go to its log.
    fn from(error: config::ConfigError) -> Self {
        let message = error.to_string();
        Self::Layers(match error {
            config::ConfigError::FileParse { .. } => without_excerpt(&message),
            _ => without_string_value(&message),
        })
    }
}

/// Removes the excerpt of the file from a syntax error. Its lines start with `|` or `NUMBER |`.
fn without_excerpt(message: &str) -> String {
    let is_gutter = |letter: char| letter == ' ' || letter.is_ascii_digit();
    let is_excerpt = |line: &str| line.trim_start_matches(is_gutter).starts_with('|');
    let kept: Vec<&str> = message.lines().filter(|line| !is_excerpt(line)).collect();
    // The library puts the name of the file on a line of its own.
    kept.join(": ").replace(":  in ", " in ")
}

/// Removes the value from a type error of the form `invalid type: string "VALUE", expected …`.
fn without_string_value(message: &str) -> String {
    let removed = message.split_once("string \"").and_then(|(before, rest)| {
        let (_, expected) = rest.rsplit_once("\", expected")?;
        Some(format!("{before}string, expected{expected}"))
    });
    removed.unwrap_or_else(|| message.to_owned())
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
