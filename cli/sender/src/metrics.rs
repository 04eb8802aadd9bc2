//! The sender's Prometheus metrics, which `docs/operate/reserve.md` lists. No label names an account.

use crate::report::{FUNCTIONS, RESULTS, Report};
use prometheus::{Gauge, IntCounterVec, IntGauge, Opts, Registry, TextEncoder, core::Collector};

const VALID: &str = "the names of the metrics are valid and distinct";

pub(crate) struct Metrics {
    registry: Registry,
    healthy: IntGauge,
    ether: Gauge,
    pending_transactions: IntGauge,
    due_calls: IntGauge,
    watched_addresses: IntGauge,
    transactions: IntCounterVec,
}

impl Metrics {
    pub(crate) fn new() -> Self {
        let registry = Registry::new();
        let options = |name: &str, help: &str| Opts::new(name, help).namespace("matrixai_sender");
        let gauge = |name, help| registered(&registry, IntGauge::with_opts(options(name, help)));
        let ether = options("ether", "The ether in the sender's wallet.");
        let transactions = options("transactions_total", "The steps of the sender's calls.");
        let metrics = Self {
            healthy: gauge("healthy", "Whether the sender can do all of its work."),
            ether: registered(&registry, Gauge::with_opts(ether)),
            pending_transactions: gauge(
                "pending_transactions",
                "The transactions that have been sent and are in no block yet.",
            ),
            due_calls: gauge("due_calls", "The calls that were due in the last round."),
            watched_addresses: gauge("watched_addresses", "The known pay-in addresses."),
            transactions: registered(
                &registry,
                IntCounterVec::new(transactions, &["call", "result"]),
            ),
            registry,
        };
        // A counter must exist before its first increase, or Prometheus would miss that increase.
        for function in FUNCTIONS {
            for result in RESULTS {
                metrics.transactions.with_label_values(&[function, result]);
            }
        }
        metrics
    }

    pub(crate) fn record(&self, report: &Report) {
        if let Some(wei) = report.ether_wei {
            self.ether.set(wei as f64 / 1e18);
        }
        self.pending_transactions.set(report.pending_transactions as i64);
        self.due_calls.set(report.due_calls as i64);
        self.watched_addresses.set(report.watched_addresses as i64);
        for event in &report.events {
            self.transactions.with_label_values(&[event.task.function, event.step.result()]).inc();
        }
    }

    /// Returns the metrics in Prometheus's text format.
    pub(crate) fn render(&self, is_healthy: bool) -> String {
        self.healthy.set(is_healthy.into());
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
