//! Runners carry out an assignment between `Action::Run` and `Event::Finished`. A runner is an
//! async function that fetches inputs, passes heavy work to a compute thread, and reports. It is
//! dropped when its assignment is cancelled, and the compute thread stops within a few
//! milliseconds.

mod array;
mod blocks;
mod checked_files;
mod dispute;
mod drill;
mod failure;
mod job;
mod language;
mod listings;
mod models;
mod observed;
mod players;
mod reduce;
mod replay;
mod rows;
mod tenants;
mod train;

pub(crate) use array::{
    access::{RunningTasks, TaskAccess, TaskKey},
    env::ArrayEnv,
    leases::Leases,
    listed_files::merge as merge_listings,
    programs::{self, LiveOutput, ProgramHost},
    records::Recorder,
    work_area::WorkArea,
};
pub(crate) use job::RunnerEnv;
pub(crate) use language::TrainingStore;
pub(crate) use rows::RowCache;
pub(crate) use tenants::Tenants;

use crate::job_keys::LACKS_KEY;
use crate::{
    agent::{Assignment, BlockWork, Event, FAILED_PART, Report, Task, TaskEnd},
    cancel::Cancel,
    clock::Clock,
    convert,
    journal::{Journal, Secret, Subject},
    mailbox::Mailbox,
    text::{truncate, without_quotations},
};
use failure::Failure;
use futures::FutureExt as _;
use job::{Job, PROGRAM, WorkerStart};
use matrixai_encryption::HashMask;
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::{ids::machine_id, spec::Model};
use observed::AssignmentTelemetry;
use std::{collections::BTreeMap, sync::Arc};

/// The maximum length in bytes of a failure's detail text that the ledger accepts.
const DETAIL_BYTES_MAX: usize = 256;

/// Starts and stops runners. The agent decides how many run at once.
#[derive(Debug)]
pub(crate) struct Runners {
    env: Arc<RunnerEnv>,
    arrays: Arc<ArrayEnv>,
    mailbox: Mailbox,
    running: BTreeMap<String, Cancel>,
    clock: Arc<Clock>,
    /// The local time in ms at which this set of runners was created.
    since_ms: u64,
    after_crash: bool,
    /// The worker's start in ledger time. It is set with the first task, because only a session
    /// provides ledger time.
    worker_start: Option<WorkerStart>,
}

impl Runners {
    pub(crate) fn new(
        env: Arc<RunnerEnv>,
        arrays: Arc<ArrayEnv>,
        mailbox: Mailbox,
        clock: Arc<Clock>,
    ) -> Self {
        let (since_ms, after_crash) = (clock.now_ms(), env.work_area.programs.take_crash_flag());
        Self {
            env,
            arrays,
            mailbox,
            running: BTreeMap::new(),
            clock,
            since_ms,
            after_crash,
            worker_start: None,
        }
    }

