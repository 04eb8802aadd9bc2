//! The figures of one coordinator for Prometheus. Units are in the names (`_seconds`, `_bytes`), as Prometheus asks.
//!
//! These are the ones that are kept up to date all the time. Those that follow from the replicated state are counted when somebody
//! asks (`census.rs`).

use super::{
    census::Census,
    full::FullDisks,
    happenings::Happenings,
    registry::{counter, counters, gauge, histogram, registered},
};
use prometheus::{Histogram, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry, TextEncoder};
use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Instant,
};
use tokio::sync::Mutex;

/// Buckets of [`Metrics::log_write_seconds`] and [`Metrics::apply_seconds`]: from a fast disk to one that costs the lead.
const STEP_BUCKETS_S: &[f64] = &[0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 5.0];
/// Buckets of [`Metrics::propose_seconds`]: from a fast disk on loopback to a quorum that nearly timed out.
const PROPOSE_BUCKETS_S: &[f64] = &[0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0];
/// Buckets of [`Metrics::envelopes_per_entry`]: powers of two up to a full entry of small envelopes.
const BATCH_BUCKETS: &[f64] = &[1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1024.0, 2048.0];

/// Buckets of [`Metrics::snapshot_seconds`]: from an empty state to gigabytes on a slow disk.
const SNAPSHOT_BUCKETS_S: &[f64] = &[0.01, 0.1, 0.5, 1.0, 2.0, 5.0, 10.0, 30.0, 60.0, 300.0];

/// Every figure this coordinator exports. Cheap to share: all fields are handles.
#[derive(Debug, Clone)]
pub(crate) struct Metrics {
    registry: Registry,
    /// Newest log index applied here.
    pub(crate) applied_index: IntGauge,
    /// Newest log index known committed here.
    pub(crate) committed_index: IntGauge,
    /// Raft term.
    pub(crate) term: IntGauge,
    /// 1 for the role this coordinator has (label `role`), 0 for the others.
    role: IntGaugeVec,
    /// From the arrival of an envelope to its outcome, on the leader.
    pub(crate) propose_seconds: Histogram,
    /// Envelopes that shared one log entry.
    pub(crate) envelopes_per_entry: Histogram,
    /// Workers' sessions that end here.
    pub(crate) sessions: IntGauge,
    /// Time of one synced write of the log.
    pub(crate) log_write_seconds: Histogram,
    /// Time to apply a batch of entries.
    pub(crate) apply_seconds: Histogram,
    /// Calls by method and code.
    pub(crate) rpcs: IntCounterVec,
    /// What the entries of this process's own term did.
    pub(crate) happenings: Happenings,
    leader_changes: IntCounter,
    /// The newest term of which a leader is known, and the newest in which that was this process; 0 for none.
    term_with_leader: Arc<AtomicU64>,
    term_led: Arc<AtomicU64>,
    /// Whoever makes the page holds it.
    pub(super) census: Arc<Mutex<Census>>,
    pub(super) started: Instant,
    /// Bytes of artifacts on this disk, unfinished uploads included.
    pub(crate) artifacts_bytes: IntGauge,
    /// Most bytes of artifacts this coordinator accepts.
    pub(crate) artifacts_bytes_max: IntGauge,
    /// Artifacts that were missing here and were fetched from a peer.
    pub(crate) artifacts_fetched: IntCounter,
    refusals: IntCounterVec,
    /// Log entries applied but not yet in the statement index.
    pub(crate) history_lag: IntGauge,
    /// Times the statement index was set aside and built again.
    pub(crate) history_rebuilds: IntCounter,
    /// Entries in the log, committed and not yet cut off behind a snapshot.
    pub(crate) log_entries: IntGauge,
    /// Last entry of the newest snapshot.
    pub(crate) snapshot_index: IntGauge,
    /// Time to write a snapshot.
    pub(crate) snapshot_seconds: Histogram,
    /// The other folders whose disk is full.
    pub(crate) full_disks: FullDisks,
    /// 1 while the log's disk is full.
    pub(crate) disk_full: IntGauge,
    /// Live-update streams of browsers.
    pub(crate) web_streams: IntGauge,
    log_syncs: IntCounter,
    /// What the log's store counts itself; none before there is a log.
    log_syncs_counted: Arc<OnceLock<Arc<AtomicU64>>>,
}

/// The names a role can have, as `GetStatusReply.role`.
const ROLES: [&str; 4] = ["leader", "follower", "candidate", "uninitialised"];

