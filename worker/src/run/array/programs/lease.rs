//! Runs a lease or a rerun of an ordinary program, so that both run a task in the same way.

use super::{
    bundle::{self, PreparedJobGuard},
    env::ArrayEnv,
    gang::LeaseNetwork,
    inputs::Inputs,
    outputs::{self, FinishedTask},
    parts,
    pending::Remainder,
    reporter::{RECORDS_WAITING_MAX, Reporter},
    tasks::TaskDispatcher,
    texts::TaskParameters,
};
use crate::{
    agent::Array,
    run::{failure::Failure, job::Job},
};
use matrixai_proto::v1::TaskRecord;
use matrixai_tasks::outcomes::NOT_STARTED;
use tokio::sync::mpsc;

/// Runs and reports a lease's tasks. Returns the part that did not run, and the first unreported chunk.
pub(in crate::run::array) async fn run(
    job: &Job,
    env: &ArrayEnv,
    array: &Array,
) -> Result<(Remainder, u32), Failure> {
    let (lease, data) = ProgramLease::prepare(job, env, array).await?;
    let ProgramLease { job, array, .. } = &lease;
    let (done, finished) = mpsc::channel(RECORDS_WAITING_MAX);
    let (stored, records) = mpsc::channel(RECORDS_WAITING_MAX);
    let known = parts::fetch(job, array).await;
    let tasks = lease.dispatcher(env, data, &known, done);
    let mut reporter = Reporter::new(job, array, array.spec.chunks(), lease.salt());
    known.into_iter().for_each(|record| reporter.add_reported(record));
    // Reports are sent while tasks run. All futures are dropped if the lease is cancelled.
    let (remainder, (), reported) = tokio::try_join!(
        tasks.run(),
        outputs::store_all(job, finished, stored),
        reporter.run(records)
    )?;
    Ok((remainder, reported))
}

/// Runs the only task of a rerun, uploads its files, and returns its record.
pub(in crate::run::array) async fn rerun(
    job: &Job,
    env: &ArrayEnv,
    array: &Array,
) -> Result<TaskRecord, Failure> {
    let (done, mut finished) = mpsc::channel(1);
    let (lease, data) = ProgramLease::prepare(job, env, array).await?;
    lease.dispatcher(env, data, &[], done).run().await?;
    let record = finished.recv().await.ok_or(Failure::Stopped)?.store(&lease.job).await?;
    // A machine that lacks the program has no result with which to contradict another machine.
    if record.end == NOT_STARTED {
        return Err(Failure::internal("the program cannot be started here"));
    }
    Ok(record)
}

/// The resources that must outlive the tasks of a lease.
struct ProgramLease {
    /// The assignment's context, which knows the user that owns the tasks' files.
    job: Job,
    /// The lease, with the program from the job's bundle.
    array: Array,
    network: LeaseNetwork,
    bundle: PreparedJobGuard,
}

/// The downloaded data that a lease's dispatcher consumes.
type TaskData = (TaskParameters, Inputs);

impl ProgramLease {
    /// Downloads the job's bundle and inputs, and sets up its container and network.
    async fn prepare(
        job: &Job,
        env: &ArrayEnv,
        array: &Array,
    ) -> Result<(Self, TaskData), Failure> {
        let bundle = bundle::acquire(job, env, array).await?;
        let (mut array, prepared) = (bundle.prepared.apply_to(array), &bundle.prepared);
        let job = Job { as_nobody: job.as_nobody && prepared.container.is_none(), ..job.clone() };
        let texts = TaskParameters::fetch(&job, &array).await?;
        let inputs = match prepared.obstacle {
            // No task starts, and the keys of the inputs may be unknown.
            Some(_) if job.cipher.has_key() => Inputs::default(),
            _ => {
                Inputs::fetch(
                    (&job, &prepared.source_keys),
                    &array,
                    &texts,
                    prepared.files.clone(),
                    &env.programs.inputs,
                )
                .await?
            }
        };
        let network = LeaseNetwork::establish(&job, env, &mut array, prepared).await?;
        Ok((Self { job, array, network, bundle }, (texts, inputs)))
    }

    /// Returns the salt from the job's bundle.
    fn salt(&self) -> &[u8] {
        &self.bundle.prepared.salt
    }

    /// Returns the dispatcher of all tasks except the `known` ones. It sends their results to `done`.
    fn dispatcher<'a>(
        &'a self,
        env: &'a ArrayEnv,
        (texts, inputs): TaskData,
        known: &[TaskRecord],
        done: mpsc::Sender<FinishedTask>,
    ) -> TaskDispatcher<'a> {
        let machine = (&self.job, &env.programs.launchers, &self.network);
        TaskDispatcher::new(machine, &self.array, &self.bundle.prepared, texts, inputs, known, done)
    }
}