    /// Starts a runner, the async task that carries out an assignment and sends a `Finished` event
    /// when it ends.
    pub(crate) fn start(&mut self, mut assignment: Assignment) {
        let key = self.env.keys.admit(&self.env.sealer, &mut assignment);
        let cipher = key.iter().flatten().map(|of| of.cipher.clone()).next().unwrap_or_default();
        let training =
            assignment.task.job().filter(|_| key.is_ok() && is_training(&assignment.task));
        let admitted =
            training.map_or(Ok(true), |job| self.env.trainings.admits(job, cipher.vault()));
        let cancel = Cancel::default();
        // Forget the cancellation tokens of the assignments that have already ended.
        self.running.retain(|_, cancel| cancel.is_held());
        self.running.insert(assignment.key.clone(), cancel.clone());
        let (ms, after_crash) = (self.clock.ledger_at(self.since_ms), self.after_crash);
        let worker_start = *self.worker_start.get_or_insert(WorkerStart { ms, after_crash });
        let (artifacts, tenant) = match self.env.tenants.for_task(&assignment.task) {
            Some((job, tenant)) => (self.env.artifacts.for_job(job, tenant.id), Some(tenant)),
            None => (self.env.artifacts.clone(), None),
        };
        let artifacts = if assignment.task.has_model() {
            artifacts.with_names(cipher.clone())
        } else {
            artifacts
        };
        let job = Job {
            env: Arc::clone(&self.env),
            artifacts,
            cipher,
            swarm: None,
            tenant,
            mailbox: self.mailbox.clone(),
            key: assignment.key.as_str().into(),
            cancel,
            worker_start,
            as_nobody: self.env.work_area.programs.as_nobody(),
        };
        let arrays = Arc::clone(&self.arrays);
        let is_array = matches!(assignment.task, Task::Array(_));
        let mut runner = Box::pin(async move {
            let machine = || machine_id(job.env.sealer.cluster_id(), &job.env.machine_key);
            let observed = AssignmentTelemetry::begin(&job.env.counters, &assignment.task, machine);
            let result = match &key {
                Ok(_) if admitted.is_err() => {
                    Err(Failure::internal("cannot record the key's fingerprint"))
                }
                Ok(_) if matches!(admitted, Ok(false)) => {
                    Err(Failure::Rejected("another assignment of the same job had another key"))
                }
                Ok(_) => job
                    .cancel
                    .guard(perform_with_checked_files(&job, &arrays, &assignment.task))
                    .await
                    .unwrap_or(Err(Failure::Stopped)),
                Err(LACKS_KEY) => Err(Failure::internal(LACKS_KEY)),
                Err(reason) => Err(Failure::Rejected(reason)),
            };
            let end = end(&assignment, job.mask(), result);
            observed.end(&end);
            job.mailbox.send(Event::Finished { key: assignment.key, end }).await;
        });
        // Waking another thread costs more than a tiny lease, so a lease runs here until it first waits.
        if !is_array || runner.as_mut().now_or_never().is_none() {
            tokio::spawn(runner);
        }
    }

    /// Returns the registry of active array leases and their unstarted tasks.
    pub(crate) fn leases(&self) -> Leases {
        self.env.leases.clone()
    }

    /// Returns the capacity of this machine that array tasks are not using.
    pub(crate) fn spare_capacity(&self) -> v1::DeclareRoom {
        self.env.work_area.spare_capacity()
    }

    /// Cancels the async task (runner) that carries out this assignment.
    pub(crate) fn cancel(&mut self, key: &str) {
        if let Some(cancel) = self.running.remove(key) {
            cancel.set();
        }
    }

    /// Cancels the async tasks (runners) of all running assignments.
    pub(crate) fn stop(&mut self) {
        std::mem::take(&mut self.running).into_values().for_each(|cancel| cancel.set());
    }
}

fn is_training(task: &Task) -> bool {
    match task {
        Task::Dispute(dispute) => dispute.training.is_some(),
        task => !matches!(task, Task::Array(_) | Task::Rerun(_) | Task::CheckAnswer(_)),
    }
}

/// Performs a task, and repeats it with files that are verified again if one turns out to be damaged. Parts
/// of a lease are already reported by then, so a batch repeats only the rest, and the ledger reassigns steps.
async fn perform_with_checked_files(
    job: &Job,
    arrays: &ArrayEnv,
    task: &Task,
) -> Result<(), Failure> {
    let mut may_repeat = matches!(task, Task::Train(_) | Task::Reduce(_) | Task::Replay(_));
    loop {
        match perform(job, arrays, task).await {
            Err(Failure::DamagedFile) if std::mem::take(&mut may_repeat) => {}
            result => return result,
        }
    }
}

