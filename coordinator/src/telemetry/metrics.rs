//! One coordinator's Prometheus metrics. Their names end in units (`_seconds`, `_bytes`), following
//! Prometheus conventions.
//!
//! These metrics are updated continuously. The metrics derived from the replicated state are
//! computed at scrape time (`census.rs`).

use super::{
    activity::ActivityMetrics,
    census::Census,
    full::FullDisks,
    registry::{counter, counters, gauge, histogram, registered},
};
use prometheus::{
    Histogram, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry, TextEncoder,
};
use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Instant,
};
use tokio::sync::Mutex;

/// The buckets of [`Metrics::log_write_seconds`] and [`Metrics::apply_seconds`], from a fast disk
/// to one slow enough to lose leadership.
const STEP_BUCKETS_S: &[f64] =
    &[0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 5.0];
/// The buckets of [`Metrics::propose_seconds`], from a fast disk on loopback to a quorum that
/// nearly times out.
const PROPOSE_BUCKETS_S: &[f64] =
    &[0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0];
/// The buckets of [`Metrics::envelopes_per_entry`]: powers of two up to a full entry of small
/// envelopes.
const BATCH_BUCKETS: &[f64] =
    &[1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1024.0, 2048.0];

/// The buckets of [`Metrics::snapshot_seconds`], from an empty state to gigabytes on a slow disk.
const SNAPSHOT_BUCKETS_S: &[f64] = &[0.01, 0.1, 0.5, 1.0, 2.0, 5.0, 10.0, 30.0, 60.0, 300.0];

/// All metrics that this coordinator updates continuously. Cloning is cheap because every field is
/// a handle.
#[derive(Debug, Clone)]
pub(crate) struct Metrics {
    registry: Registry,
    /// The highest log index applied on this coordinator.
    pub(crate) applied_index: IntGauge,
    /// The highest log index that this coordinator knows to be committed.
    pub(crate) committed_index: IntGauge,
    /// The current Raft term.
    pub(crate) term: IntGauge,
    /// A gauge per `role` label, which is 1 for this coordinator's role and 0 for the others.
    role: IntGaugeVec,
    /// The time from an envelope's arrival at the leader to its outcome.
    pub(crate) propose_seconds: Histogram,
    /// The number of envelopes per log entry.
    pub(crate) envelopes_per_entry: Histogram,
    /// The number of worker sessions on this coordinator.
    pub(crate) sessions: IntGauge,
    /// The duration of one log write, including its sync.
    pub(crate) log_write_seconds: Histogram,
    /// The time taken to apply a batch of entries.
    pub(crate) apply_seconds: Histogram,
    /// The gRPC calls, by method and status code.
    pub(crate) rpcs: IntCounterVec,
    /// The activity recorded for entries of terms in which this process was leader.
    pub(crate) activity: ActivityMetrics,
    leader_changes: IntCounter,
    /// The newest term with a known leader, and the newest term in which this process was leader; 0
    /// if there is none.
    term_with_leader: Arc<AtomicU64>,
    term_led: Arc<AtomicU64>,
    /// The cached state metrics. The lock also serialises scrapes.
    pub(super) census: Arc<Mutex<Census>>,
    pub(super) started: Instant,
    /// The total size of the artifacts on this disk, including unfinished uploads.
    pub(crate) artifacts_bytes: IntGauge,
    /// The size limit of this coordinator's artifact store.
    pub(crate) artifacts_bytes_max: IntGauge,
    /// The total size of the artifacts in the operator's bucket.
    pub(crate) bucket_bytes: IntGauge,
    /// Whether the last attempt to use the bucket has failed, by the kind of work.
    pub(crate) bucket_failing: IntGaugeVec,
    /// The number of missing artifacts fetched from a peer.
    pub(crate) artifacts_fetched: IntCounter,
    refusals: IntCounterVec,
    /// The number of log entries applied but not yet in the account statement index.
    pub(crate) history_lag: IntGauge,
    /// The number of times that the account statement index was quarantined and rebuilt.
    pub(crate) history_rebuilds: IntCounter,
    /// The number of committed entries in the Raft log that have not been compacted.
    pub(crate) log_entries: IntGauge,
    /// The last log index of the newest snapshot.
    pub(crate) snapshot_index: IntGauge,
    /// The time taken to write a snapshot.
    pub(crate) snapshot_seconds: Histogram,
    /// The directories, other than the log's, whose disk is full.
    pub(crate) full_disks: FullDisks,
    /// A gauge that is 1 while the Raft log's disk is full.
    pub(crate) disk_full: IntGauge,
    /// The number of open live-update streams to browsers.
    pub(crate) web_streams: IntGauge,
    /// The number of training steps that this coordinator has summed.
    pub(crate) aggregated_steps: IntCounter,
    /// The coded size of the gradients that members have sent, and that were sent to them.
    pub(crate) gradient_received_bytes: IntCounter,
    pub(crate) gradient_sent_bytes: IntCounter,
    log_syncs: IntCounter,
    /// The log store's own sync counter; unset until the log is opened.
    log_syncs_counted: Arc<OnceLock<Arc<AtomicU64>>>,
}

