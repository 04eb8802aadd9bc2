//! The worker's session and assignment counters, which are maintained whether or not metrics are
//! served.

use matrixai_telemetry::MetricsPage;
use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::sync::watch;

/// The label values for the kinds of long-running assignments and for their outcomes.
const KINDS: [&str; 10] =
    ["drill", "rows", "train", "reduce", "replay", "show", "tasks", "steps", "check", "deliver"];
const OUTCOMES: [&str; 3] = ["done", "stopped", "failed"];

/// The counters of one worker.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    counts: Mutex<Counts>,
    /// Whether the worker has a session or, while it is paused, gets answers to its polls.
    reachable: watch::Sender<bool>,
}

#[derive(Debug, Default)]
struct Counts {
    connected: bool,
    sessions: f64,
    running: BTreeMap<&'static str, f64>,
    busy_s: BTreeMap<&'static str, f64>,
    ended: BTreeMap<[&'static str; 2], f64>,
}

impl Counters {
    /// Records that a session with a coordinator has started or ended.
    pub(crate) fn set_connected(&self, connected: bool) {
        self.set_reachable(connected);
        let mut counts = self.counts();
        counts.connected = connected;
        counts.sessions += f64::from(connected);
    }

    /// Records whether a coordinator is reachable. Receivers are woken only by a change.
    pub(crate) fn set_reachable(&self, reachable: bool) {
        self.reachable.send_if_modified(|known| std::mem::replace(known, reachable) != reachable);
    }

    pub(crate) fn watch_reachable(&self) -> watch::Receiver<bool> {
        self.reachable.subscribe()
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.counts().connected
    }

    pub(crate) fn record_start(&self, kind: &'static str) {
        *self.counts().running.entry(kind).or_default() += 1.0;
    }

    pub(crate) fn record_end(&self, kind: &'static str, outcome: &'static str, duration: Duration) {
        let mut counts = self.counts();
        *counts.running.entry(kind).or_default() -= 1.0;
        *counts.busy_s.entry(kind).or_default() += duration.as_secs_f64();
        *counts.ended.entry([kind, outcome]).or_default() += 1.0;
    }

    pub(crate) fn write(&self, sheet: &mut MetricsPage) {
        let counts = self.counts();
        let by_kind = |of: &BTreeMap<&str, f64>| {
            KINDS.map(|kind| (kind, of.get(kind).copied().unwrap_or(0.0)))
        };
        sheet.add(
            "matrixai_worker_connected",
            "1 while the worker has a session with a coordinator",
            counts.connected.into(),
        );
        sheet.add("matrixai_worker_sessions_total", "Sessions started", counts.sessions);
        sheet.add_labelled(
            "matrixai_worker_assignments",
            "Assignments currently running",
            "kind",
            by_kind(&counts.running),
        );
        let help = "Total duration of assignments, added when each one ends";
        sheet.add_labelled(
            "matrixai_worker_busy_seconds_total",
            help,
            "kind",
            by_kind(&counts.busy_s),
        );
        let all = KINDS.into_iter().flat_map(|kind| OUTCOMES.map(|outcome| [kind, outcome]));
        let ended = all.map(|labels| (labels, counts.ended.get(&labels).copied().unwrap_or(0.0)));
        sheet.add_with_two_labels(
            "matrixai_worker_assignments_ended_total",
            "Assignments that ended",
            ["kind", "outcome"],
            ended,
        );
    }

    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
