//! Runs a lease of a training round: its virtual workers in order, as many concurrently as there
//! are cores. Deltas are uploaded while the next ones are computed. A virtual worker is reported
//! once its delta is stored and its sealed trace is journalled.

use super::{
    failure::Failure,
    job::{ALL_E6, Job},
};
use crate::{
    agent::{Task, Train},
    compute::micros,
    journal::{Secret, Subject},
    throttle::Pacer,
};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::training::seal;
use matrixai_training::{
    segment::{Segment, run_segment},
    throttle::Stopped,
};
use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering},
};
use tokio::task::{JoinError, JoinSet};

pub(super) async fn run(job: &Job, train: &Train) -> Result<(), Failure> {
    let data = job.dataset(&train.context).await?;
    let theta = Arc::new(job.fetch_weights(&train.context, &train.weights).await?);
    let reported = Arc::new(AtomicU32::new(0));
    // The set is dropped with this future, so a cancelled lease stops uploading.
    let mut segments = JoinSet::new();
    for &v in &train.virtual_workers {
        while segments.len() >= job.env.uploads_max + job.env.compute.concurrency() as usize - 1 {
            joined(segments.join_next().await)?;
        }
        let permit = job.env.compute.acquire().await;
        let (context, data, theta) =
            (Arc::clone(&train.context), Arc::clone(&data), Arc::clone(&theta));
        let (job, train, reported) = (job.clone(), train.clone(), Arc::clone(&reported));
        segments.spawn(async move {
            let round = train.round;
            let segment = move |pacer: &mut Pacer<'_>| {
                run_segment(&context, &data, &theta, round, v, &mut || check_pace(pacer)).ok()
            };
            let (mut segment, cpu) = permit.run(&job.cancel, segment).await?;
            job.store(&segment.delta_hash, std::mem::take(&mut segment.delta)).await?;
            report(&job, &train, v, segment, micros(cpu), &reported).await
        });
    }
    while let Some(ended) = segments.join_next().await {
        joined(Some(ended))?;
    }
    Ok(())
}

/// Reports a training segment to the ledger once its weight delta is stored.
pub(super) async fn report(
    job: &Job,
    train: &Train,
    v: u32,
    segment: Segment,
    cpu_us: u64,
    reported: &AtomicU32,
) -> Result<(), Failure> {
    let Segment { delta_hash, trace_root, marks, .. } = segment;
    let subject =
        Subject::Segment { job: train.context.job, round: train.round, virtual_worker: v };
    let secret = job.salted(subject, job.mask().apply(trace_root)).await?;
    let sealed =
        seal(&train.context.job, train.round, v, &job.env.machine_key, &secret.value, &secret.salt);
    let done = v1::TaskDone {
        job: train.context.job.to_vec(),
        round: train.round,
        virtual_worker: v,
        attempt: train.attempt,
        delta: delta_hash.to_vec(),
        sealed_trace: sealed.to_vec(),
        cpu_us,
        marks: job.masked_marks(marks),
    };
    let count = u64::from(reported.fetch_add(1, Ordering::Relaxed)) + 1;
    let done_e6 = count * u64::from(ALL_E6) / (train.virtual_workers.len() as u64).max(1);
    let done_e6 = u32::try_from(done_e6).unwrap_or(ALL_E6);
    job.report(v, Kind::TaskDone(done), Some((subject, secret)), done_e6).await
}

/// Adapts a pacer's check to the `Result` that the training code expects.
pub(super) fn check_pace(pacer: &mut Pacer<'_>) -> Result<(), Stopped> {
    if pacer.proceed() { Ok(()) } else { Err(Stopped) }
}

fn joined(ended: Option<Result<Result<(), Failure>, JoinError>>) -> Result<(), Failure> {
    match ended {
        None => Ok(()),
        Some(Ok(result)) => result,
        Some(Err(error)) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(_) => Err(Failure::Stopped),
        },
    }
}

/// Returns the command that opens the commitment (seal) to a training segment's step trace.
pub(super) fn open(task: &Task, secret: Secret) -> Option<Kind> {
    let Task::Open(open) = task else { return None };
    Some(Kind::TraceOpened(v1::TraceOpened {
        job: open.job.to_vec(),
        segment: open.segment,
        trace_root: secret.value.to_vec(),
        salt: secret.salt.to_vec(),
    }))
}