/// The possible role names, as in `GetStatusReply.role`.
const ROLES: [&str; 4] = ["leader", "follower", "candidate", "uninitialised"];

impl Metrics {
    /// Creates and registers all metrics at zero.
    ///
    /// # Panics
    /// Never panics in practice, because names and labels are constants and each is registered
    /// once.
    #[must_use]
    pub(crate) fn new() -> Self {
        let registry = Registry::new();
        let r = &registry;
        let rpcs = Opts::new(
            "matrixai_rpcs_total",
            "gRPC calls served by this coordinator, by method and status code; a stream is \
             counted when it ends",
        );
        let role = Opts::new(
            "matrixai_role",
            "1 for this coordinator's current Raft role, 0 for the other roles",
        );
        let full_disks =
            FullDisks::new().expect("names and labels of metrics are constants and valid");
        registered(r, Ok(full_disks.metric()));
        Self {
            applied_index: gauge(
                r,
                "matrixai_applied_index",
                "Highest log index applied on this coordinator",
            ),
            committed_index: gauge(
                r,
                "matrixai_committed_index",
                "Highest log index that this coordinator knows to be committed",
            ),
            term: gauge(r, "matrixai_term", "Current Raft term"),
            role: registered(r, IntGaugeVec::new(role, &["role"])),
            propose_seconds: histogram(
                r,
                "matrixai_propose_seconds",
                "Time from an envelope's arrival at the leader until its outcome is known",
                PROPOSE_BUCKETS_S,
            ),
            envelopes_per_entry: histogram(
                r,
                "matrixai_envelopes_per_entry",
                "Number of envelopes batched into one log entry",
                BATCH_BUCKETS,
            ),
            sessions: gauge(
                r,
                "matrixai_sessions",
                "Number of worker sessions connected to this coordinator",
            ),
            log_write_seconds: histogram(
                r,
                "matrixai_log_write_seconds",
                "Duration of one write to the Raft log, including its sync",
                STEP_BUCKETS_S,
            ),
            apply_seconds: histogram(
                r,
                "matrixai_apply_seconds",
                "Time taken to apply a batch of log entries",
                STEP_BUCKETS_S,
            ),
            rpcs: registered(r, IntCounterVec::new(rpcs, &["method", "code"])),
            activity: ActivityMetrics::new(r),
            leader_changes: counter(
                r,
                "matrixai_leader_changes_total",
                "Number of leader elections observed since this process first knew a leader",
            ),
            term_with_leader: Arc::default(),
            term_led: Arc::default(),
            census: Arc::default(),
            started: Instant::now(),
            artifacts_bytes: gauge(
                r,
                "matrixai_artifacts_bytes",
                "Total size of the artifacts on this coordinator's disk, including unfinished \
                 uploads",
            ),
            artifacts_bytes_max: gauge(
                r,
                "matrixai_artifacts_bytes_max",
                "Size limit of this coordinator's artifact store",
            ),
            bucket_bytes: gauge(
                r,
                "matrixai_bucket_bytes",
                "Total size of this coordinator's artifacts in the operator's bucket",
            ),
            bucket_failing: registered(
                r,
                IntGaugeVec::new(
                    Opts::new(
                        "matrixai_bucket_failing",
                        "Whether the last attempt to use the operator's bucket has failed, by kind \
                         of work",
                    ),
                    &["work"],
                ),
            ),
            artifacts_fetched: counter(
                r,
                "matrixai_artifacts_fetched_total",
                "Number of missing artifacts that this coordinator fetched from a peer",
            ),
            refusals: counters(
                r,
                "matrixai_refusals_total",
                "Number of refused commands, by refusal name",
                ("name", &["insufficient_funds", "expired", "unknown_signer"]),
            ),
            history_lag: gauge(
                r,
                "matrixai_history_lag_entries",
                "Number of log entries applied but not yet written to the account statement index",
            ),
            history_rebuilds: counter(
                r,
                "matrixai_history_rebuilds_total",
                "Number of times that the account statement index was quarantined and rebuilt",
            ),
            log_entries: gauge(
                r,
                "matrixai_log_entries",
                "Number of committed entries in the Raft log that have not been compacted",
            ),
            snapshot_index: gauge(
                r,
                "matrixai_snapshot_index",
                "Last log index of the newest snapshot",
            ),
            snapshot_seconds: histogram(
                r,
                "matrixai_snapshot_seconds",
                "Time taken to write a snapshot",
                SNAPSHOT_BUCKETS_S,
            ),
            full_disks,
            disk_full: gauge(
                r,
                "matrixai_disk_full",
                "1 while the Raft log cannot be written because its disk is full",
            ),
            web_streams: gauge(
                r,
                "matrixai_web_streams",
                "Number of open live-update streams to browsers",
            ),
            aggregated_steps: counter(
                r,
                "matrixai_aggregated_steps_total",
                "Number of steps of step-synchronous training that this coordinator has summed",
            ),
            gradient_received_bytes: counter(
                r,
                "matrixai_gradient_received_bytes_total",
                "Coded size of the gradients that this coordinator has received from machines",
            ),
            gradient_sent_bytes: counter(
                r,
                "matrixai_gradient_sent_bytes_total",
                "Coded size of the gradients that this coordinator has sent to machines",
            ),
            log_syncs: counter(
                r,
                "matrixai_log_syncs_total",
                "Number of syncs (fdatasync) of the Raft log's files",
            ),
            log_syncs_counted: Arc::default(),
            registry,
        }
    }

