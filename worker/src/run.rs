//! Runners: what happens between `Action::Run` and `Event::Finished`. A runner is an async function that fetches inputs,
//! hands the heavy part to a thread that computes, and reports; it is dropped when its assignment is cancelled, and the
//! thread notices within a few milliseconds.

mod array;
mod blocks;
mod drill;
mod job;
mod language;
mod observed;
mod reduce;
mod replay;
mod rows;
mod tenants;
mod train;

pub(crate) use array::{ContainerHost, Leases, Present, Recorder, Workplace};
pub(crate) use job::Env;
pub(crate) use language::TrainingStock;
pub(crate) use rows::KeptRows;
pub(crate) use tenants::Tenants;

use crate::agent::{Assignment, BlockWork, End, Event, FAILED_PART, Report, Task};
use crate::cancel::Cancel;
use crate::clock::Clock;
use crate::convert;
use crate::identity::machine_id;
use crate::journal::{Journal, Secret, Subject};
use crate::mailbox::Mailbox;
use crate::text::{cut, without_quotations};
use job::{ALL_E6, Birth, Failure, Job, PROGRAM, hash, weights_bytes};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::spec::Model;
use observed::Observed;
use std::{collections::BTreeMap, sync::Arc};

/// Longest detail of a failure that the ledger takes, bytes.
const DETAIL_BYTES_MAX: usize = 256;

/// Starts and stops runners; the agent sees to it how many run.
#[derive(Debug)]
pub(crate) struct Runners {
    env: Arc<Env>,
    mailbox: Mailbox,
    running: BTreeMap<String, Cancel>,
    clock: Arc<Clock>,
    /// Own time from which on these run what they are given, ms.
    since_ms: u64,
    after_crash: bool,
    /// Known with the first task: only a session tells the ledger's time.
    birth: Option<Birth>,
}

impl Runners {
    pub(crate) fn new(env: Arc<Env>, mailbox: Mailbox, clock: Arc<Clock>) -> Self {
        let (since_ms, after_crash) = (clock.now_ms(), env.workplace.was_left());
        Self { env, mailbox, running: BTreeMap::new(), clock, since_ms, after_crash, birth: None }
    }

    /// Starts a runner; `Finished` follows.
    pub(crate) fn start(&mut self, assignment: Assignment) {
        let cancel = Cancel::default();
        // Those that ended by themselves need no stopping any more.
        self.running.retain(|_, cancel| cancel.is_held());
        self.running.insert(assignment.key.clone(), cancel.clone());
        let (ms, after_crash) = (self.clock.ledger_at(self.since_ms), self.after_crash);
        let birth = *self.birth.get_or_insert(Birth { ms, after_crash });
        let (artifacts, tenant) = match self.env.tenants.of(&assignment.task) {
            Some((job, tenant)) => (self.env.artifacts.of_job(job, tenant.id), Some(tenant)),
            None => (self.env.artifacts.clone(), None),
        };
        let job = Job {
            env: Arc::clone(&self.env),
            artifacts,
            tenant,
            mailbox: self.mailbox.clone(),
            key: assignment.key.as_str().into(),
            cancel,
            birth,
            apart: self.env.workplace.apart(),
        };
        tokio::spawn(async move {
            let machine = || machine_id(job.env.sealer.cluster_id(), &job.env.machine_key);
            let observed = Observed::begin(&job.env.figures, &assignment.task, machine);
            let result = job.cancel.guard(perform(&job, &assignment.task)).await.unwrap_or(Err(Failure::Stopped));
            let end = end(&assignment, result);
            observed.end(&end);
            job.mailbox.tell(Event::Finished { key: assignment.key, end }).await;
        });
    }

    /// What of arrays has not begun.
    pub(crate) fn leases(&self) -> Leases {
        self.env.leases.clone()
    }

    /// What the tasks of arrays leave of this machine.
    pub(crate) fn room_left(&self) -> v1::DeclareRoom {
        self.env.workplace.room_left()
    }

    /// Stops the runner of this key.
    pub(crate) fn cancel(&mut self, key: &str) {
        if let Some(cancel) = self.running.remove(key) {
            cancel.set();
        }
    }

    /// Stops whatever runs.
    pub(crate) fn stop(&mut self) {
        std::mem::take(&mut self.running).into_values().for_each(|cancel| cancel.set());
    }
}

async fn perform(job: &Job, task: &Task) -> Result<(), Failure> {
    match task {
        Task::Drill(drill) => drill::run(job, drill).await,
        Task::Rows(rows) => rows::run(job, rows).await,
        Task::Train(task) => match task.context.spec.model {
            Model::Perceptron { .. } => train::run(job, task).await,
            Model::Language(_) => language::train(job, task).await,
        },
        Task::Reduce(task) => match task.context.spec.model {
            Model::Perceptron { .. } => reduce::run(job, task).await,
            Model::Language(_) => language::reduce(job, task).await,
        },
        Task::Replay(task) => match task.context.spec.model {
            Model::Perceptron { .. } => replay::run(job, task).await,
            Model::Language(_) => language::replay(job, task).await,
        },
        Task::Show(task) => {
            language::show(job, task);
            Ok(())
        }
        Task::Block(work) => blocks::run(job, work).await,
        Task::Array(array) => {
            let result = array::run(job, array).await;
            let has_container = array.custody.as_ref().is_some_and(|custody| custody.container);
            // Before the failure is reported, so that the ledger does not hand the tasks straight back to a machine that cannot run them.
            if has_container && matches!(result, Err(Failure::CannotStart(_) | Failure::Internal(_))) {
                job.env.containers.probe_again().await;
            }
            result
        }
        Task::Reveal(_) | Task::Open(_) | Task::Return(_) | Task::Begin(_) => {
            Err(Failure::Internal("these are answered at once".to_owned()))
        }
    }
}

