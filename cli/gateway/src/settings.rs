//! The models and the keys of a gateway, and the rules for changing them.

use crate::limits::KeyLimits;
use matrixai_client::{Error, Result};
use matrixai_infer::{FleetPlan, RouterSettings, SHARE_E6};
use matrixai_protocol::{
    Hash,
    money::{UNIT, rounded},
    sha256,
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, path::PathBuf, time::Duration};

/// The version of the gateway's directory.
pub(crate) const VERSION: u32 = 1;
const MODELS_MAX: usize = 256;
const KEYS_MAX: usize = 10_000;
/// The number of aliases that one model may have.
const ALIASES_MAX: usize = 32;
const MODEL_NAME_BYTES_MAX: usize = 256;
const KEY_NAME_BYTES_MAX: usize = 64;
/// The largest price or budget in minor units, which keeps sums of costs far from an overflow.
const AMOUNT_MAX: u128 = 1_000_000_000 * UNIT;
/// The number of hexadecimal digits by which a version is shown to people.
const SHORT_HASH_DIGITS: usize = 12;
/// The name of the error for files that do not have the pinned hash.
pub(crate) const MODEL_CHANGED: &str = "model_changed";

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
    /// The time of the latest `gateway update`, or 0 if there was none.
    #[serde(default)]
    pub updated_ms: u64,
    pub options: ModelOptions,
    /// The pinned version. A model of an earlier release gets one when it is first loaded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<ModelVersion>,
    /// Further names by which requests select the model.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub aliases: Vec<String>,
    /// The amount that a million tokens count towards a key's budget, in minor units.
    pub price: u128,
    /// The terms for other machines, or `None` if the model runs on the gateway's host.
    pub rental: Option<RentalEntry>,
}