    /// Sets this coordinator's role ("leader", "follower", "candidate" or "uninitialised").
    pub(crate) fn set_role(&self, role: &str) {
        for name in ROLES {
            self.role.with_label_values(&[name]).set(i64::from(name == role));
        }
    }

    /// Counts one refused command under the refusal's name.
    pub(crate) fn count_refusal(&self, name: &str) {
        self.refusals.with_label_values(&[name]).inc();
    }

    /// Exports the log store's sync counter from now on.
    pub(crate) fn export_log_syncs(&self, counted: Arc<AtomicU64>) {
        // A process opens only one log, so the counter is set once.
        let _ = self.log_syncs_counted.set(counted);
    }

    /// Records that `term` has a leader, and whether that leader is this process.
    pub(crate) fn record_leader(&self, term: u64, is_self: bool) {
        let before = self.term_with_leader.fetch_max(term, Ordering::Relaxed);
        if before != 0 && before < term {
            self.leader_changes.inc();
        }
        if is_self {
            self.term_led.store(term, Ordering::Relaxed);
        }
    }

    /// Whether `term` is the latest term in which this process was leader.
    pub(crate) fn has_led(&self, term: u64) -> bool {
        self.term_led.load(Ordering::Relaxed) == term
    }

    /// Encodes all metrics in the Prometheus text format.
    ///
    /// # Errors
    /// Fails if the encoder rejects a metric family, which would be a bug in its definition.
    pub(crate) fn text(&self) -> Result<String, prometheus::Error> {
        if let Some(counted) = self.log_syncs_counted.get() {
            let since = counted.load(Ordering::Relaxed).saturating_sub(self.log_syncs.get());
            self.log_syncs.inc_by(since);
        }
        TextEncoder::new().encode_to_string(&self.registry.gather())
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_text_shows_recorded_values_and_zeros_for_the_rest() {
        let metrics = Metrics::new();
        metrics.set_role("leader");
        metrics.count_refusal("insufficient_funds");
        [(3, false), (3, false), (5, true), (6, false)]
            .into_iter()
            .for_each(|(term, is_self)| metrics.record_leader(term, is_self));
        assert_eq!([3, 5, 6].map(|term| metrics.has_led(term)), [false, true, false]);
        metrics.propose_seconds.observe(0.004);
        let text = metrics.text().unwrap();
        for line in [
            "matrixai_role{role=\"leader\"} 1",
            "matrixai_role{role=\"follower\"} 0",
            "matrixai_refusals_total{name=\"insufficient_funds\"} 1",
            "matrixai_leader_changes_total 2",
            "matrixai_jobs_closed_total{state=\"settled\"} 0",
            "matrixai_folder_full{folder=\"history\"} 0",
            "matrixai_propose_seconds_count 1",
        ] {
            assert!(text.lines().any(|l| l == line), "no {line} in\n{text}");
        }
    }
}
