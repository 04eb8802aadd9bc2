//! The Prometheus metrics of a gateway. `docs/operate/gateway.md` lists them.

use crate::{
    settings::GatewaySettings,
    status::{GatewayStatus, ModelState},
    usage::UsageLine,
};
use matrixai_protocol::money::UNIT;
use matrixai_server::TokenUse;
use prometheus::{
    CounterVec, GaugeVec, HistogramOpts, HistogramVec, Opts, Registry, TextEncoder, core::Collector,
};

const VALID: &str = "the names of the metrics are valid and distinct";
const LATENCY_BUCKETS: [f64; 11] = [0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 30.0, 120.0];

#[derive(Debug)]
pub(crate) struct GatewayMetrics {
    registry: Registry,
    responses: CounterVec,
    requests: CounterVec,
    limited: CounterVec,
    tokens: CounterVec,
    first_output: HistogramVec,
    pub(crate) storage_failures: CounterVec,
}

fn options(name: &str, help: &str) -> Opts {
    Opts::new(name, help).namespace("matrixai_gateway")
}

fn registered<T: Collector + Clone + 'static>(
    registry: &Registry,
    metric: prometheus::Result<T>,
) -> T {
    metric
        .and_then(|metric| registry.register(Box::new(metric.clone())).map(|()| metric))
        .expect(VALID)
}

impl GatewayMetrics {
    pub(crate) fn new() -> Self {
        let registry = Registry::new();
        let counter = |name, help, labels: &[&str]| {
            registered(&registry, CounterVec::new(options(name, help), labels))
        };
        let latency = options(
            "first_output_seconds",
            "The time from a request's admission to its first output.",
        );
        let latency = HistogramOpts::from(latency).buckets(LATENCY_BUCKETS.into());
        let metrics = Self {
            responses: counter(
                "responses_total",
                "The HTTP responses by their status.",
                &["status"],
            ),
            requests: counter(
                "requests_total",
                "The requests that have reached a model.",
                &["key", "model", "result"],
            ),
            limited: counter(
                "limited_total",
                "The requests that a key's limit has refused.",
                &["key", "limit"],
            ),
            tokens: counter(
                "tokens_total",
                "The tokens of prompts and of answers.",
                &["key", "model", "kind"],
            ),
            storage_failures: counter(
                "storage_failures_total",
                "The failures to read or write the data directory.",
                &[],
            ),
            first_output: registered(&registry, HistogramVec::new(latency, &["model"])),
            registry,
        };
        metrics.storage_failures.with_label_values(&[""; 0]);
        metrics
    }

    pub(crate) fn count_response(&self, status: u16) {
        self.responses.with_label_values(&[status.to_string()]).inc();
    }

    pub(crate) fn count_refusal(&self, key: &str, limit: &str) {
        self.limited.with_label_values(&[key, limit]).inc();
    }

    pub(crate) fn count_request(&self, UsageLine { key, model, .. }: &UsageLine, used: &TokenUse) {
        let (key, model) = (key.as_str(), model.as_str());
        self.requests
            .with_label_values(&[key, model, if used.has_failed { "failed" } else { "answered" }])
            .inc();
        for (kind, tokens) in [("prompt", used.prompt_tokens), ("answer", used.answer_tokens)] {
            self.tokens.with_label_values(&[key, model, kind]).inc_by(tokens as f64);
        }
        used.first_output.inspect(|time| {
            self.first_output.with_label_values(&[model]).observe(time.as_secs_f64())
        });
    }

    /// Returns the counters and the current state in the text format. The gauges are made anew, so that a
    /// model that has been removed disappears.
    pub(crate) fn render(
        &self,
        settings: &GatewaySettings,
        status: &GatewayStatus,
        queues: &[(&str, usize)],
    ) -> String {
        let current = Registry::new();
        let gauge = |name, help, labels: &[&str]| {
            registered(&current, GaugeVec::new(options(name, help), labels))
        };
        let available = gauge(
            "model_available",
            "Whether the model answers, or would rent a machine for a request.",
            &["model"],
        );
        let changed = gauge(
            "model_files_changed",
            "Whether the files of a loaded model no longer have its pinned hash.",
            &["model"],
        );
        let replicas = gauge(
            "replicas",
            "The replicas that are ready, and those that are starting.",
            &["model", "state"],
        );
        let waiting = gauge(
            "waiting_sequences",
            "The sequences that wait for room on a replica.",
            &["model"],
        );
        let budget = gauge("daily_budget_mai", "The daily budget.", &["model"]);
        let committed =
            gauge("committed_today_mai", "The amount that is spent or reserved today.", &["model"]);
        let checks = gauge(
            "checks",
            "The sampled answers so far, by the result of their check.",
            &["model", "result"],
        );
        let queued =
            gauge("queued_requests", "The requests that are running or waiting.", &["key"]);
        queues
            .iter()
            .for_each(|(key, requests)| queued.with_label_values(&[key]).set(*requests as f64));
        for model in &settings.models {
            let name = model.options.name.as_str();
            let Some(status) = status.models.get(name) else { continue };
            let is_available =
                matches!(status.state, ModelState::Ready | ModelState::Idle | ModelState::Starting);
            available.with_label_values(&[name]).set(u8::from(is_available).into());
            changed.with_label_values(&[name]).set(u8::from(status.has_changed_files).into());
            for (state, count) in
                [("ready", status.replicas.ready), ("starting", status.replicas.starting)]
            {
                replicas.with_label_values(&[name, state]).set(count as f64);
            }
            let Some((rental, fleet)) = model.rental.as_ref().zip(status.fleet.as_ref()) else {
                continue;
            };
            waiting.with_label_values(&[name]).set(status.replicas.waiting_sequences as f64);
            budget.with_label_values(&[name]).set(rental.plan.budget as f64 / UNIT as f64);
            committed.with_label_values(&[name]).set(fleet.committed_today as f64 / UNIT as f64);
            let of = fleet.checks;
            for (result, count) in [
                ("pending", of.pending),
                ("confirmed", of.confirmed),
                ("contradicted", of.contradicted),
                ("unchecked", of.unchecked),
            ] {
                checks.with_label_values(&[name, result]).set(count as f64);
            }
        }
        TextEncoder::new()
            .encode_to_string(&[self.registry.gather(), current.gather()].concat())
            .unwrap_or_default()
    }
}
