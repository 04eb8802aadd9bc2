//! The settings of the chain node through which a coordinator of a backed network reads the chain.

use matrixai_chain::ChainNode;
use matrixai_transport::settings::ConfigError;
use serde::Deserialize;
use std::{fmt, ops::RangeInclusive, time::Duration};

const POLL_INTERVALS_MS: RangeInclusive<u64> = 20..=60_000;

/// The coordinator's own chain node.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChainConfig {
    /// The URL of the node's JSON-RPC API; empty for none.
    pub url: ChainUrl,
    /// The time between two readings of the finalised chain, in milliseconds.
    pub poll_interval_ms: u64,
}

/// A chain node's URL, which `Debug` omits because it often contains an API key.
#[derive(Clone, Deserialize)]
#[serde(transparent)]
pub struct ChainUrl(pub String);

impl fmt::Debug for ChainUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ChainUrl(…)")
    }
}

impl ChainConfig {
    /// Validates the settings. No message quotes the URL.
    pub(super) fn validate(&self) -> Result<(), ConfigError> {
        if !POLL_INTERVALS_MS.contains(&self.poll_interval_ms) {
            let what = format!(
                "must be from {} to {}",
                POLL_INTERVALS_MS.start(),
                POLL_INTERVALS_MS.end()
            );
            return Err(ConfigError::Value { key: "chain.poll_interval_ms", what });
        }
        self.node().map(drop)
    }

    /// Returns a client of the node without contacting it, or `None` if no URL is set.
    pub(crate) fn node(&self) -> Result<Option<ChainNode>, ConfigError> {
        let node = (!self.url.0.is_empty()).then(|| ChainNode::connect(&self.url.0)).transpose();
        node.map_err(|error| ConfigError::Value { key: "chain.url", what: error.to_string() })
    }

    pub(crate) const fn poll_interval(&self) -> Duration {
        Duration::from_millis(self.poll_interval_ms)
    }
}
