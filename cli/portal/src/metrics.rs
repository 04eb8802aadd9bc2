//! The portal's Prometheus metrics, which `docs/operate/portal.md` lists. They are public, so no label
//! names an account, a person or a receiver.

use prometheus::{IntCounterVec, IntGauge, Opts, Registry, TextEncoder, core::Collector};

const VALID: &str = "the names of the metrics are valid and distinct";
const RESULTS: [&str; 2] = ["ok", "failed"];

pub(crate) struct Metrics {
    registry: Registry,
    sign_ons: IntCounterVec,
    grants: IntCounterVec,
    deliveries: IntCounterVec,
    pub(crate) healthy: IntGauge,
    pub(crate) subscriptions: IntGauge,
    pub(crate) failing_subscriptions: IntGauge,
    pub(crate) waiting_messages: IntGauge,
    pub(crate) dropped_messages: IntGauge,
}

impl Metrics {
    pub(crate) fn new() -> Self {
        let registry = Registry::new();
        let options = |name: &str, help: &str| Opts::new(name, help).namespace("matrixai_portal");
        let gauge = |name, help| registered(&registry, IntGauge::with_opts(options(name, help)));
        let counter = |name, help, labels: &[&str]| {
            registered(&registry, IntCounterVec::new(options(name, help), labels))
        };
        let metrics = Self {
            sign_ons: counter(
                "sign_ons_total",
                "The answers of the identity provider, by whether the portal has accepted them.",
                &["result"],
            ),
            grants: counter(
                "grants_total",
                "The attempts to add a key to a team after a sign-on.",
                &["result"],
            ),
            deliveries: counter(
                "deliveries_total",
                "The attempts to deliver a message.",
                &["channel", "result"],
            ),
            healthy: gauge("healthy", "Whether the portal can read the cluster and its database."),
            subscriptions: gauge("subscriptions", "The subscriptions to notifications."),
            failing_subscriptions: gauge(
                "failing_subscriptions",
                "The subscriptions with waiting messages whose last attempt has failed.",
            ),
            waiting_messages: gauge("waiting_messages", "The messages in the outbox."),
            dropped_messages: gauge(
                "dropped_messages",
                "The messages of the current subscriptions that were never delivered.",
            ),
            registry,
        };
        // A counter must exist before its first increase, or Prometheus would miss that increase.
        for result in RESULTS {
            metrics.sign_ons.with_label_values(&[result]);
            metrics.grants.with_label_values(&[result]);
            for channel in ["webhook", "email"] {
                metrics.deliveries.with_label_values(&[channel, result]);
            }
        }
        metrics
    }

    pub(crate) fn count_sign_on(&self, has_failed: bool) {
        self.sign_ons.with_label_values(&[RESULTS[usize::from(has_failed)]]).inc();
    }

    pub(crate) fn count_grant(&self, has_failed: bool) {
        self.grants.with_label_values(&[RESULTS[usize::from(has_failed)]]).inc();
    }

    pub(crate) fn count_delivery(&self, channel: &str, has_failed: bool) {
        self.deliveries.with_label_values(&[channel, RESULTS[usize::from(has_failed)]]).inc();
    }

    /// Returns the metrics in Prometheus's text format.
    pub(crate) fn render(&self) -> String {
        TextEncoder::new().encode_to_string(&self.registry.gather()).unwrap_or_default()
    }
}

fn registered<T: Collector + Clone + 'static>(
    registry: &Registry,
    metric: prometheus::Result<T>,
) -> T {
    let metric = metric.expect(VALID);
    registry.register(Box::new(metric.clone())).expect(VALID);
    metric
}