impl Metrics {
    /// All figures at zero.
    ///
    /// # Panics
    /// Never in practice: names and labels are constants, and each is registered once.
    #[must_use]
    pub(crate) fn new() -> Self {
        let registry = Registry::new();
        let r = &registry;
        let rpcs = Opts::new("matrixai_rpcs_total", "gRPC calls that were answered here; streams count at their ends");
        let role = Opts::new("matrixai_role", "1 for this coordinator's role, 0 for the others");
        let full_disks = FullDisks::new().expect("names and labels of metrics are constants and valid");
        registered(r, Ok(full_disks.figure()));
        Self {
            applied_index: gauge(r, "matrixai_applied_index", "Newest log index applied here"),
            committed_index: gauge(r, "matrixai_committed_index", "Newest log index known committed here"),
            term: gauge(r, "matrixai_term", "Raft term"),
            role: registered(r, IntGaugeVec::new(role, &["role"])),
            propose_seconds: histogram(
                r,
                "matrixai_propose_seconds",
                "From an envelope's arrival to its outcome on the leader",
                PROPOSE_BUCKETS_S,
            ),
            envelopes_per_entry: histogram(
                r,
                "matrixai_envelopes_per_entry",
                "Envelopes that shared one log entry",
                BATCH_BUCKETS,
            ),
            sessions: gauge(r, "matrixai_sessions", "Workers' sessions that end here"),
            log_write_seconds: histogram(
                r,
                "matrixai_log_write_seconds",
                "Time of a write of the log with its sync",
                STEP_BUCKETS_S,
            ),
            apply_seconds: histogram(r, "matrixai_apply_seconds", "Time to apply a batch of entries", STEP_BUCKETS_S),
            rpcs: registered(r, IntCounterVec::new(rpcs, &["method", "code"])),
            happenings: Happenings::new(r),
            leader_changes: counter(
                r,
                "matrixai_leader_changes_total",
                "Elections won since this process knew its first leader",
            ),
            term_with_leader: Arc::default(),
            term_led: Arc::default(),
            census: Arc::default(),
            started: Instant::now(),
            artifacts_bytes: gauge(
                r,
                "matrixai_artifacts_bytes",
                "Bytes of artifacts on this disk, unfinished uploads included",
            ),
            artifacts_bytes_max: gauge(r, "matrixai_artifacts_bytes_max", "Most bytes of artifacts accepted here"),
            artifacts_fetched: counter(
                r,
                "matrixai_artifacts_fetched_total",
                "Artifacts missing here and fetched from a peer",
            ),
            refusals: counters(
                r,
                "matrixai_refusals_total",
                "Commands refused, by the refusal's name",
                ("name", &["insufficient_funds", "expired", "unknown_signer"]),
            ),
            history_lag: gauge(
                r,
                "matrixai_history_lag_entries",
                "Log entries applied but not yet in the statement index",
            ),
            history_rebuilds: counter(
                r,
                "matrixai_history_rebuilds_total",
                "Times the statement index was set aside and built again",
            ),
            log_entries: gauge(r, "matrixai_log_entries", "Entries in the log, committed and not cut off"),
            snapshot_index: gauge(r, "matrixai_snapshot_index", "Last log index of the newest snapshot"),
            snapshot_seconds: histogram(r, "matrixai_snapshot_seconds", "Time to write a snapshot", SNAPSHOT_BUCKETS_S),
            full_disks,
            disk_full: gauge(r, "matrixai_disk_full", "1 while the log's disk is full"),
            web_streams: gauge(r, "matrixai_web_streams", "Live-update streams of browsers"),
            log_syncs: counter(r, "matrixai_log_syncs_total", "Synced writes (fdatasync) of the log's files"),
            log_syncs_counted: Arc::default(),
            registry,
        }
    }

    /// Notes this coordinator's role ("leader", "follower", "candidate" or "uninitialised").
    pub(crate) fn set_role(&self, role: &str) {
        for name in ROLES {
            self.role.with_label_values(&[name]).set(i64::from(name == role));
        }
    }

    /// Counts one refused command by the refusal's name.
    pub(crate) fn refused(&self, name: &str) {
        self.refusals.with_label_values(&[name]).inc();
    }

    /// Shows from now on how often the log's files are synced.
    pub(crate) fn show_log_syncs(&self, counted: Arc<AtomicU64>) {
        // A process opens one log.
        let _ = self.log_syncs_counted.set(counted);
    }

    /// Notes that this term has a leader, and whether that is this process.
    pub(crate) fn led(&self, term: u64, here: bool) {
        let before = self.term_with_leader.fetch_max(term, Ordering::Relaxed);
        if before != 0 && before < term {
            self.leader_changes.inc();
        }
        if here {
            self.term_led.store(term, Ordering::Relaxed);
        }
    }

    /// Whether this is the term in which this process led last.
    pub(crate) fn has_led(&self, term: u64) -> bool {
        self.term_led.load(Ordering::Relaxed) == term
    }

    /// Everything in Prometheus' text format.
    ///
    /// # Errors
    /// When the encoder refuses a family, which would be a mistake of ours in its definition.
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
    fn text_holds_what_was_noted_and_zeros_for_the_rest() {
        let metrics = Metrics::new();
        metrics.set_role("leader");
        metrics.refused("insufficient_funds");
        [(3, false), (3, false), (5, true), (6, false)].into_iter().for_each(|(term, here)| metrics.led(term, here));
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
