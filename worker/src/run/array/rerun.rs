//! Runs one task of a verified program again, and stores its record for a coordinator to compare.

use super::{env::ArrayEnv, programs, wasm};
use crate::{
    agent::{Array, Rerun},
    run::{
        failure::Failure,
        job::{ALL_E6, Job},
    },
};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::{Hash, array::Work};
use tokio::sync::mpsc;

pub(in crate::run) async fn run(job: &Job, env: &ArrayEnv, rerun: &Rerun) -> Result<(), Failure> {
    let (id, check, attempt) = (rerun.array.job.to_vec(), rerun.check, rerun.attempt);
    let mut report = v1::AnswerChecked { job: id, check, attempt, ..Default::default() };
    let finding = match store_result(job, env, &rerun.array).await {
        Ok((records, ran_us)) => {
            (report.result, report.cpu_us) = (records.into(), ran_us);
            "stored"
        }
        Err(Failure::Stopped) => return Err(Failure::Stopped),
        Err(failure) => {
            tracing::warn!(key = &*job.key, ?failure, "cannot rerun a task");
            "failed"
        }
    };
    finding.clone_into(&mut report.finding);
    job.report(0, Kind::AnswerChecked(report), None, ALL_E6).await
}

/// Runs the task, and returns the artifact with its record and its run time in microseconds.
async fn store_result(job: &Job, env: &ArrayEnv, array: &Array) -> Result<(Hash, u64), Failure> {
    if array.spec.chunks().tasks_of(array.first, array.end - array.first) != 1 {
        return Err(Failure::bad_data("a rerun must have exactly one task"));
    }
    let mut record = if array.program.work == Work::Wasm {
        let (done, mut finished) = mpsc::channel(1);
        wasm::run(job, array, done).await?;
        finished.recv().await.ok_or(Failure::Stopped)?
    } else {
        programs::rerun(job, env, array).await?
    };
    job.blind(&array.job, &mut record)?;
    let ran_us = record.ran_us;
    Ok((job.env.recorder.store((&job.artifacts, &job.cipher), array, vec![record]).await?, ran_us))
}
