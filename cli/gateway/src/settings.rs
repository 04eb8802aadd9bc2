//! The models and the keys of a gateway, and the rules for changing them.

use crate::limits::KeyLimits;
use matrixai_client::{Error, Result};
use matrixai_infer::{FleetPlan, RouterSettings, SHARE_E6};
use matrixai_protocol::{Hash, money::UNIT, sha256};
use serde::{Deserialize, Serialize};
use std::{path::PathBuf, time::Duration};

/// The version of the gateway's directory.
pub(crate) const VERSION: u32 = 1;
const MODELS_MAX: usize = 256;
const KEYS_MAX: usize = 10_000;
const MODEL_NAME_BYTES_MAX: usize = 256;
const KEY_NAME_BYTES_MAX: usize = 64;
/// The largest price or budget in minor units, which keeps sums of costs far from an overflow.
const AMOUNT_MAX: u128 = 1_000_000_000 * UNIT;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GatewaySettings {
    pub(crate) version: u32,
    pub models: Vec<ModelEntry>,
    pub keys: Vec<KeyEntry>,
}

/// The options with which a model is loaded, which `serve` has too.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelOptions {
    /// The name by which requests select the model.
    pub name: String,
    /// A path, a name on the Hugging Face Hub, or a listing.
    pub model: String,
    pub revision: Option<String>,
    /// The name and the directory of each further adapter.
    pub adapters: Vec<(String, PathBuf)>,
    pub context: Option<u32>,
    pub kv_cache_mib: Option<u64>,
    pub batch: u16,
    pub threads: Option<u16>,
    pub device: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelEntry {
    /// The time at which the model was added, in ms since 1970, which tells it from an earlier one of its name.
    pub added_ms: u64,
    pub options: ModelOptions,
    /// The amount that a million tokens count towards a key's budget, in minor units.
    pub price: u128,
    /// The terms for other machines, or `None` if the model runs on the gateway's host.
    pub rental: Option<RentalEntry>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RentalEntry {
    /// The stages and the daily budget.
    pub plan: FleetPlan,
    pub query: Option<String>,
    pub verifiers: Option<String>,
    pub uses_own_machines: bool,
    /// The owners for whose machines the model's jobs are encrypted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption: Option<matrixai_client::encryption::TrustOptions>,
    pub replicas_min: u16,
    pub replicas_max: u16,
    pub idle_s: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyEntry {
    pub name: String,
    /// The SHA-256 of the key in hexadecimal, or `None` if the key is revoked.
    pub(crate) sha256: Option<String>,
    pub added_ms: u64,
    pub limits: KeyLimits,
    /// The names of the only models that the key may use, or none for all of them.
    pub models: Vec<String>,
    /// Whether the key may see all usage, the spending and the metrics.
    pub is_admin: bool,
}

impl ModelOptions {
    /// Returns the names of the model and of its adapters.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        [&self.name]
            .into_iter()
            .chain(self.adapters.iter().map(|(name, _)| name))
            .cloned()
            .collect()
    }
}

impl ModelEntry {
    /// Returns the rules of the model's router, and its daily budget.
    #[must_use]
    pub fn router_settings(&self) -> Option<(u128, RouterSettings)> {
        let rental = self.rental.as_ref()?;
        let settings = RouterSettings {
            batch: self.options.batch.into(),
            replicas_min: rental.replicas_min.into(),
            replicas_max: rental.replicas_max.into(),
            idle: Duration::from_secs(rental.idle_s),
            share_e6: if rental.uses_own_machines { 0 } else { SHARE_E6 },
        };
        Some((rental.plan.budget, settings))
    }
}

impl KeyEntry {
    /// Returns an entry without limits, which is revoked until it gets a secret.
    #[must_use]
    pub fn new(name: &str, added_ms: u64) -> Self {
        Self {
            name: name.to_owned(),
            sha256: None,
            added_ms,
            limits: KeyLimits::default(),
            models: Vec::new(),
            is_admin: false,
        }
    }

    /// Replaces the key with one that is made of these random bytes, and returns it. Only its hash is kept,
    /// which needs no salt because nobody can guess so many bytes.
    pub fn set_secret(&mut self, random: &Hash) -> String {
        let secret = format!("mai-{}", hex::encode(random));
        self.sha256 = Some(digest(&secret));
        secret
    }

    pub fn revoke(&mut self) {
        self.sha256 = None;
    }

    #[must_use]
    pub const fn is_revoked(&self) -> bool {
        self.sha256.is_none()
    }

    pub(crate) fn permits(&self, model: &str) -> bool {
        self.models.is_empty() || self.models.iter().any(|name| name == model)
    }
}

pub(crate) fn digest(key: &str) -> String {
    hex::encode(sha256(&[key.as_bytes()]))
}

impl GatewaySettings {
    /// Returns the model with this name.
    ///
    /// # Errors
    /// Fails with the names that exist.
    pub fn model(&mut self, name: &str) -> Result<&mut ModelEntry> {
        let missing = not_found("model", name, self.models.iter().map(|of| &of.options.name));
        self.models.iter_mut().find(|of| of.options.name == name).ok_or(missing)
    }

    /// Returns the key with this name.
    ///
    /// # Errors
    /// Fails with the names that exist.
    pub fn key(&mut self, name: &str) -> Result<&mut KeyEntry> {
        let missing = not_found("key", name, self.keys.iter().map(|of| &of.name));
        self.keys.iter_mut().find(|of| of.name == name).ok_or(missing)
    }

    /// Fails if a model or an adapter has one of these names already.
    ///
    /// # Errors
    /// Names the first such model.
    pub fn check_names_free(&self, names: &[String]) -> Result<()> {
        match self.model_names().find(|taken| names.contains(taken)) {
            Some(name) => Err(taken("model", &name)
                .with_hint(": choose another with --name, or change it with `gateway set`")),
            None => Ok(()),
        }
    }

    /// Fails unless models or adapters have all these names.
    ///
    /// # Errors
    /// Names the first that is unknown.
    pub fn check_models_exist(&self, names: &[String]) -> Result<()> {
        let known: Vec<String> = self.model_names().collect();
        names
            .iter()
            .find(|name| !known.contains(name))
            .map_or(Ok(()), |name| Err(not_found("model", name, known.iter())))
    }

    fn model_names(&self) -> impl Iterator<Item = String> {
        self.models.iter().flat_map(|model| model.options.names())
    }

    pub(crate) fn validate(&self) -> Result<()> {
        let require = |holds: bool, text: &dyn Fn() -> String| {
            if holds { Ok(()) } else { Err(Error::usage(text())) }
        };
        require(self.models.len() <= MODELS_MAX && self.keys.len() <= KEYS_MAX, &|| {
            format!("a gateway has at most {MODELS_MAX} models and {KEYS_MAX} keys")
        })?;
        let mut seen = std::collections::BTreeSet::new();
        for name in self.model_names() {
            require(
                (1..=MODEL_NAME_BYTES_MAX).contains(&name.len())
                    && !name.contains(char::is_control),
                &|| {
                    format!(
                        "a model's name must have 1 to {MODEL_NAME_BYTES_MAX} bytes and no control characters"
                    )
                },
            )?;
            if !seen.insert(name.clone()) {
                return Err(taken("model", &name));
            }
        }
        seen.clear();
        for KeyEntry { name, .. } in &self.keys {
            // The name is also that of the key's directory.
            let is_plain = name.starts_with(|first: char| first.is_ascii_alphanumeric())
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-@".contains(&byte));
            require(is_plain && name.len() <= KEY_NAME_BYTES_MAX, &|| {
                format!(
                    "a key's name must begin with a letter or a digit, and have at most {KEY_NAME_BYTES_MAX} of those and of . _ - @"
                )
            })?;
            if !seen.insert(name.to_ascii_lowercase()) {
                return Err(taken("key", name).with_hint(
                    ": `gateway key rotate` gives it a new secret, also if it is revoked",
                ));
            }
        }
        let rentals = || self.models.iter().flat_map(|model| &model.rental);
        require(
            rentals().all(|of| {
                of.replicas_min <= of.replicas_max
                    && of.replicas_max > 0
                    && !of.plan.stages.is_empty()
            }),
            &|| "--min-replicas must not exceed --max-replicas".to_owned(),
        )?;
        let budgets = rentals()
            .map(|of| of.plan.budget)
            .chain(self.keys.iter().filter_map(|key| key.limits.daily_budget));
        require(
            self.models
                .iter()
                .map(|model| model.price)
                .chain(budgets)
                .all(|amount| amount <= AMOUNT_MAX),
            &|| format!("a price or a budget may be at most {} MAI", AMOUNT_MAX / UNIT),
        )
    }
}

fn not_found<'a>(kind: &str, name: &str, known: impl Iterator<Item = &'a String>) -> Error {
    let known: Vec<&str> = known.take(20).map(String::as_str).collect();
    let known = if known.is_empty() {
        "it has none".to_owned()
    } else {
        format!("it has {}", known.join(", "))
    };
    Error::refused(format!("the gateway has no {kind} named {name:?}; {known}")).named("not_found")
}

fn taken(kind: &str, name: &str) -> Error {
    Error::refused(format!("the gateway already has a {kind} named {name:?}"))
        .named("already_exists")
}
