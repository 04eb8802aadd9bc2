//! Tells the owner what the worker is doing and what switching off would cost, in the log and in a file.
//! This module also postpones idle sleep while that cost is not zero.
//!
//! The ledger is read at the start, after a paid assignment, and periodically while something is at
//! stake. A machine that only drills therefore adds no load to the coordinators.

use super::{
    Urgency, WorkerStatus,
    exposure::{Exposure, Records},
};
use crate::{
    agent::{Action, Task},
    artifacts::blocking,
    cancel::Cancel,
    clock::Clock,
    coordinators::Coordinators,
    identity::write_atomically,
    run::RunnerEnv,
};
use matrixai_platform::power::{self, KeepAwake};
use matrixai_protocol::ids::machine_id;
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, SystemTime},
};
use tokio::{
    sync::{Notify, watch},
    time::sleep,
};

/// The file in the data directory that holds the [`StatusReport`].
const FILE: &str = "status.json";
/// The interval at which the ledger is read while something is at stake.
const READ_INTERVAL: Duration = Duration::from_secs(10);
/// The minimum interval between two readings while nothing is at stake.
const READ_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The maximum number of training jobs that are followed. A machine trains for one job at a time.
const TRAININGS_MAX: usize = 256;

type Id = [u8; 20];

/// The status that a worker has last stored in its data directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatusReport {
    /// "starting", "working", "draining" or "paused". An idle worker is also "working".
    pub state: String,
    /// The reason why the worker is draining or paused.
    pub reason: Option<String>,
    /// Whether the worker has a session or, while it is paused, gets answers to its polls. Workers of
    /// earlier releases do not report this.
    pub connected: Option<bool>,
    /// The obligations at stake, or `None` if no coordinator has answered yet.
    pub exposure: Option<Exposure>,
    /// Whether the worker postpones the machine's idle sleep.
    pub keeps_awake: bool,
    /// The ids of the training jobs that are followed, in hex. The ledger cannot list them by machine.
    trainings: Vec<String>,
}

/// Learns of the assignments that can put the owner's money at stake.
#[derive(Debug, Default)]
pub(crate) struct PaidWork {
    trainings: Mutex<BTreeSet<Id>>,
    assigned: Notify,
}

/// The result of the newest reading of the ledger.
#[derive(Debug, Clone, Copy)]
struct Reading {
    exposure: Option<Exposure>,
    /// The ledger time in ms at which the machine was last busy for a buyer, or else the worker's start.
    busy_ms: u64,
}

/// The task that maintains the report.
#[derive(Debug)]
pub(crate) struct StatusReporter {
    data: PathBuf,
    keep_awake_ms: u64,
    machine: Id,
    coordinators: Arc<Coordinators>,
    clock: Arc<Clock>,
    paid_work: Arc<PaidWork>,
}

impl StatusReport {
    /// Reads the report in a data directory. There is none before the worker has been enrolled.
    #[must_use]
    pub fn read(data: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(data.join(FILE)).ok()?).ok()
    }

    /// Replaces the state that the previous worker has left, and keeps its obligations. The new worker
    /// reports nothing until it has reached a coordinator, which may take indefinitely.
    pub(crate) fn mark_starting(data: &Path) {
        let Some(earlier) = Self::read(data) else { return };
        let report = Self {
            state: "starting".to_owned(),
            reason: None,
            connected: Some(false),
            keeps_awake: false,
            ..earlier
        };
        report.write(data);
    }

    fn write(&self, data: &Path) {
        let bytes = serde_json::to_vec(self).expect("the report serialises to JSON");
        if let Err(error) = write_atomically(&data.join(FILE), &bytes, 0o600) {
            tracing::warn!(%error, "failed to write the status file");
        }
    }
}

