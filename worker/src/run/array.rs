//! Runs a lease of an array job. Tasks run with as much concurrency as the cores allow, and
//! completed chunks are reported within about a second (`reporter.rs`). Once all tasks have
//! started, the next lease can start alongside the last ones.
//!
//! # Layers
//!
//! A module imports only from its own layer and the layers below it, and no imports form a cycle.
//!
//! ```text
//! lease       array  tasks  bundle  env  gang  reporter  lines  range  noop
//!             inference  serving  program  wasm  rerun
//!               |    Runs one lease from its bundle to its reports.
//! containers  container  container/{planning, environment, probe}
//!               |    Probes the runtime and builds a job's container, both by running launchers.
//! launchers   launcher_pool  slot  task_dir  prepared  container/{instance, plan}
//!               |    Controls one launcher process, on the host or in a container.
//! job data    inputs  outputs  checkpoint  pack  sources  parts  texts  container/layers
//!             buckets  volumes
//!               |    Downloads and uploads on behalf of one assignment.
//! (run/job)     |    `Job` and `RunnerEnv`, which all runners use, contain the layer below.
//! machine     work_area  leases  pending  records  cores  gpu_pool  limits  live_output
//!             access  container/{resources, public_addresses}
//!               |    Shares the machine's resources among leases, and knows no `Job`.
//! leaves      dirs  process  prepare_error  outcome  stdin  stop  trial  task_start
//!             gpu_activity
//! ```
//!
//! State that outlives a lease belongs in `RunnerEnv` if it is in the machine layer, and in
//! [`ArrayEnv`] otherwise. A feature that acts on running programs builds on the launcher layer.

pub(super) mod access;
pub(super) mod buckets;
mod bundle;
mod checkpoint;
pub(super) mod container;
mod cores;
mod dirs;
pub(super) mod env;
mod gang;
mod gpu_activity;
mod gpu_pool;
mod inference;
mod inputs;
mod launcher_pool;
pub(super) mod leases;
pub(super) mod limits;
mod lines;
pub(super) mod listed_files;
pub(super) mod live_output;
mod noop;
mod outcome;
mod outputs;
mod pack;
mod parts;
mod pending;
mod prepare_error;
mod prepared;
mod process;
mod program;
mod range;
pub(super) mod records;
mod reporter;
pub(super) mod rerun;
mod serving;
mod slot;
mod sources;
mod stdin;
mod stop;
mod task_dir;
mod task_start;
mod tasks;
mod texts;
mod trial;
mod volumes;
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
use outputs::RECORDS_WAITING_MAX;
use program::ProgramLease;
use reporter::Reporter;
use tasks::Remainder;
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
    let (lease, data) = ProgramLease::prepare(job, env, array).await?;
    let ProgramLease { job, array, .. } = &lease;
    let (done, records) = mpsc::channel(RECORDS_WAITING_MAX);
    let known = parts::fetch(job, array).await;
    let tasks = lease.dispatcher(env, data, &known, done);
    let mut reporter = Reporter::new(job, array, chunks, lease.salt());
    known.into_iter().for_each(|record| reporter.add_reported(record));
    // Reports are sent while tasks run. Both futures are dropped if the lease is cancelled.
    let (remainder, reported) = tokio::try_join!(tasks.run(), reporter.run(records))?;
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
