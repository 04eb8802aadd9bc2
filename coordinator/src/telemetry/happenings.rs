//! What entries did, as counters and as the spans of jobs. Every coordinator applies every entry, and again after a restart; so each is
//! told only by the process that led in its term. Sums over coordinators are then right, and no span is there twice. What a leader
//! had not applied when it ended is told by nobody: the ledger is the record, these are for rates.
//!
//! Only kinds of events are used. Their sentences hold what users wrote.

use super::{
    census::mai,
    registry::{counter, counters, histograms},
};
use matrixai_state::{Event, Movement, State, effect::Cause, ids::JobId, verdicts::ReplayState};
use matrixai_telemetry::JobSpan;
use prometheus::{CounterVec, HistogramVec, IntCounter, IntCounterVec, Registry};
use std::time::Duration;

/// From a task on an idle machine to a training of a day.
const JOB_BUCKETS_S: &[f64] = &[0.1, 0.3, 1.0, 3.0, 10.0, 30.0, 120.0, 600.0, 1_800.0, 7_200.0, 21_600.0, 86_400.0];
const TRAINING: &str = "training";
const ARRAY: &str = "array";
/// Why machines and the treasury are paid.
const PAID: [Cause; 6] =
    [Cause::PayRent, Cause::PayTraining, Cause::PayVerification, Cause::Reward, Cause::Subsidy, Cause::Fee];

/// The counters.
#[derive(Debug, Clone)]
pub(crate) struct Happenings {
    machines_lost: IntCounter,
    units: IntCounterVec,
    blocks: IntCounterVec,
    submitted: IntCounter,
    closed: IntCounterVec,
    replays: IntCounterVec,
    paid: CounterVec,
    wait_seconds: HistogramVec,
    duration_seconds: HistogramVec,
}

/// What is told of a job of either kind; ledger times, ms.
struct Life {
    kind: &'static str,
    state: &'static str,
    submitted_ms: u64,
    /// 0 before.
    begun_ms: u64,
}

impl Life {
    fn of(state: &State, job: JobId) -> Option<Self> {
        let life = |kind, state, submitted_ms, begun_ms| Self { kind, state, submitted_ms, begun_ms };
        let training = state.job(job).map(|row| life(TRAINING, row.state.as_str(), row.submitted_ms, row.matched_ms));
        training
            .or_else(|| state.array(job).map(|row| life(ARRAY, row.state.as_str(), row.submitted_ms, row.started_ms)))
    }
}

impl Happenings {
    pub(super) fn new(r: &Registry) -> Self {
        let help = |what: &str| format!("{what}. Counted by the leader: use sum");
        let kinds = ("kind", [TRAINING, ARRAY].as_slice());
        let wait = help("From a job's submission until it has machines");
        let duration = help("From when a job has machines until it closes");
        Self {
            machines_lost: counter(r, "matrixai_machines_lost_total", &help("Times that a machine went offline")),
            units: counters(
                r,
                "matrixai_units_total",
                &help("Drilling units by verdict; forfeited counts machines that did not deliver theirs"),
                ("verdict", &["accepted", "rejected", "void", "forfeited"]),
            ),
            blocks: counters(
                r,
                "matrixai_blocks_total",
                &help("Blocks that were written or missed; disputed and doubled count writers"),
                ("outcome", &["written", "missed", "disputed", "doubled"]),
            ),
            submitted: counter(r, "matrixai_jobs_submitted_total", &help("Jobs submitted")),
            closed: counters(
                r,
                "matrixai_jobs_closed_total",
                &help("Jobs closed, by their last state"),
                ("state", &["completed", "settled", "cancelled", "expired", "failed", "rejected"]),
            ),
            replays: counters(
                r,
                "matrixai_replays_total",
                &help("Replayed segments of closed trainings; overruled counts verifiers that were wrong"),
                ("result", &["equal", "unequal", "unopened", "overruled"]),
            ),
            paid: counters(
                r,
                "matrixai_paid_mai_total",
                &help("Money paid to owners of machines, and as fees"),
                ("cause", &PAID.map(Cause::as_str)),
            ),
            wait_seconds: histograms(r, ("matrixai_job_wait_seconds", &wait), JOB_BUCKETS_S, kinds),
            duration_seconds: histograms(r, ("matrixai_job_duration_seconds", &duration), JOB_BUCKETS_S, kinds),
        }
    }

    /// Tells of the entry with this index and ledger time. `state` has it applied, and maybe some more.
    pub(crate) fn note(&self, state: &State, (index, now_ms): (u64, u64), events: &[Event], movements: &[Movement]) {
        for event in events {
            match event.kind.split_once('.') {
                Some(("machine", "lost")) => self.machines_lost.inc(),
                Some(("unit", verdict @ ("accepted" | "rejected" | "void" | "forfeited"))) => {
                    self.units.with_label_values(&[verdict]).inc();
                }
                Some(("block", outcome)) => self.blocks.with_label_values(&[outcome]).inc(),
                Some(("job", what)) => {
                    if let Some(span) = JobSpan::begin(event.subject, event.kind) {
                        span.number("log.index", index).end();
                    }
                    self.of_job(state, JobId(event.subject), what, now_ms);
                }
                _ => {}
            }
        }
        // A payment is two lines, of which one gains.
        for line in movements.iter().filter(|line| line.balance_change > 0 && PAID.contains(&line.cause)) {
            self.paid.with_label_values(&[line.cause.as_str()]).inc_by(mai(line.balance_change.unsigned_abs()));
        }
    }

    fn of_job(&self, state: &State, job: JobId, what: &str, now_ms: u64) {
        let since = |then_ms: u64| Duration::from_millis(now_ms.saturating_sub(then_ms));
        let Some(life) = Life::of(state, job) else { return };
        match (life.kind, what) {
            (_, "submitted") => self.submitted.inc(),
            (TRAINING, "matched") | (ARRAY, "running") => {
                let waited = since(life.submitted_ms);
                self.wait_seconds.with_label_values(&[life.kind]).observe(waited.as_secs_f64());
                if let Some(span) = JobSpan::begin_backdated(job.0, "wait", waited) {
                    span.end();
                }
            }
            (_, "completed" | "settled" | "cancelled" | "expired" | "failed" | "rejected") => {
                self.closed.with_label_values(&[what]).inc();
                if life.begun_ms > 0 {
                    self.duration_seconds.with_label_values(&[life.kind]).observe(since(life.begun_ms).as_secs_f64());
                }
                self.of_replays(state, job);
                if let Some(span) = JobSpan::root(job.0, since(life.submitted_ms)) {
                    span.label("kind", life.kind).end_as(life.state, matches!(what, "expired" | "failed" | "rejected"));
                }
            }
            _ => {}
        }
    }

    /// At the close, since until then a second verifier may overrule the first.
    fn of_replays(&self, state: &State, job: JobId) {
        for row in state.replays_of(job) {
            match row.state {
                ReplayState::Waiting | ReplayState::Replayed => {}
                ReplayState::Equal | ReplayState::Unequal | ReplayState::Unopened => {
                    self.replays.with_label_values(&[row.state.as_str()]).inc();
                }
            }
            if row.state == ReplayState::Equal && row.dissenter.is_some() {
                self.replays.with_label_values(&["overruled"]).inc();
            }
        }
    }
}
