//! Makes figures that are kept up to date between scrapes. Names and labels are constants, so none of this can fail.

use prometheus::{
    Histogram, HistogramOpts, HistogramVec, IntCounter, IntGauge, Opts, Registry,
    core::{Atomic, Collector, GenericCounterVec},
};

pub(super) fn registered<C: Collector + Clone + 'static>(registry: &Registry, collector: prometheus::Result<C>) -> C {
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

/// Counters by a label. Those of these values begin at 0: a series that appears with 1 shows no increase.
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
    registered(registry, Histogram::with_opts(HistogramOpts::new(name, help).buckets(buckets.to_vec())))
}

/// Histograms by a label, which all begin empty.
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