/// The only files that the gateway serves under a model's name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelVersion {
    /// The hash of the weights, the configuration, the tokenizer and the adapters, in hexadecimal.
    pub(crate) sha256: String,
    /// The commit on the Hugging Face Hub, which is loaded even after its branch has moved.
    pub(crate) revision: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RentalEntry {
    /// The public name of the model's jobs, if the operator has chosen one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job_name: Option<String>,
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

impl ModelVersion {
    #[must_use]
    pub fn new(hash: &Hash, revision: Option<String>) -> Self {
        Self { sha256: hex::encode(hash), revision }
    }

    /// Returns the beginning of the hash, by which people tell versions apart.
    #[must_use]
    pub fn short(&self) -> &str {
        self.sha256.get(..SHORT_HASH_DIGITS).unwrap_or(&self.sha256)
    }
}

impl ModelEntry {
    /// Returns the names of the model and of its adapters, followed by its aliases.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        [self.options.names(), self.aliases.clone()].concat()
    }

    /// Returns the options with which the pinned version is loaded.
    #[must_use]
    pub fn pinned_options(&self) -> ModelOptions {
        let pinned = self.version.as_ref().and_then(|version| version.revision.clone());
        ModelOptions {
            revision: pinned.or_else(|| self.options.revision.clone()),
            ..self.options.clone()
        }
    }

    /// Fails unless files with this hash are the pinned version, or no version is pinned yet.
    ///
    /// # Errors
    /// Names both hashes, and the command that accepts the files.
    pub fn check_hash(&self, hash: &Hash) -> Result<()> {
        let found = ModelVersion::new(hash, None);
        let Some(pinned) = self.version.as_ref().filter(|of| of.sha256 != found.sha256) else {
            return Ok(());
        };
        let text = format!(
            "the model's files have changed: their hash is {}, but the pinned version is {}",
            found.short(),
            pinned.short()
        );
        Err(Error::refused(text).named(MODEL_CHANGED).with_hint(format!(
            "; restore them, or accept them with `matrixai gateway update {}`",
            self.options.name
        )))
    }

    /// Returns whether another entry is an earlier or a later state of this one.
    pub(crate) fn is_same_model(&self, other: &Self) -> bool {
        self.options.name == other.options.name && self.added_ms == other.added_ms
    }

    /// Returns the reason why a key's budget does not limit what this model costs, if there is one.
    #[must_use]
    pub fn budget_warning(&self) -> Option<String> {
        let name = &self.options.name;
        if self.price == 0 {
            return Some(format!(
                "The model {name} has no price, so a key's --daily-budget does not limit its use. \
                 `gateway set {name} --price MAI` sets one."
            ));
        }
        let rental = self.rental.as_ref().filter(|rental| !rental.uses_own_machines)?;
        Some(format!(
            "The machines of the model {name} are paid by time, but a key's --daily-budget counts only \
             tokens. A key with few requests can therefore cost the account far more than its budget, up \
             to the model's own {} MAI a day.",
            rounded(rental.plan.budget)
        ))
    }

    /// Returns the rules of the model's router, and its daily budget.
    #[must_use]
    pub fn router_settings(&self) -> Option<(u128, RouterSettings)> {
        let rental = self.rental.as_ref()?;
        let settings = RouterSettings {
            batch: self.options.batch.into(),
            replicas_min: rental.replicas_min.into(),
            replicas_max: rental.replicas_max.into(),
            idle: Duration::from_secs(rental.idle_s),
            share_e6: SHARE_E6,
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

    /// Returns whether the key may use a model under any of its names.
    #[must_use]
    pub fn may_use(&self, model: &ModelEntry) -> bool {
        model.names().iter().any(|name| self.permits(name))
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
        if let Some(model) = self.aliases().get(name) {
            let text = format!("{name:?} is an alias, so name its model {model:?} instead");
            return Err(Error::refused(text).named("not_found"));
        }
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

    /// Returns the name of the model for which each alias stands.
    pub(crate) fn aliases(&self) -> BTreeMap<String, String> {
        let mut aliases = BTreeMap::new();
        for model in &self.models {
            let name = &model.options.name;
            aliases.extend(model.aliases.iter().map(|alias| (alias.clone(), name.clone())));
        }
        aliases
    }

    /// Gives a model the `added` aliases, which other models lose, and takes the `removed` ones from it.
    ///
    /// # Errors
    /// Fails if the model does not exist, or lacks an alias that is to be removed.
    pub fn change_aliases(
        &mut self,
        name: &str,
        added: &[String],
        removed: &[String],
    ) -> Result<()> {
        let aliases = &mut self.model(name)?.aliases;
        if let Some(missing) = removed.iter().find(|alias| !aliases.contains(alias)) {
            return Err(Error::refused(format!("the model {name} has no alias {missing:?}"))
                .named("not_found"));
        }
        aliases.retain(|alias| !removed.contains(alias));
        for alias in added {
            for model in &mut self.models {
                model.aliases.retain(|known| known != alias);
            }
            self.model(name)?.aliases.push(alias.clone());
        }
        Ok(())
    }

    /// Returns the reasons why a key's budget, if it has one, does not limit what its requests cost.
    #[must_use]
    pub fn budget_warnings(&self, key: &KeyEntry) -> Vec<String> {
        let usable = |model: &&ModelEntry| key.limits.daily_budget.is_some() && key.may_use(model);
        self.models.iter().filter(usable).filter_map(ModelEntry::budget_warning).collect()
    }

    /// Fails if a model, an adapter or an alias has one of these names already.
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

    /// Fails unless models, adapters or aliases have all these names.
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
        self.models.iter().flat_map(ModelEntry::names)
    }

    pub(crate) fn validate(&self) -> Result<()> {
        let require = |holds: bool, text: &dyn Fn() -> String| {
            if holds { Ok(()) } else { Err(Error::usage(text())) }
        };
        require(self.models.len() <= MODELS_MAX && self.keys.len() <= KEYS_MAX, &|| {
            format!("a gateway has at most {MODELS_MAX} models and {KEYS_MAX} keys")
        })?;
        require(self.models.iter().all(|model| model.aliases.len() <= ALIASES_MAX), &|| {
            format!("a model has at most {ALIASES_MAX} aliases")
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

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// The settings as the release with rules 6 has written them.
    const RELEASED: &str = r#"{"version": 1, "keys": [], "models": [
        {"added_ms": 1, "price": 0, "rental": null, "options": {"name": "local", "model": "team/base",
         "revision": "main", "adapters": [], "context": null, "kv_cache_mib": null, "batch": 16,
         "threads": null, "device": null}},
        {"added_ms": 2, "price": 7, "options": {"name": "rented", "model": "/srv/m", "revision": null,
         "adapters": [], "context": null, "kv_cache_mib": null, "batch": 16, "threads": null, "device": null},
         "rental": {"plan": {"stages": [{"start": 0, "end": 4}], "machines": [], "verifying_owner": null,
         "budget": 500, "royalty_limit": 0}, "query": null, "verifiers": null, "uses_own_machines": false,
         "replicas_min": 0, "replicas_max": 4, "idle_s": 300}}]}"#;

    fn released() -> GatewaySettings {
        let settings: GatewaySettings = serde_json::from_str(RELEASED).unwrap();
        settings.validate().unwrap();
        settings
    }

    #[test]
    fn a_released_model_accepts_any_files_until_its_version_is_pinned() {
        let mut model = released().models.remove(0);
        model.check_hash(&[2; 32]).unwrap();
        assert_eq!(model.pinned_options().revision.as_deref(), Some("main"));

        model.version = Some(ModelVersion::new(&[1; 32], Some("abc".to_owned())));
        assert_eq!(model.pinned_options().revision.as_deref(), Some("abc"));
        model.check_hash(&[1; 32]).unwrap();
        let error = model.check_hash(&[2; 32]).unwrap_err();
        assert_eq!(error.name(), MODEL_CHANGED);
        for part in ["020202020202", "010101010101", "gateway update local"] {
            assert!(error.message_with_hint().contains(part), "{error:#}");
        }
    }

    #[test]
    fn an_alias_moves_between_models_and_cannot_hide_a_name() {
        let (mut settings, alias) = (released(), ["gpt-4o".to_owned()]);
        for name in ["local", "rented", "rented"] {
            settings.change_aliases(name, &alias, &[]).unwrap();
            settings.validate().unwrap();
            assert_eq!(settings.aliases(), BTreeMap::from([(alias[0].clone(), name.to_owned())]));
        }
        assert!(settings.check_names_free(&alias).is_err());
        assert_eq!(settings.change_aliases("local", &[], &alias).unwrap_err().name(), "not_found");
        settings.change_aliases("rented", &["local".to_owned()], &alias).unwrap();
        assert_eq!(settings.validate().unwrap_err().name(), "already_exists");
    }

    #[test]
    fn a_budget_is_warned_about_for_each_model_that_it_does_not_limit() {
        let (mut settings, mut key) = (released(), KeyEntry::new("intern", 0));
        assert!(settings.budget_warnings(&key).is_empty());
        key.limits.daily_budget = Some(1);
        let warnings = settings.budget_warnings(&key);
        assert_eq!(warnings.len(), 2);
        assert!(warnings[0].contains("local has no price"), "{warnings:?}");
        assert!(warnings[1].contains("rented are paid by time"), "{warnings:?}");

        key.models = vec!["local".to_owned()];
        settings.models[0].price = 1;
        assert!(settings.budget_warnings(&key).is_empty());
    }
}
