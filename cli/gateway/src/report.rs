//! The tables of models, keys and usage, which the commands and the page share.

use crate::{
    limits::PRICED_TOKENS,
    settings::{KeyEntry, ModelEntry},
    status::{GatewayStatus, ModelStatus},
    usage::{DayUsage, UsageLine},
};
use matrixai_protocol::money::{exact, rounded};
use serde_json::{Value, json};

/// A table for people, with one JSON object for each of its rows.
#[derive(Debug)]
pub struct ReportTable {
    pub header: &'static [&'static str],
    pub rows: Vec<Vec<String>>,
    pub values: Vec<Value>,
}

impl ReportTable {
    fn new(
        header: &'static [&'static str],
        rows: impl Iterator<Item = (Vec<String>, Value)>,
    ) -> Self {
        let (rows, values) = rows.unzip();
        Self { header, rows, values }
    }
}

/// The number of leading columns of [`models_table`] that every key may see.
pub(crate) const PUBLIC_MODEL_COLUMNS: usize = 3;

pub fn models_table<'a>(
    models: impl Iterator<Item = &'a ModelEntry>,
    gateway: &GatewayStatus,
) -> ReportTable {
    let row = |model: &ModelEntry| {
        let (name, rental) = (&model.options.name, model.rental.as_ref());
        let (status, version) = (gateway.of_model(model), model.version.as_ref());
        let remark = if status.is_updating {
            " (updating)"
        } else if status.update_failure.is_some() {
            " (not loaded)"
        } else if status.has_changed_files {
            " (files changed)"
        } else {
            ""
        };
        let ModelStatus {
            state,
            reason,
            replicas,
            fleet,
            served_sha256,
            has_changed_files,
            is_updating,
            update_failure,
            ..
        } = status;
        let (fleet, budget) = (
            fleet.unwrap_or_default(),
            rental.filter(|of| !of.uses_own_machines).map(|of| of.plan.budget),
        );
        let place = rental.map_or("here", |of| if of.uses_own_machines { "own" } else { "rented" });
        let checks = [
            (fleet.checks.confirmed, "confirmed"),
            (fleet.checks.contradicted, "contradicted"),
            (fleet.checks.unchecked, "unchecked"),
            (fleet.checks.pending, "pending"),
        ];
        let checks: Vec<String> = checks
            .iter()
            .filter(|(count, _)| *count > 0)
            .map(|(count, result)| format!("{count} {result}"))
            .collect();
        let cells = vec![
            model.names().join(", "),
            format!("{}{remark}", state.as_str().replace('_', " ")),
            rounded(model.price),
            place.to_owned(),
            rental.map_or_else(String::new, |of| {
                format!("{} ({} to {})", replicas.ready, of.replicas_min, of.replicas_max)
            }),
            budget.map_or_else(String::new, |budget| {
                format!("{} of {}", rounded(fleet.committed_today), rounded(budget))
            }),
            budget.map_or_else(String::new, |_| rounded(fleet.committed_ever)),
            checks.join(", "),
            // A narrow terminal drops the last columns first.
            version.map_or_else(String::new, |of| of.short().to_owned()),
        ];
        let value = json!({
            "name": name, "names": model.options.names(), "model": model.options.model, "place": place, "state": state, "reason": reason,
            "price_per_million_tokens": exact(model.price), "replicas": replicas.ready, "replicas_starting": replicas.starting,
            "min_replicas": rental.map(|of| of.replicas_min), "max_replicas": rental.map(|of| of.replicas_max),
            "daily_budget": budget.map(exact), "committed_today": exact(fleet.committed_today),
            "committed_ever": exact(fleet.committed_ever), "machines": fleet.machines,
            "price_per_hour": exact(fleet.price_per_hour), "checks": fleet.checks, "aliases": model.aliases,
            "sha256": version.map(|of| &of.sha256), "revision": version.and_then(|of| of.revision.as_ref()),
            "served_sha256": served_sha256, "files_changed": has_changed_files, "updating": is_updating,
            "update_failure": update_failure,
        });
        (cells, value)
    };
    ReportTable::new(
        &[
            "model",
            "state",
            "MAI/M tokens",
            "place",
            "replicas",
            "MAI today",
            "MAI in all",
            "checks",
            "version",
        ],
        models.map(row),
    )
}

pub fn keys_table<'a>(keys: impl Iterator<Item = &'a KeyEntry>, today: &DayUsage) -> ReportTable {
    let row = |key: &KeyEntry| {
        let (used, limits) = (today.of_key(&key.name), key.limits);
        let (tokens, cost) = (used.prompt_tokens + used.answer_tokens, cost_of(&used));
        let of_limit = |used: String, limit: Option<String>| {
            limit.map_or(used.clone(), |limit| format!("{used} of {limit}"))
        };
        let rates =
            [(limits.requests_per_minute, "requests"), (limits.tokens_per_minute, "tokens")];
        let rates: Vec<String> =
            rates.iter().filter_map(|(rate, unit)| Some(format!("{} {unit}", (*rate)?))).collect();
        let state = if key.is_revoked() {
            "revoked"
        } else if key.is_admin {
            "admin"
        } else {
            "active"
        };
        let cells = vec![
            key.name.clone(),
            state.to_owned(),
            if key.models.is_empty() { "all".to_owned() } else { key.models.join(", ") },
            rates.join(", "),
            used.requests.to_string(),
            of_limit(tokens.to_string(), limits.tokens_per_day.map(|limit| limit.to_string())),
            of_limit(rounded(cost), limits.daily_budget.map(rounded)),
        ];
        let value = json!({
            "name": key.name, "revoked": key.is_revoked(), "admin": key.is_admin, "models": key.models, "added_ms": key.added_ms,
            "requests_per_minute": limits.requests_per_minute, "tokens_per_minute": limits.tokens_per_minute,
            "tokens_per_day": limits.tokens_per_day, "daily_budget": limits.daily_budget.map(exact),
            "requests_today": used.requests, "tokens_today": tokens, "cost_today": exact(cost),
        });
        (cells, value)
    };
    ReportTable::new(
        &["key", "state", "models", "per minute", "requests today", "tokens today", "MAI today"],
        keys.map(row),
    )
}

/// Lists the usage of one key, or of all keys.
#[must_use]
pub fn usage_table(days: &[DayUsage], key: Option<&str>) -> ReportTable {
    let lines = days.iter().flat_map(|day| day.lines().map(|line| (day.date(), line)));
    let row = |(date, line): (String, &UsageLine)| {
        let UsageLine { key, model, requests, failed, prompt_tokens, answer_tokens, .. } = line;
        let value = json!({
            "date": date, "key": key, "model": model, "requests": requests, "failed": failed,
            "prompt_tokens": prompt_tokens, "answer_tokens": answer_tokens, "cost": exact(cost_of(line)),
        });
        let counts = [requests, failed, prompt_tokens, answer_tokens].map(u64::to_string);
        (
            [date, key.clone(), model.clone()]
                .into_iter()
                .chain(counts)
                .chain([rounded(cost_of(line))])
                .collect(),
            value,
        )
    };
    let rows = lines.filter(|(_, line)| key.is_none_or(|key| line.key == key)).map(row);
    ReportTable::new(
        &["date", "key", "model", "requests", "failed", "prompt tokens", "answer tokens", "MAI"],
        rows,
    )
}

/// Returns the cost in minor units, rounded up.
const fn cost_of(line: &UsageLine) -> u128 {
    line.cost_e6.div_ceil(PRICED_TOKENS)
}
