//! Counters and job spans derived from applied entries. Every coordinator applies every entry, and
//! does so again after a restart, so an entry is recorded only by the process that was leader in
//! its term. Sums across coordinators are then correct, and no span is duplicated. Entries that a
//! leader had not applied when it stopped are not counted; the ledger is the record, and these
//! metrics are for rates.
//!
//! Only the kinds of events are used, because their texts contain user input.

use super::{
    census::mai,
    registry::{counter, counters, histograms},
};
use matrixai_state::{Event, Movement, State, effect::Cause, ids::JobId, verdicts::ReplayState};
use matrixai_telemetry::JobSpan;
use prometheus::{CounterVec, HistogramVec, IntCounter, IntCounterVec, Registry};
use std::time::Duration;

/// The histogram buckets for job times, which range from a task on an idle machine to a day-long
/// training job.
const JOB_BUCKETS_S: &[f64] =
    &[0.1, 0.3, 1.0, 3.0, 10.0, 30.0, 120.0, 600.0, 1_800.0, 7_200.0, 21_600.0, 86_400.0];
const TRAINING: &str = "training";
const ARRAY: &str = "array";
/// The kinds of ledger movement that count as payments to machine owners and to the treasury.
const PAID: [Cause; 6] = [
    Cause::PayRent,
    Cause::PayTraining,
    Cause::PayVerification,
    Cause::Reward,
    Cause::Subsidy,
    Cause::Fee,
];

/// The counters and histograms of activity in the cluster.
#[derive(Debug, Clone)]
pub(crate) struct ActivityMetrics {
    machines_lost: IntCounter,
    chain_disagreements: IntCounter,
    units: IntCounterVec,
    blocks: IntCounterVec,
    submitted: IntCounter,
    closed: IntCounterVec,
    replays: IntCounterVec,
    paid: CounterVec,
    wait_seconds: HistogramVec,
    duration_seconds: HistogramVec,
}

/// The lifecycle of a training or array job, with ledger times in milliseconds.
struct JobTimes {
    kind: &'static str,
    state: &'static str,
    submitted_ms: u64,
    /// The time at which the job got its machines; 0 until then.
    begun_ms: u64,
}

impl JobTimes {
    fn of(state: &State, job: JobId) -> Option<Self> {
        let times =
            |kind, state, submitted_ms, begun_ms| Self { kind, state, submitted_ms, begun_ms };
        let training = state
            .job(job)
            .map(|row| times(TRAINING, row.state.as_str(), row.submitted_ms, row.matched_ms));
        training.or_else(|| {
            state
                .array(job)
                .map(|row| times(ARRAY, row.state.as_str(), row.submitted_ms, row.started_ms))
        })
    }
}

impl ActivityMetrics {
    pub(super) fn new(r: &Registry) -> Self {
        let help = |what: &str| format!("{what}. Counted only by the leader: use sum to aggregate");
        let kinds = ("kind", [TRAINING, ARRAY].as_slice());
        let wait = help("Time from a job's submission until it has machines");
        let duration = help("Time from when a job has machines until it closes");
        Self {
            machines_lost: counter(
                r,
                "matrixai_machines_lost_total",
                &help("Number of times that a machine went offline"),
            ),
            chain_disagreements: counter(
                r,
                "matrixai_chain_disagreements_total",
                &help("Number of reports of a chain event that differed from the quorum's"),
            ),
            units: counters(
                r,
                "matrixai_units_total",
                &help(
                    "Drilling (verified benchmarking) work units, by verdict; forfeited counts \
                     machines that did not deliver a result",
                ),
                ("verdict", &["accepted", "rejected", "void", "forfeited"]),
            ),
            blocks: counters(
                r,
                "matrixai_blocks_total",
                &help(
                    "Blocks, by outcome; disputed and doubled count block writers rather than \
                     blocks",
                ),
                ("outcome", &["written", "missed", "disputed", "doubled"]),
            ),
            submitted: counter(
                r,
                "matrixai_jobs_submitted_total",
                &help("Number of jobs submitted"),
            ),
            closed: counters(
                r,
                "matrixai_jobs_closed_total",
                &help("Number of jobs closed, by final state"),
                ("state", &["completed", "settled", "cancelled", "expired", "failed", "rejected"]),
            ),
            replays: counters(
                r,
                "matrixai_replays_total",
                &help(
                    "Replayed segments of closed training jobs, by result; overruled counts \
                     verifiers that were wrong",
                ),
                ("result", &["equal", "unequal", "unopened", "overruled"]),
            ),
            paid: counters(
                r,
                "matrixai_paid_mai_total",
                &help("MAI paid to machine owners and as fees, by cause"),
                ("cause", &PAID.map(Cause::as_str)),
            ),
            wait_seconds: histograms(r, ("matrixai_job_wait_seconds", &wait), JOB_BUCKETS_S, kinds),
            duration_seconds: histograms(
                r,
                ("matrixai_job_duration_seconds", &duration),
                JOB_BUCKETS_S,
                kinds,
            ),
        }
    }