impl PaidWork {
    /// Examines an action of the agent.
    pub(crate) fn observe(&self, action: &Action) {
        let (Action::Run(assignment) | Action::Recall(assignment)) = action else { return };
        match &assignment.task {
            Task::Train(_)
            | Task::Reduce(_)
            | Task::Replay(_)
            | Task::Steps(_)
            | Task::Check(_) => {
                let mut trainings = self.trainings();
                if trainings.len() < TRAININGS_MAX {
                    trainings.extend(assignment.task.job());
                }
            }
            Task::BeginRental(_) | Task::Dispute(_) | Task::CheckAnswer(_) | Task::Rerun(_) => {}
            // Paid tasks of an array job follow the start of a rental.
            Task::Array(_)
            | Task::ReturnChunks(_)
            | Task::Deliver(_)
            | Task::PublishArtifacts(_)
            | Task::Open(_)
            | Task::Drill(_)
            | Task::Reveal(_)
            | Task::RowChallenge(_)
            | Task::Block(_) => return,
        }
        self.assigned.notify_one();
    }

    fn trainings(&self) -> MutexGuard<'_, BTreeSet<Id>> {
        self.trainings.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl StatusReporter {
    /// Starts the task, which runs until `stopped` is set. It must be told of all assignments through the
    /// returned value.
    pub(crate) fn start(
        (data, keep_awake_s): (PathBuf, u32),
        (env, clock): (&RunnerEnv, &Arc<Clock>),
        status: watch::Receiver<WorkerStatus>,
        stopped: Cancel,
    ) -> Arc<PaidWork> {
        let earlier = StatusReport::read(&data).unwrap_or_default();
        let paid_work = Arc::new(PaidWork::default());
        let id = |text: &String| Id::try_from(hex::decode(text).ok()?).ok();
        paid_work.trainings().extend(earlier.trainings.iter().filter_map(id));
        let reporter = Self {
            data,
            keep_awake_ms: u64::from(keep_awake_s) * 1_000,
            machine: machine_id(env.sealer.cluster_id(), &env.machine_key),
            coordinators: Arc::clone(&env.coordinators),
            clock: Arc::clone(clock),
            paid_work: Arc::clone(&paid_work),
        };
        let reachable = env.counters.watch_reachable();
        tokio::spawn(async move {
            let first = Reading { exposure: earlier.exposure, busy_ms: reporter.now_ms() };
            let (sender, readings) = watch::channel(first);
            let running = async {
                let reporting = reporter.report(status, reachable, readings);
                tokio::join!(reporter.read_ledger(&sender), reporting)
            };
            stopped.guard(running).await;
            reporter.warn_of_absence(sender.borrow().exposure);
        });
        paid_work
    }

    async fn read_ledger(&self, readings: &watch::Sender<Reading>) {
        loop {
            let asked = self.paid_work.trainings().clone();
            let records = Records::read(&self.coordinators, self.machine, &asked).await;
            let (now_ms, mut reading) = (self.now_ms(), *readings.borrow());
            if let Some(records) = &records {
                reading.exposure = Some(records.exposure(now_ms, reading.exposure));
                if records.is_busy() {
                    reading.busy_ms = now_ms;
                }
                let matters = |job: &Id| !asked.contains(job) || records.is_at_stake(job, now_ms);
                self.paid_work.trainings().retain(matters);
            }
            // A failed reading is announced too, because the time for staying awake may have run out.
            readings.send_replace(reading);
            if records.is_some() && reading.exposure.is_some_and(|of| of.is_free(now_ms)) {
                tokio::join!(sleep(READ_INTERVAL_MIN), self.paid_work.assigned.notified());
            } else {
                sleep(READ_INTERVAL).await;
            }
        }
    }

    async fn report(
        &self,
        mut status: watch::Receiver<WorkerStatus>,
        mut reachable: watch::Receiver<bool>,
        mut readings: watch::Receiver<Reading>,
    ) {
        let (mut known, mut request) = (StatusReport::default(), None);
        loop {
            let (now, reading) = (*status.borrow_and_update(), *readings.borrow_and_update());
            if !reading.is_worth_staying_awake(self.now_ms(), self.keep_awake_ms)
                || power::is_on_battery()
            {
                request = None;
            } else if request.is_none() {
                let made = KeepAwake::request("MatrixAI's pay for this computer is at stake");
                if let Err(error) = &made {
                    tracing::warn!(%error, "failed to postpone idle sleep");
                }
                request = Some(made);
            }
            let (state, reason) = match now {
                WorkerStatus::Working => ("working", None),
                WorkerStatus::Draining(reason) => ("draining", Some(reason)),
                WorkerStatus::Paused { reason, .. } => ("paused", Some(reason)),
            };
            let connected = Some(*reachable.borrow_and_update());
            let report = StatusReport {
                state: state.to_owned(),
                reason: reason.map(str::to_owned),
                connected,
                exposure: reading.exposure,
                keeps_awake: matches!(request, Some(Ok(_))),
                trainings: self.paid_work.trainings().iter().map(hex::encode).collect(),
            };
            if report != known {
                self.log_changes(&known, &report, now);
                self.store(&report).await;
                known = report;
            }
            tokio::select! {
                Ok(()) = status.changed() => {}
                Ok(()) = reachable.changed() => {}
                _ = readings.changed() => {}
            }
        }
    }

    fn log_changes(&self, known: &StatusReport, report: &StatusReport, status: WorkerStatus) {
        // The deadline for challenges moves with every job, which is not worth a line each time.
        let kinds = |of: &StatusReport| {
            let of = of.exposure.unwrap_or_default();
            let times = [of.rented_until_ms, of.challengeable_until_ms].map(|ms| ms.is_some());
            (of.disputes, of.open_trainings > 0, times)
        };
        if report.reason != known.reason && status.urgency() == Some(Urgency::Immediate) {
            self.warn_of_absence(report.exposure);
        } else if let Some(exposure) = report.exposure.filter(|_| kinds(report) != kinds(known)) {
            let (explanation, keeps_awake) = (exposure.explain(self.now_ms()), report.keeps_awake);
            tracing::info!(explanation, keeps_awake, "the cost of switching off has changed");
        }
    }

    fn warn_of_absence(&self, exposure: Option<Exposure>) {
        let now_ms = self.now_ms();
        if let Some(exposure) = exposure.filter(|of| !of.is_free(now_ms)) {
            let explanation = exposure.explain(now_ms);
            tracing::warn!(explanation, "this machine is going offline while money is at stake");
        }
    }

    async fn store(&self, report: &StatusReport) {
        let (report, data) = (report.clone(), self.data.clone());
        blocking(move || report.write(&data)).await;
    }

    /// Returns the ledger time in ms. A worker that was started paused has only the system's time.
    fn now_ms(&self) -> u64 {
        if self.clock.is_set() {
            return self.clock.ledger_ms();
        }
        SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
    }
}

impl Reading {
    /// Whether idle sleep is postponed. The machine waits for at most `wait_ms_max` after its last paid
    /// work, and not at all for a deadline that is further away.
    fn is_worth_staying_awake(&self, now_ms: u64, wait_ms_max: u64) -> bool {
        let Some(exposure) = self.exposure.filter(|of| !of.is_free(now_ms)) else { return false };
        let limit_ms = self.busy_ms.saturating_add(wait_ms_max);
        let is_in_reach = exposure.rented_until_ms.is_some()
            || exposure.free_from_ms().is_none_or(|from_ms| from_ms <= limit_ms);
        wait_ms_max > 0 && now_ms < limit_ms && is_in_reach
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sleep_is_postponed_only_for_a_short_wait() {
        let free = Exposure::default();
        let window = |until_ms| Exposure { challengeable_until_ms: Some(until_ms), ..free };
        let rented = Exposure { rented_until_ms: Some(90_000), ..window(93_600) };
        let disputed = Exposure { disputes: 1, ..free };
        for (exposure, now_ms, wait_ms_max, expected) in [
            (free, 1_000, 7_200, false),
            (window(4_600), 1_000, 7_200, true),
            (window(4_600), 4_600, 7_200, false),
            (window(4_600), 1_000, 0, false),
            (window(90_000), 1_000, 7_200, false),
            (rented, 1_000, 7_200, true),
            (disputed, 8_199, 7_200, true),
            (disputed, 8_200, 7_200, false),
        ] {
            let reading = Reading { exposure: Some(exposure), busy_ms: 1_000 };
            let stays_awake = reading.is_worth_staying_awake(now_ms, wait_ms_max);
            assert_eq!(stays_awake, expected, "{exposure:?} at {now_ms}");
        }
    }
}
