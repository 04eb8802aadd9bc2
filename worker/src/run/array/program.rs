//! Prepares a lease or a rerun of an ordinary program, so that both run a task in the same way.

use super::{
    bundle::{self, PreparedJobGuard},
    env::ArrayEnv,
    gang::LeaseNetwork,
    inputs::Inputs,
    outputs::FinishedTask,
    tasks::TaskDispatcher,
    texts::TaskParameters,
};
use crate::{
    agent::Array,
    run::{failure::Failure, job::Job},
};
use matrixai_proto::v1::TaskRecord;
use tokio::sync::mpsc;

/// The resources that must outlive the tasks of a lease.
pub(super) struct ProgramLease {
    /// The assignment's context, which knows the user that owns the tasks' files.
    pub(super) job: Job,
    /// The lease, with the program from the job's bundle.
    pub(super) array: Array,
    network: LeaseNetwork,
    bundle: PreparedJobGuard,
}

/// The downloaded data that a lease's dispatcher consumes.
pub(super) type TaskData = (TaskParameters, Inputs);

impl ProgramLease {
    /// Downloads the job's bundle and inputs, and sets up its container and network.
    pub(super) async fn prepare(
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
                    &env.inputs,
                )
                .await?
            }
        };
        let network = LeaseNetwork::establish(&job, env, &mut array, prepared).await?;
        Ok((Self { job, array, network, bundle }, (texts, inputs)))
    }

    /// Returns the salt from the job's bundle.
    pub(super) fn salt(&self) -> &[u8] {
        &self.bundle.prepared.salt
    }

    /// Returns the dispatcher of all tasks except the `known` ones. It sends their results to `done`.
    pub(super) fn dispatcher<'a>(
        &'a self,
        env: &'a ArrayEnv,
        (texts, inputs): TaskData,
        known: &[TaskRecord],
        done: mpsc::Sender<FinishedTask>,
    ) -> TaskDispatcher<'a> {
        let machine = (&self.job, &env.launchers, &self.network);
        TaskDispatcher::new(machine, &self.array, &self.bundle.prepared, texts, inputs, known, done)
    }
}
