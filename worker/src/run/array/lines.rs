//! Runs tasks that have an input line but no program: each prints its line. This previews what a
//! program would receive, and measures the cost of storing a million records.

use super::{
    pending::PendingTasks, reporter::Reporter, task_start::TaskStart, texts::TaskParameters,
};
use crate::{
    agent::{Array, Event},
    run::{failure::Failure, job::Job},
};
use matrixai_proto::v1::TaskRecord;
use std::sync::{Arc, Mutex, PoisonError};

/// The number of tasks run between two checks for cancellation or due reports.
const BATCH_TASKS: usize = 4_096;

/// Runs the lease's tasks sequentially on a compute thread.
pub(super) async fn run(job: &Job, array: &Array) -> Result<(), Failure> {
    let chunks = array.spec.chunks();
    let parameters = Arc::new(TaskParameters::fetch(job, array).await?);
    let pending = Arc::new(Mutex::new(PendingTasks::for_lease(array, &[])));
    job.env.leases.begin(array, &pending);
    let mut reporter = Reporter::new(job, array, chunks, &[]);
    loop {
        let (parameters, pending) = (Arc::clone(&parameters), Arc::clone(&pending));
        let batch = job.compute(move |pacer| {
            let next = || pending.lock().unwrap_or_else(PoisonError::into_inner).take();
            pacer.proceed().then(|| {
                (0..BATCH_TASKS)
                    .map_while(|_| Some(write(&parameters, next()?)))
                    .collect::<Vec<_>>()
            })
        });
        let (records, _) = batch.await?;
        if records.is_empty() {
            break;
        }
        records.into_iter().for_each(|record| reporter.add(record));
        reporter.report_if_due().await?;
    }
    // Only storing and reporting the results remain, so the machine's next lease may start.
    job.mailbox.send(Event::Draining { key: job.key.to_string() }).await;
    reporter.report().await
}

fn write(parameters: &TaskParameters, index: u64) -> TaskRecord {
    let started = TaskStart::now();
    let mut task = parameters.input(index);
    let mut line = task.line.take().unwrap_or_default().into_bytes();
    line.push(b'\n');
    started.into_record(&task, line)
}
