//! Checks each request against its key's limits, and records its usage.

use crate::{
    limits::{Exceeded, KeyLimits, Limiter, Quantity, Reservation},
    metrics::GatewayMetrics,
    settings::{GatewaySettings, KeyEntry},
    usage::{DayUsage, UsageLine, UsageLog, now_ms},
};
use matrixai_server::{ApiError, RecordUsage, TokenDemand, TokenUse, UsageMeter};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

#[derive(Debug)]
pub(crate) struct Accounting {
    books: Mutex<Books>,
    pub(crate) metrics: Arc<GatewayMetrics>,
}

#[derive(Debug)]
struct Books {
    keys: BTreeMap<String, KeyEntry>,
    limiters: BTreeMap<String, Limiter>,
    /// The price of a million tokens by the name of a model or an adapter, in minor units.
    prices: BTreeMap<String, u128>,
    /// The name of the model for which each alias stands.
    aliases: BTreeMap<String, String>,
    usage: UsageLog,
}

/// The meter of the key with this name.
pub(crate) struct KeyMeter(pub(crate) Arc<Accounting>, pub(crate) String);

impl Accounting {
    pub(crate) fn new(usage: UsageLog, metrics: Arc<GatewayMetrics>) -> Self {
        let (keys, limiters, prices, aliases) = Default::default();
        Self { books: Mutex::new(Books { keys, limiters, prices, aliases, usage }), metrics }
    }

    pub(crate) fn apply(&self, settings: &GatewaySettings) {
        let mut books = self.lock();
        books.keys = settings.keys.iter().map(|key| (key.name.clone(), key.clone())).collect();
        let priced = settings
            .models
            .iter()
            .flat_map(|model| model.options.names().into_iter().map(|name| (name, model.price)));
        books.prices = priced.collect();
        books.aliases = settings.aliases();
    }

    pub(crate) fn today(&self) -> DayUsage {
        self.lock().usage.today(now_ms()).clone()
    }

    pub(crate) fn catch_up(&self) {
        self.lock().usage.catch_up();
    }

    fn lock(&self) -> MutexGuard<'_, Books> {
        self.books.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn record(
        &self,
        (key, model): (String, String),
        (reservation, price, is_batch): (Reservation, u128, bool),
        used: &TokenUse,
    ) {
        let TokenUse { prompt_tokens, answer_tokens, has_failed, .. } = *used;
        let cost_e6 = Quantity::of(prompt_tokens + answer_tokens, price).cost_e6;
        let line = UsageLine {
            key,
            model,
            requests: 1,
            failed: has_failed.into(),
            prompt_tokens,
            answer_tokens,
            cost_e6,
        };
        // A batch repeats a request for which no machine was available.
        let counts = !(is_batch && has_failed && used.first_output.is_none());
        if counts {
            self.metrics.count_request(&line, used);
        }
        let (books, now_ms) = (&mut *self.lock(), now_ms());
        let limits = books.keys.get(&line.key).map_or_else(KeyLimits::default, |key| key.limits);
        let rated = if is_batch { 0 } else { answer_tokens };
        books.limiters.entry(line.key.clone()).or_default().finish(
            (&limits, reservation),
            rated,
            now_ms,
        );
        if counts {
            books.usage.add(&line, now_ms);
        }
    }
}

impl UsageMeter for KeyMeter {
    fn permits(&self, model: &str) -> bool {
        let books = self.0.lock();
        let Some(key) = books.keys.get(&self.1) else { return false };
        key.permits(model) || books.aliases.get(model).is_some_and(|name| key.permits(name))
    }

    fn admit(&self, demand: &TokenDemand<'_>) -> Result<RecordUsage, ApiError> {
        let (Self(accounting, name), now_ms) = (self, now_ms());
        let books = &mut *accounting.lock();
        let key = books.keys.get(name).filter(|key| !key.is_revoked());
        let key = key.ok_or_else(|| {
            ApiError::new(401, "invalid_api_key", "The API key has been revoked.")
        })?;
        let model = books.aliases.get(demand.model).map_or(demand.model, String::as_str).to_owned();
        let (used, price) = (
            books.usage.today(now_ms).of_key(name).quantity(),
            books.prices.get(&model).copied().unwrap_or(0),
        );
        let admitted = books.limiters.entry(name.clone()).or_default().admit(
            (&key.limits, used),
            (demand, price),
            now_ms,
        );
        let reservation = admitted.map_err(|exceeded| {
            let (limit, error) = refusal(exceeded);
            if !demand.is_batch {
                accounting.metrics.count_refusal(name, limit);
            }
            error
        })?;
        let (accounting, names, is_batch) =
            (Arc::clone(accounting), (name.clone(), model), demand.is_batch);
        Ok(Box::new(move |used| accounting.record(names, (reservation, price, is_batch), &used)))
    }
}

/// Returns the name of the limit, and the error for the client.
fn refusal(exceeded: Exceeded) -> (&'static str, ApiError) {
    let later = |code, wait_ms: u64, message: String| {
        ApiError::new(429, code, message)
            .retry_after(u32::try_from(wait_ms.div_ceil(1_000)).unwrap_or(u32::MAX))
    };
    match exceeded {
        Exceeded::Rate(limit, wait_ms) => (
            limit,
            later(
                "rate_limit_exceeded",
                wait_ms,
                format!("This key has reached its limit `{limit}`. Try again later."),
            ),
        ),
        Exceeded::Day(limit, wait_ms) => {
            let message = format!(
                "What is left of this key's limit `{limit}` does not cover the request. It is renewed at midnight UTC."
            );
            (limit, later("insufficient_quota", wait_ms, message))
        }
        Exceeded::Reserved(limit) => {
            let message = format!(
                "This key's running requests might use up its limit `{limit}`. Wait for them, or send a lower `max_tokens`."
            );
            (limit, later("rate_limit_exceeded", 1, message))
        }
        Exceeded::Always(limit) => {
            let message = format!(
                "The request is larger than this key's whole limit `{limit}`. Shorten it, ask for fewer choices, or have the limit raised."
            );
            (limit, ApiError::new(400, "exceeds_key_limit", message))
        }
    }
}
