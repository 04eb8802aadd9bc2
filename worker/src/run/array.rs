//! Runs a lease of an array job. Tasks run with as much concurrency as the cores allow, and
//! completed chunks are reported within about a second (`reporter.rs`). Once all tasks have
//! started, the next lease can start alongside the last ones.
//!
//! # Layers
//!
//! A module imports only from its own layer and the layers below it, and no imports form a cycle.
//!
//! ```text
//! lease       array  env  reporter  lines  range  noop  inference  serving  wasm  rerun
//!               |    Runs one lease from its bundle to its reports.
//! job data    texts  listed_files  pack_part
//!               |    Downloads on behalf of one assignment.
//! (run/job)     |    `Job` and `RunnerEnv`, which all runners use, contain the layer below.
//! machine     work_area  leases  pending  records  cores  gpu_pool  access
//!               |    Shares the machine's resources among leases, and knows no `Job`.
//! leaves      capabilities  outcome  stop  trial  task_start
//! ```
//!
//! These modules run tasks inside the worker, on every operating system. Native programs and
//! containers need Linux, and are in `programs`, which adds modules to each layer. Other systems get
//! `no_programs.rs`, which has the same interface and runs nothing.
//!
//! State that outlives a lease belongs in `RunnerEnv` if it is in the machine layer, and in
//! [`ArrayEnv`] otherwise.

pub(super) mod access;
mod capabilities;
mod cores;
pub(super) mod env;
mod gpu_pool;
mod inference;
pub(super) mod leases;
mod lines;
pub(super) mod listed_files;
mod noop;
mod outcome;
mod pack_part;
mod pending;
#[cfg_attr(not(target_os = "linux"), path = "array/no_programs.rs")]
pub(crate) mod programs;
mod range;
pub(super) mod records;
mod reporter;
pub(super) mod rerun;
mod serving;
mod stop;
mod task_start;
mod texts;
mod trial;
mod wasm;
pub(super) mod work_area;

use super::{
    failure::Failure,
    job::{ALL_E6, Job},
};
use crate::{
    agent::{Array, Event, FAILED_PART},
    convert,
};
use env::ArrayEnv;
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::array::Work;
use pending::Remainder;
use reporter::{RECORDS_WAITING_MAX, Reporter};
use tokio::sync::mpsc;

pub(super) async fn run(job: &Job, env: &ArrayEnv, array: &Array) -> Result<(), Failure> {
    let chunks = array.spec.chunks();
    if array.since_ms < job.worker_start.ms && (array.spec.gang || job.worker_start.after_crash) {
        // Fail a lease from before a restart if it is part of a gang, whose other tasks ran on
        // without it, or if the worker crashed, to avoid a crash loop.
        return Err(Failure::Crashed);
    }
    match &array.program.work {
        Work::Nothing if array.program.lines.is_some() || !array.program.more_lines.is_empty() => {
            return lines::run(job, array).await;
        }
        Work::Nothing => return noop::run(job, array, chunks).await,
        Work::Drill(workload) => return range::run(job, array, *workload).await,
        Work::Inference => return inference::run(job, env, array).await,
        Work::Serving => return serving::run(job, env, array).await,
        Work::Wasm => {
            let (done, records) = mpsc::channel(RECORDS_WAITING_MAX);
            let reports = Reporter::new(job, array, chunks, &[]).run(records);
            let (remainder, reported) = tokio::try_join!(wasm::run(job, array, done), reports)?;
            return conclude(job, array, remainder, reported).await;
        }
        Work::Command(_) | Work::Bundle => {}
    }
    let (remainder, reported) = programs::run(job, env, array).await?;
    conclude(job, array, remainder, reported).await
}

/// Ends a lease whose chunks before `reported` have been reported.
async fn conclude(
    job: &Job,
    array: &Array,
    remainder: Remainder,
    reported: u32,
) -> Result<(), Failure> {
    let chunks = array.spec.chunks();
    match remainder {
        // The lease was preempted by an urgent job. Tasks that started but were not reported run
        // again later.
        Remainder::Stopped(started) if chunks.start(reported) < started => {
            let returned = v1::BlocksReturned {
                job: array.job.to_vec(),
                attempt: array.attempt,
                end: reported,
                ..v1::BlocksReturned::default()
            };
            let report = convert::report(&job.key, FAILED_PART, Kind::BlocksReturned(returned));
            job.mailbox.send(Event::Produced { report, done_e6: ALL_E6 }).await;
            Ok(())
        }
        Remainder::Stopped(_) | Remainder::None => Ok(()),
        Remainder::Failed(reason) => Err(Failure::Program(reason)),
    }
}