/// What the agent is told. A drill that fails is forfeited by silence: nobody is to learn what would have come out.
fn end(assignment: &Assignment, result: Result<(), Failure>) -> End {
    let mut false_delta = None;
    let (reason, detail) = match result {
        Ok(()) => return End::Done,
        Err(Failure::Stopped) => return End::Stopped,
        Err(Failure::BadData(detail)) => ("bad_data", detail),
        Err(Failure::FalseDelta(virtual_worker, delta)) => {
            false_delta = Some(v1::FalseDelta { virtual_worker, delta: delta.to_vec() });
            ("bad_data", format!("the delta of virtual worker {virtual_worker} is not what computing gives"))
        }
        Err(Failure::LostInput(error)) => ("lost_input", error.to_string()),
        Err(Failure::Internal(detail)) => ("internal", detail),
        Err(Failure::CannotStart(detail)) => {
            let is_known = matches!(&assignment.task, Task::Array(array) if array.accepts_cannot_start);
            (if is_known { "cannot_start" } else { "internal" }, detail)
        }
        Err(Failure::Program(detail)) => (PROGRAM, detail),
        Err(Failure::Crashed) => ("crashed", "its worker ended while it ran this".to_owned()),
    };
    // Everybody reads the ledger. Whether a training is private a worker is not told.
    let public = matches!(&assignment.task, Task::Array(array) if array.private_vault().is_none());
    let detail = if public { detail } else { without_quotations(&detail) };
    tracing::warn!(key = assignment.key, reason, detail, "a task failed");
    let (of, attempt, reduction) = match &assignment.task {
        Task::Train(train) => (train.context.job, train.attempt, false),
        Task::Replay(replay) => (replay.context.job, replay.attempt, false),
        Task::Array(array) => (array.job, array.attempt, false),
        // A reduction has no lease, hence no attempt.
        Task::Reduce(reduce) => (reduce.context.job, 0, true),
        Task::Rows(_) => return End::Failed { report: None, retry: true },
        // A log that does not hold is not fetched again and again.
        Task::Block(work) => {
            return End::Failed { report: None, retry: matches!(work, BlockWork::Write(_)) && reason != "bad_data" };
        }
        Task::Drill(_) | Task::Show(_) | Task::Reveal(_) | Task::Open(_) | Task::Return(_) | Task::Begin(_) => {
            return End::Failed { report: None, retry: false };
        }
    };
    let failed = v1::TaskFailed {
        job: of.to_vec(),
        attempt,
        reason: reason.to_owned(),
        detail: cut(&detail, DETAIL_BYTES_MAX).to_owned(),
        block: None,
        false_delta,
    };
    let report = convert::report(&assignment.key, FAILED_PART, Kind::TaskFailed(failed));
    End::Failed { report: Some(report), retry: reduction && reason != "bad_data" }
}

/// The report of what needs no computing: what opens a secret, that an agreement has begun, or what a lease does not need.
pub(crate) fn opening(assignment: &Assignment, journal: &Journal, leases: &Leases) -> Option<Report> {
    let (subject, command): (_, fn(&Task, Secret) -> Option<Kind>) = match &assignment.task {
        Task::Reveal(reveal) => (Subject::Unit(reveal.unit), drill::reveal),
        Task::Open(open) => {
            let (job, round, virtual_worker) = (open.job, open.round, open.virtual_worker);
            (Subject::Segment { job, round, virtual_worker }, train::open)
        }
        Task::Return(back) => {
            let (end, before) = leases.give_back(back);
            let returned = v1::BlocksReturned { job: back.job.to_vec(), attempt: back.attempt, end, before };
            return Some(convert::report(&assignment.key, 0, Kind::BlocksReturned(returned)));
        }
        Task::Begin(begin) => {
            let started = v1::AgreementStarted { agreement: begin.agreement.to_vec() };
            return Some(convert::report(&assignment.key, 0, Kind::AgreementStarted(started)));
        }
        Task::Drill(_)
        | Task::Block(_)
        | Task::Show(_)
        | Task::Rows(_)
        | Task::Train(_)
        | Task::Reduce(_)
        | Task::Replay(_)
        | Task::Array(_) => {
            return None;
        }
    };
    let secret = match journal.secret(&subject) {
        Ok(secret) => secret?,
        Err(error) => {
            tracing::error!(%error, key = assignment.key, "a secret could not be read");
            return None;
        }
    };
    command(&assignment.task, secret).map(|command| convert::report(&assignment.key, 0, command))
}
