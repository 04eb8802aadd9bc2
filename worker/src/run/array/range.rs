//! Runs array tasks that compute a drilling kernel. Each uses its own seed and prints the seed and
//! the digest, which `matrixai drill digest` can recompute anywhere.

use super::{
    pending::PendingTasks,
    reporter::{RECORDS_WAITING_MAX, Reporter},
    task_start::TaskStart,
    texts::TaskParameters,
};
use crate::{
    agent::Array,
    run::{drill, failure::Failure, job::Job},
};
use matrixai_protocol::{array::range_seed, drilling::Workload};
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::mpsc;

/// Runs the lease's tasks sequentially on a compute thread.
pub(super) async fn run(job: &Job, array: &Array, workload: Workload) -> Result<(), Failure> {
    let chunks = array.spec.chunks();
    let parameters = TaskParameters::fetch(job, array).await?;
    let pending = Arc::new(Mutex::new(PendingTasks::for_lease(array, &[])));
    job.env.leases.begin(array, &pending);
    let (done, records) = mpsc::channel(RECORDS_WAITING_MAX);
    let all = async move {
        let next = || pending.lock().unwrap_or_else(PoisonError::into_inner).take();
        while let Some(index) = next() {
            let task = parameters.input(index);
            let started = TaskStart::now();
            let seed = range_seed(&array.job, task.visible_index());
            let digest = drill::compute(job, workload, seed, None).await?;
            let stdout = format!("{} {}\n", hex::encode(seed), hex::encode(digest)).into_bytes();
            // Ignore a failed send, because the receiver of task records is gone if the lease has
            // ended.
            done.send(started.into_record(&task, stdout)).await.ok();
        }
        Ok(())
    };
    tokio::try_join!(all, Reporter::new(job, array, chunks, &[]).run(records))?;
    Ok(())
}