    /// Records the events and movements of the entry with this index and ledger time. `state`
    /// includes that entry and possibly later ones.
    pub(crate) fn record(
        &self,
        state: &State,
        (index, now_ms): (u64, u64),
        events: &[Event],
        movements: &[Movement],
    ) {
        for event in events {
            match event.kind.split_once('.') {
                Some(("machine", "lost")) => self.machines_lost.inc(),
                Some(("reserve", "disagreement")) => self.chain_disagreements.inc(),
                Some(("unit", verdict @ ("accepted" | "rejected" | "void" | "forfeited"))) => {
                    self.units.with_label_values(&[verdict]).inc();
                }
                Some(("block", outcome)) => self.blocks.with_label_values(&[outcome]).inc(),
                Some(("job", what)) => {
                    if let Some(span) = JobSpan::begin(event.subject, event.kind) {
                        span.number("log.index", index).end();
                    }
                    self.record_job_event(state, JobId(event.subject), what, now_ms);
                }
                _ => {}
            }
        }
        // A payment consists of two movements, and only the credit is counted.
        for movement in movements
            .iter()
            .filter(|movement| movement.balance_change > 0 && PAID.contains(&movement.cause))
        {
            self.paid
                .with_label_values(&[movement.cause.as_str()])
                .inc_by(mai(movement.balance_change.unsigned_abs()));
        }
    }

    fn record_job_event(&self, state: &State, job: JobId, what: &str, now_ms: u64) {
        let since = |then_ms: u64| Duration::from_millis(now_ms.saturating_sub(then_ms));
        let Some(times) = JobTimes::of(state, job) else { return };
        match (times.kind, what) {
            (_, "submitted") => self.submitted.inc(),
            (TRAINING, "matched") | (ARRAY, "running") => {
                let waited = since(times.submitted_ms);
                self.wait_seconds.with_label_values(&[times.kind]).observe(waited.as_secs_f64());
                if let Some(span) = JobSpan::begin_backdated(job.0, "wait", waited) {
                    span.end();
                }
            }
            // The rollback has deleted the unequal replay that caused it.
            (TRAINING, "rolled_back") if !state.rollback_rounds(job).is_empty() => {
                self.replays.with_label_values(&[ReplayState::Unequal.as_str()]).inc();
            }
            (_, "completed" | "settled" | "cancelled" | "expired" | "failed" | "rejected") => {
                self.closed.with_label_values(&[what]).inc();
                if times.begun_ms > 0 {
                    self.duration_seconds
                        .with_label_values(&[times.kind])
                        .observe(since(times.begun_ms).as_secs_f64());
                }
                self.record_replays(state, job);
                if let Some(span) = JobSpan::root(job.0, since(times.submitted_ms)) {
                    span.label("kind", times.kind)
                        .end_as(times.state, matches!(what, "expired" | "failed" | "rejected"));
                }
            }
            _ => {}
        }
    }

    /// Counts a job's replays when it closes, because until then a second verifier can overrule the
    /// first.
    fn record_replays(&self, state: &State, job: JobId) {
        for row in state.replays_of(job) {
            match row.state {
                ReplayState::Waiting | ReplayState::Replayed | ReplayState::Disputed => {}
                ReplayState::Unchecked
                | ReplayState::Equal
                | ReplayState::Unequal
                | ReplayState::Unopened => {
                    self.replays.with_label_values(&[row.state.as_str()]).inc();
                }
            }
            if row.state == ReplayState::Equal && row.dissenter.is_some() {
                self.replays.with_label_values(&["overruled"]).inc();
            }
        }
    }
}