async fn perform(job: &Job, arrays: &ArrayEnv, task: &Task) -> Result<(), Failure> {
    let array = match task {
        Task::Array(array) => Some(array),
        Task::Rerun(rerun) => Some(&rerun.array),
        _ => None,
    };
    if let Some((check, array)) = job.env.owner_check.as_ref().zip(array)
        && !check.allows(array).await
    {
        return Err(Failure::CannotStart("this machine runs only programs that its owner has signed, and no coordinator has shown that signature".to_owned()));
    }
    match task {
        Task::Drill(drill) => drill::run(job, drill).await,
        Task::RowChallenge(rows) => rows::run(job, rows).await,
        Task::Train(task) => match task.context.spec.model {
            Model::Perceptron(_) => train::run(job, task).await,
            Model::Language(_) | Model::Conflicting(..) => language::train(job, task).await,
        },
        Task::Reduce(task) => match task.context.spec.model {
            Model::Perceptron(_) => reduce::run(job, task).await,
            Model::Language(_) | Model::Conflicting(..) => language::reduce(job, task).await,
        },
        Task::Replay(task) => match task.context.spec.model {
            Model::Perceptron(_) => replay::run(job, task).await,
            Model::Language(_) | Model::Conflicting(..) => language::replay(job, task).await,
        },
        Task::Steps(task) => language::steps::train(job, task).await,
        Task::Check(task) => language::steps::check(job, task).await,
        Task::CheckAnswer(task) => models::check::run(job, &arrays.models, task).await,
        Task::Rerun(task) => array::rerun::run(job, arrays, task).await,
        Task::Dispute(task) => dispute::run(job, task).await,
        Task::Deliver(task) => language::steps::deliver(job, task).await,
        Task::PublishArtifacts(task) => {
            language::publish(job, task);
            Ok(())
        }
        Task::Block(work) => blocks::run(job, work).await,
        Task::Array(array) => {
            let result = array::run(job, arrays, array).await;
            let has_container = array.custody.as_ref().is_some_and(|custody| custody.container);
            // Probe before reporting the failure, so that the ledger does not reassign the tasks to
            // a machine that cannot run them.
            if has_container
                && matches!(result, Err(Failure::CannotStart(_) | Failure::Internal(_)))
            {
                arrays.programs.probe_again().await;
            }
            result
        }
        Task::Reveal(_) | Task::Open(_) | Task::ReturnChunks(_) | Task::BeginRental(_) => {
            Err(Failure::Internal("these requests are answered immediately".to_owned()))
        }
    }
}

/// Converts a runner's result into the outcome for the agent. A failed drill is forfeited without a
/// report, so that nothing about its result leaks.
fn end(assignment: &Assignment, mask: &HashMask, result: Result<(), Failure>) -> TaskEnd {
    let mut false_delta = None;
    let is_public_reason = matches!(
        result,
        Err(Failure::Rejected(_)
            | Failure::Program(_)
            | Failure::Unreachable(_)
            | Failure::Crashed
            | Failure::LostInput(_))
    );
    let (reason, detail) = match result {
        Ok(()) => return TaskEnd::Done,
        Err(Failure::Stopped) => return TaskEnd::Stopped,
        Err(Failure::BadData(detail)) => ("bad_data", detail),
        Err(Failure::Rejected(reason)) => ("bad_data", reason.to_owned()),
        Err(Failure::FalseDelta(virtual_worker, delta)) => {
            false_delta = Some(v1::FalseDelta { virtual_worker, delta: delta.to_vec() });
            (
                "bad_data",
                format!(
                    "the delta of virtual worker {virtual_worker} differs from its recomputation"
                ),
            )
        }
        Err(Failure::LostInput(error)) => ("lost_input", error.to_string()),
        Err(Failure::Internal(detail)) => ("internal", detail),
        Err(Failure::DamagedFile) => {
            ("internal", "a cached model file has changed while it was in use".to_owned())
        }
        Err(Failure::CannotStart(detail)) => {
            let is_known =
                matches!(&assignment.task, Task::Array(array) if array.accepts_cannot_start);
            (if is_known { "cannot_start" } else { "internal" }, detail)
        }
        Err(Failure::Unreachable(detail)) => ("unreachable", detail),
        Err(Failure::Program(detail)) => (PROGRAM, detail),
        Err(Failure::Crashed) => {
            ("crashed", "the worker process exited while it ran this task".to_owned())
        }
    };
    // The ledger is public, so strip quoted data unless the job is known to be public. A worker is
    // not told whether a training job is private.
    let public = matches!(&assignment.task, Task::Array(array) if array.private_vault().is_none());
    let detail = if public { detail } else { without_quotations(&detail) };
    tracing::warn!(key = assignment.key, reason, detail, "a task failed");
    let is_hidden = !is_public_reason
        && assignment.encrypted.is_some()
        && false_delta.is_none()
        && detail != LACKS_KEY;
    let detail = if is_hidden {
        "the job is encrypted, so only the worker's log has the reason".to_owned()
    } else {
        detail
    };
    let (job_id, attempt, reduction) = match &assignment.task {
        Task::Train(train) => (train.context.job, train.attempt, false),
        Task::Replay(replay) => (replay.context.job, replay.attempt, false),
        Task::Steps(steps) => (steps.context.job, steps.attempt, false),
        Task::Check(check) => (check.job, check.attempt, false),
        Task::Array(array) => (array.job, array.attempt, false),
        // A reduction, which combines a training round's deltas, has no lease and therefore no
        // attempt number.
        Task::Reduce(reduce) => (reduce.context.job, 0, true),
        Task::RowChallenge(_)
        | Task::Deliver(_)
        | Task::CheckAnswer(_)
        | Task::Rerun(_)
        | Task::Dispute(_) => {
            return TaskEnd::Failed { report: None, retry: true };
        }
        // Do not retry a block whose log entries are invalid.
        Task::Block(work) => {
            return TaskEnd::Failed {
                report: None,
                retry: matches!(work, BlockWork::Write(_)) && reason != "bad_data",
            };
        }
        Task::Drill(_)
        | Task::PublishArtifacts(_)
        | Task::Reveal(_)
        | Task::Open(_)
        | Task::ReturnChunks(_)
        | Task::BeginRental(_) => {
            return TaskEnd::Failed { report: None, retry: false };
        }
    };
    let failed = v1::TaskFailed {
        job: job_id.to_vec(),
        attempt,
        reason: reason.to_owned(),
        detail: truncate(&detail, DETAIL_BYTES_MAX).to_owned(),
        block: None,
        false_delta,
    };
    let report =
        convert::report(&assignment.key, FAILED_PART, mask.applied(Kind::TaskFailed(failed)));
    TaskEnd::Failed { report: Some(report), retry: reduction && reason != "bad_data" }
}

