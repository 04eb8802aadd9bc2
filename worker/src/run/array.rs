//! A lease of an array: its tasks run as many at once as the cores allow, and whole blocks are reported within a second or so
//! (`reporter.rs`). Once all of them have begun, the next lease begins beside the last ones.

mod bundle;
mod cards;
mod checkpoint;
mod container;
mod cores;
mod ending;
mod folder;
mod inputs;
mod leases;
mod left;
mod limits;
mod lines;
mod made;
mod outcome;
mod outputs;
mod pack;
mod parts;
mod present;
mod range;
mod records;
mod reporter;
mod slot;
mod sources;
mod stdin;
mod tasks;
mod texts;
mod trial;

pub(crate) use container::ContainerHost;
pub(crate) use folder::Workplace;
pub(crate) use leases::Leases;
pub(crate) use present::Present;
pub(crate) use records::Recorder;

use super::{ALL_E6, Failure, Job};
use crate::{
    agent::{Array, Event, FAILED_PART, Report},
    convert,
    launcher::{self, wire::Order},
};
use bundle::Provisions;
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
use tasks::{Rest, Tasks};
use texts::Texts;
use tokio::{sync::mpsc, time::Instant};

/// How long a report's tasks must have run together for it to outlive this process, microseconds.
const KEPT_FROM_US: u64 = 1_000_000;
/// Blocks of tasks that do nothing which are hashed before anybody looks whether to stop.
const BLOCKS_AT_ONCE: u32 = 1_024;
/// Tasks that do nothing which are hashed where they are.
const HERE_MAX: u64 = 256;

pub(super) async fn run(job: &Job, array: &Array) -> Result<(), Failure> {
    let blocks = array.spec.chunks();
    if array.since_ms < job.birth.ms && (array.spec.gang || job.birth.after_crash) {
        // The others of a gang run without its part; and whatever ends workers must not do so for ever.
        return Err(Failure::Crashed);
    }
    match &array.program.work {
        Work::Nothing if array.program.lines.is_some() || !array.program.more_lines.is_empty() => {
            return lines::run(job, array).await;
        }
        Work::Nothing => return do_nothing(job, array, blocks).await,
        Work::Drill(workload) => return range::run(job, array, *workload).await,
        Work::Command(_) | Work::Bundle => {}
    }
    let held = Provisions::hold(job, array).await?;
    let (array, provisions) = (&held.provisions.opened(array), &held.provisions);
    let job = &Job { apart: job.apart && provisions.container.is_none(), ..job.clone() };
    let texts = Texts::fetch(job, array).await?;
    let inputs = Inputs::fetch(job, array, &texts, provisions).await?;
    let (done, records) = mpsc::channel(RECORDS_WAITING_MAX);
    let known = parts::fetch(job, array).await;
    let tasks = Tasks::new(job, array, provisions, texts, inputs, &known, done);
    let mut reporter = Reporter::new(job, array, blocks, &provisions.salt);
    known.into_iter().for_each(|record| reporter.know(record));
    // Reports go out while tasks run; both end when the lease is cancelled.
    let (rest, reported) = tokio::try_join!(tasks.run(), reporter.run(records))?;
    match rest {
        // An urgent job waits for the machine. What had begun and is not reported runs again later.
        Rest::Stopped(begun) if blocks.start(reported) < begun => {
            let returned = v1::BlocksReturned {
                job: array.job.to_vec(),
                attempt: array.attempt,
                end: reported,
                ..v1::BlocksReturned::default()
            };
            let report = convert::report(&job.key, FAILED_PART, Kind::BlocksReturned(returned));
            job.mailbox.tell(Event::Produced { report, done_e6: ALL_E6 }).await;
            Ok(())
        }
        Rest::Stopped(_) | Rest::None => Ok(()),
        Rest::Failed(why) => Err(Failure::Program(why)),
    }
}

/// Hands on reports of blocks whose tasks ran for so long. What took a while is first written down; the rest costs less to run again, should
/// the worker end before it is acknowledged, than to write.
async fn tell(job: &Job, reports: Vec<Report>, ran_us: u64, done_e6: u32) -> Result<(), Failure> {
    if ran_us >= KEPT_FROM_US {
        return job.report_all(reports, None, done_e6).await;
    }
    for report in reports {
        job.mailbox.tell(Event::Produced { report, done_e6 }).await;
    }
    Ok(())
}

/// Tasks without a program: what is measured is everything around them.
async fn do_nothing(job: &Job, array: &Array, blocks: TaskChunks) -> Result<(), Failure> {
    let left = array.left();
    let tasks: u64 = left.iter().map(|run| blocks.tasks_of(run.start, run.end - run.start)).sum();
    let hash = move |go_on: &mut dyn FnMut() -> bool| {
        let roots =
            left.into_iter().map(|run| Some((run.clone(), report_root(&nothing_of(blocks, run, &mut *go_on)?))));
        roots.collect::<Option<Vec<(Range<u32>, Hash)>>>()
    };
    let roots = if tasks <= HERE_MAX {
        // To wake other threads for them would take longer.
        hash(&mut || true)
    } else {
        let (roots, _) = job.compute(move |pacer| hash(&mut || pacer.go_on())).await?;
        // What is left is to be written and reported, beside the next lease.
        job.mailbox.tell(Event::Draining { key: job.key.to_string() }).await;
        Some(roots)
    };
    let report = |(run, root): (Range<u32>, Hash)| {
        let (first, count, root) = (run.start, run.end - run.start, root.to_vec());
        let (job_id, attempt) = (array.job.to_vec(), array.attempt);
        let done = v1::BlocksDone { job: job_id, attempt, first, count, root, ..v1::BlocksDone::default() };
        convert::report(&job.key, run.end, Kind::BlocksDone(done))
    };
    tell(job, roots.ok_or(Failure::Stopped)?.into_iter().map(report).collect(), 0, ALL_E6).await
}

/// When a task without a process began.
struct Began {
    unix: Duration,
    from: Instant,
}

impl Began {
    fn now() -> Self {
        Self { unix: SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default(), from: Instant::now() }
    }

    /// The record of a task that has succeeded and written this.
    fn wrote(self, order: &Order, stdout: Vec<u8>) -> v1::TaskRecord {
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

/// The hashes of blocks whose tasks did nothing; none if somebody does not go on.
fn nothing_of(blocks: TaskChunks, all: Range<u32>, go_on: &mut dyn FnMut() -> bool) -> Option<Vec<Hash>> {
    let nothing = TaskResult { end: 0, code: 0, stdout: sha256(&[]) };
    let (first, mut results) = (all.start, Vec::new());
    let hashes = all.map(|block| {
        if (block - first).is_multiple_of(BLOCKS_AT_ONCE) && !go_on() {
            return None;
        }
        results.resize(usize::try_from(blocks.tasks_of(block, 1)).unwrap_or(0), nothing);
        Some(chunk_hash(blocks.start(block), &results))
    });
    hashes.collect()
}
