//! Runs a lease of an array job. Tasks run with as much concurrency as the cores allow, and
//! completed chunks are reported within about a second (`reporter.rs`). Once all tasks have
//! started, the next lease can start alongside the last ones.

mod bundle;
mod checkpoint;
mod container;
mod cores;
mod gpu_pool;
mod inputs;
mod leases;
mod limits;
mod lines;
mod live_output;
mod outcome;
mod outputs;
mod pack;
mod parts;
mod pending;
mod range;
mod records;
mod reporter;
mod slot;
mod sources;
mod stdin;
mod stop;
mod task_files;
mod tasks;
mod texts;
mod trial;
mod workspace;

pub(crate) use container::ContainerHost;
pub(crate) use leases::Leases;
pub(crate) use live_output::LiveOutput;
pub(crate) use records::Recorder;
pub(crate) use workspace::Workspace;

use super::{ALL_E6, Failure, Job};
use crate::{
    agent::{Array, Event, FAILED_PART, Report},
    convert,
    launcher::{self, wire::LaunchRequest},
};
use bundle::PreparedJob;
use inputs::Inputs;
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::{
    Hash,
    array::{TaskChunks, TaskResult, Work, chunk_hash, report_root},
    sha256,
};
use outputs::RECORDS_WAITING_MAX;
use reporter::Reporter;
use std::{
    ops::Range,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tasks::{Remainder, TaskDispatcher};
use texts::TaskParameters;
use tokio::{sync::mpsc, time::Instant};

/// The total task run time in microseconds from which a report is saved in the journal, so that it
/// survives a restart.
const JOURNAL_THRESHOLD_US: u64 = 1_000_000;
/// The number of chunks of no-op tasks hashed between two cancellation checks.
const CHUNKS_PER_CHECK: u32 = 1_024;
/// The maximum number of no-op tasks that are hashed inline instead of on a compute thread.
const INLINE_TASKS_MAX: u64 = 256;

pub(super) async fn run(job: &Job, array: &Array) -> Result<(), Failure> {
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
        Work::Nothing => return run_noop(job, array, chunks).await,
        Work::Drill(workload) => return range::run(job, array, *workload).await,
        Work::Command(_) | Work::Bundle => {}
    }
    let held = PreparedJob::acquire(job, array).await?;
    let (array, prepared) = (&held.prepared.apply_to(array), &held.prepared);
    let job = &Job { as_nobody: job.as_nobody && prepared.container.is_none(), ..job.clone() };
    let texts = TaskParameters::fetch(job, array).await?;
    let inputs = Inputs::fetch(job, array, &texts, prepared).await?;
    let (done, records) = mpsc::channel(RECORDS_WAITING_MAX);
    let known = parts::fetch(job, array).await;
    let tasks = TaskDispatcher::new(job, array, prepared, texts, inputs, &known, done);
    let mut reporter = Reporter::new(job, array, chunks, &prepared.salt);
    known.into_iter().for_each(|record| reporter.add_reported(record));
    // Reports are sent while tasks run. Both futures are dropped if the lease is cancelled.
    let (remainder, reported) = tokio::try_join!(tasks.run(), reporter.run(records))?;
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

/// Sends the reports of chunks whose tasks ran for `ran_us` in total. Expensive results are
/// journalled first. Cheap ones are not, because rerunning them after a crash costs less than the
/// write.
async fn send_reports(
    job: &Job,
    reports: Vec<Report>,
    ran_us: u64,
    done_e6: u32,
) -> Result<(), Failure> {
    if ran_us >= JOURNAL_THRESHOLD_US {
        return job.report_all(reports, None, done_e6).await;
    }
    for report in reports {
        job.mailbox.send(Event::Produced { report, done_e6 }).await;
    }
    Ok(())
}

/// Runs no-op tasks, which exist to measure the scheduler's overhead.
async fn run_noop(job: &Job, array: &Array, chunks: TaskChunks) -> Result<(), Failure> {
    let unreported = array.unreported();
    let tasks: u64 =
        unreported.iter().map(|run| chunks.tasks_of(run.start, run.end - run.start)).sum();
    let hash = move |proceed: &mut dyn FnMut() -> bool| {
        let roots = unreported.into_iter().map(|run| {
            Some((run.clone(), report_root(&noop_chunk_hashes(chunks, run, &mut *proceed)?)))
        });
        roots.collect::<Option<Vec<(Range<u32>, Hash)>>>()
    };
    let roots = if tasks <= INLINE_TASKS_MAX {
        // Hashing inline is faster than waking a compute thread.
        hash(&mut || true)
    } else {
        let (roots, _) = job.compute(move |pacer| hash(&mut || pacer.proceed())).await?;
        // Only journalling and reporting remain, so the next lease may start.
        job.mailbox.send(Event::Draining { key: job.key.to_string() }).await;
        Some(roots)
    };
    let report = |(run, root): (Range<u32>, Hash)| {
        let (first, count, root) = (run.start, run.end - run.start, root.to_vec());
        let (job_id, attempt) = (array.job.to_vec(), array.attempt);
        let done = v1::BlocksDone {
            job: job_id,
            attempt,
            first,
            count,
            root,
            ..v1::BlocksDone::default()
        };
        convert::report(&job.key, run.end, Kind::BlocksDone(done))
    };
    send_reports(job, roots.ok_or(Failure::Stopped)?.into_iter().map(report).collect(), 0, ALL_E6)
        .await
}

/// The start time of a task that runs without a process.
struct TaskStart {
    unix: Duration,
    from: Instant,
}

impl TaskStart {
    fn now() -> Self {
        Self {
            unix: SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default(),
            from: Instant::now(),
        }
    }

    /// Returns the record of a task that succeeded with this standard output.
    fn into_record(self, order: &LaunchRequest, stdout: Vec<u8>) -> v1::TaskRecord {
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        v1::TaskRecord {
            index: order.index,
            attempt: order.attempt,
            end: launcher::EXITED.to_owned(),
            started_us: micros(self.unix),
            ran_us: micros(self.from.elapsed()),
            stdout_bytes: stdout.len() as u64,
            stdout,
            stands_for: order.stands_for,
            ..v1::TaskRecord::default()
        }
    }
}

/// Returns the hashes of chunks of no-op tasks, or `None` if `proceed` returns `false`.
fn noop_chunk_hashes(
    chunks: TaskChunks,
    all: Range<u32>,
    proceed: &mut dyn FnMut() -> bool,
) -> Option<Vec<Hash>> {
    let nothing = TaskResult { end: 0, code: 0, stdout: sha256(&[]) };
    let (first, mut results) = (all.start, Vec::new());
    let hashes = all.map(|chunk| {
        if (chunk - first).is_multiple_of(CHUNKS_PER_CHECK) && !proceed() {
            return None;
        }
        results.resize(usize::try_from(chunks.tasks_of(chunk, 1)).unwrap_or(0), nothing);
        Some(chunk_hash(chunks.start(chunk), &results))
    });
    hashes.collect()
}