/// Builds the report that opens a segment's trace, or returns `None` for any other assignment.
pub(crate) fn opening_report(assignment: &Assignment, journal: &Journal) -> Option<Report> {
    let is_opening = matches!(assignment.task, Task::Open(_));
    is_opening.then(|| immediate_report(assignment, journal, &Leases::default())).flatten()
}

/// Builds the report for an assignment that needs no computation: opening a commitment, confirming
/// a rental's start, or returning chunks.
pub(crate) fn immediate_report(
    assignment: &Assignment,
    journal: &Journal,
    leases: &Leases,
) -> Option<Report> {
    let (subject, command): (_, fn(&Task, Secret) -> Option<Kind>) = match &assignment.task {
        Task::Reveal(reveal) => (Subject::Unit(reveal.unit), drill::reveal),
        Task::Open(open) => {
            let (job, round, virtual_worker) = (open.job, open.round, open.virtual_worker);
            (Subject::Segment { job, round, virtual_worker }, train::open)
        }
        Task::ReturnChunks(request) => {
            let (end, before) = leases.give_back(request);
            let returned = v1::BlocksReturned {
                job: request.job.to_vec(),
                attempt: request.attempt,
                end,
                before,
            };
            return Some(convert::report(&assignment.key, 0, Kind::BlocksReturned(returned)));
        }
        Task::BeginRental(begin) => {
            let started = v1::AgreementStarted { agreement: begin.agreement.to_vec() };
            return Some(convert::report(&assignment.key, 0, Kind::AgreementStarted(started)));
        }
        Task::Drill(_)
        | Task::Block(_)
        | Task::PublishArtifacts(_)
        | Task::RowChallenge(_)
        | Task::Train(_)
        | Task::Reduce(_)
        | Task::Replay(_)
        | Task::Steps(_)
        | Task::Check(_)
        | Task::CheckAnswer(_)
        | Task::Rerun(_)
        | Task::Deliver(_)
        | Task::Dispute(_)
        | Task::Array(_) => {
            return None;
        }
    };
    let secret = match journal.secret(&subject) {
        Ok(secret) => secret?,
        Err(error) => {
            tracing::error!(%error, key = assignment.key, "failed to read a commitment's secret \
                from the journal");
            return None;
        }
    };
    command(&assignment.task, secret).map(|command| convert::report(&assignment.key, 0, command))
}
