//! Helpers that create and register Prometheus metrics. Names and labels are constants, so
//! registration cannot fail.

use prometheus::{
    Histogram, HistogramOpts, HistogramVec, IntCounter, IntGauge, Opts, Registry,
    core::{Atomic, Collector, GenericCounterVec},
};

pub(super) fn registered<C: Collector + Clone + 'static>(
    registry: &Registry,
    collector: prometheus::Result<C>,
) -> C {
    let collector = collector.expect("names and labels of metrics are constants and valid");
    registry.register(Box::new(collector.clone())).expect("each metric is registered once");
    collector
}

pub(super) fn gauge(registry: &Registry, name: &str, help: &str) -> IntGauge {
    registered(registry, IntGauge::new(name, help))
}

pub(super) fn counter(registry: &Registry, name: &str, help: &str) -> IntCounter {
    registered(registry, IntCounter::new(name, help))
}

/// Registers a counter with one label. The given label values start at 0, because a series that
/// first appears at 1 shows no increase.
pub(super) fn counters<A: Atomic + 'static>(
    registry: &Registry,
    name: &str,
    help: &str,
    (label, values): (&str, &[&str]),
) -> GenericCounterVec<A> {
    let family = registered(registry, GenericCounterVec::new(Opts::new(name, help), &[label]));
    values.iter().for_each(|value| drop(family.with_label_values(&[value])));
    family
}

pub(super) fn histogram(registry: &Registry, name: &str, help: &str, buckets: &[f64]) -> Histogram {
    registered(
        registry,
        Histogram::with_opts(HistogramOpts::new(name, help).buckets(buckets.to_vec())),
    )
}

/// Registers a histogram with one label, and creates an empty series for each given value.
pub(super) fn histograms(
    registry: &Registry,
    (name, help): (&str, &str),
    buckets: &[f64],
    (label, values): (&str, &[&str]),
) -> HistogramVec {
    let options = HistogramOpts::new(name, help).buckets(buckets.to_vec());
    let family = registered(registry, HistogramVec::new(options, &[label]));
    values.iter().for_each(|value| drop(family.with_label_values(&[value])));
    family
}
