//! Reports the results of a lease's tasks to the ledger. Each complete chunk is reported about a
//! second after its last task finishes, in any order. A hanging task therefore hides no later
//! results, and losing the lease costs only the unfinished work.
//!
//! A multi-task chunk that is still incomplete after two seconds is reported partially, each time
//! with all of its finished tasks. The ledger keeps the latest partial report, and the chunk's next
//! holder runs the remaining tasks.

use super::outcome::{result, succeeded};
use crate::{
    agent::{Array, Event, Report},
    convert,
    run::{
        failure::Failure,
        job::{ALL_E6, Job},
    },
};
use matrixai_answers::hashes::sealed_leaf;
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::{
    Hash,
    array::{TaskChunks, TaskResult, Work, chunk_hash, report_root},
    reruns::ReportedFuel,
};
use matrixai_tasks::outcomes::SIGNALLED;
use prost::Message as _;
use std::sync::atomic::Ordering;
use std::{collections::BTreeMap, ops::Range, time::Duration};
use tokio::{
    sync::mpsc,
    time::{Instant, timeout_at},
};

/// The maximum number of records queued while a report is being stored.
pub(super) const RECORDS_WAITING_MAX: usize = 4_096;
/// The number of the signal with which the other tasks of a failed gang are terminated.
const SIGTERM: i32 = 15;
/// The total task run time in microseconds from which a report is saved in the journal, so that it
/// survives a restart.
const JOURNAL_THRESHOLD_US: u64 = 1_000_000;
/// How long a complete chunk waits to be batched with others before it is reported.
const REPORT_AFTER: Duration = Duration::from_secs(1);
/// Chunks completed more recently than this wait for their neighbours, so that short tasks share
/// one report.
const GATHER: Duration = Duration::from_millis(250);
/// The delay before an incomplete chunk is reported partially, and the rate limit in bytes per
/// second for resending its records with each partial report.
const PART_AFTER: Duration = Duration::from_secs(2);
const PART_BYTES_PER_S: usize = 1 << 20;
/// Partial reports are numbered from here, above those of complete chunks. A chunk has fewer than
/// 2^`PART_BITS` tasks.
const PARTS_FROM: u32 = 1 << 30;
const PART_BITS: u32 = 12;
/// Records are reported once they total this many bytes, because an artifact is held in memory
/// while it is stored.
const RECORDS_BYTES_MAX: usize = 16 << 20;

/// Collects the records of a lease's tasks and reports each complete chunk of tasks to the ledger.
pub(super) struct Reporter<'a> {
    job: &'a Job,
    array: &'a Array,
    chunks: TaskChunks,
    /// The salt that is hashed with each task's result, which for an inference job is its model's key.
    salt: &'a [u8],
    /// The ranges of the lease's task chunks that have not been reported to the ledger.
    unreported: Vec<Range<u32>>,
    /// The chunks that have not been reported to the ledger and in which some tasks have finished.
    open: BTreeMap<u32, OpenChunk>,
    bytes: usize,
    /// The time of the next report, or `None` if nothing is waiting.
    due: Option<Instant>,
}

/// The finished tasks of a chunk that has not been reported to the ledger.
#[derive(Debug, Default)]
struct OpenChunk {
    tasks: Vec<v1::TaskRecord>,
    bytes: usize,
    /// The time at which the chunk's last task finished.
    completed_at: Option<Instant>,
    /// The time at which a partial report is due, or `None` if no finished task is unreported.
    partial_due: Option<Instant>,
}

impl<'a> Reporter<'a> {
    pub(super) fn new(job: &'a Job, array: &'a Array, chunks: TaskChunks, salt: &'a [u8]) -> Self {
        Self {
            job,
            array,
            chunks,
            salt,
            unreported: array.unreported(),
            open: BTreeMap::new(),
            bytes: 0,
            due: None,
        }
    }

    /// Adds the record of a task that was already reported in a partial report.
    pub(super) fn add_reported(&mut self, record: v1::TaskRecord) {
        let chunk = self.chunk_of(&record);
        self.add(record);
        if let Some(open) = self.open.get_mut(&chunk) {
            open.partial_due = None;
        }
    }

    fn chunk_of(&self, record: &v1::TaskRecord) -> u32 {
        u32::try_from(record.index / u64::from(self.chunks.block_tasks)).unwrap_or(u32::MAX)
    }

    /// Adds the record of a finished task.
    pub(super) fn add(&mut self, record: v1::TaskRecord) {
        let chunk = self.chunk_of(&record);
        let (open, bytes) = (self.open.entry(chunk).or_default(), record.encoded_len());
        open.tasks.push(record);
        open.bytes += bytes;
        self.bytes += bytes;
        if open.tasks.len() as u64 == self.chunks.tasks_of(chunk, 1) {
            let now = Instant::now();
            (open.completed_at, open.partial_due) = (Some(now), None);
            self.due = Some(self.due.map_or(now + REPORT_AFTER, |due| due.min(now + REPORT_AFTER)));
        } else if open.partial_due.is_none() && self.array.any_order && !self.array.speculative {
            let wait = Duration::from_secs((open.bytes / PART_BYTES_PER_S) as u64).max(PART_AFTER);
            let due = Instant::now() + wait;
            open.partial_due = Some(due);
            self.due = Some(self.due.map_or(due, |other| other.min(due)));
        }
    }

    /// Reports periodically until no more tasks arrive, then reports the rest. Returns the first
    /// unreported chunk.
    pub(super) async fn run(
        mut self,
        mut records: mpsc::Receiver<v1::TaskRecord>,
    ) -> Result<u32, Failure> {
        loop {
            let next = match self.due {
                Some(due) => timeout_at(due, records.recv()).await,
                None => Ok(records.recv().await),
            };
            match next {
                Ok(Some(mut record)) => {
                    if self.array.verified {
                        self.job.blind(&self.array.job, &mut record)?;
                    }
                    let broken =
                        self.array.spec.gang && !succeeded(&record) && !self.unreported.is_empty();
                    // If the whole gang is being stopped, each task gets its own grace period.
                    let broken = broken && !self.job.env.leases.is_stopping(self.array);
                    self.add(record);
                    if broken {
                        self.fail_gang().await?;
                    }
                }
                Ok(None) => {
                    self.report().await?;
                    return Ok(self.first_unreported());
                }
                Err(_) => {}
            }
            self.report_if_due().await?;
        }
    }

    /// Sends a report if one is due or if the buffered records are large.
    pub(super) async fn report_if_due(&mut self) -> Result<(), Failure> {
        let now = Instant::now();
        if self.bytes >= RECORDS_BYTES_MAX {
            self.report().await
        } else if self.due.is_some_and(|due| due <= now) {
            self.report_runs(self.complete_ranges(now - GATHER), self.due_partials(now)).await
        } else {
            Ok(())
        }
    }

    /// Reports to the ledger all chunks whose tasks have all finished.
    pub(super) async fn report(&mut self) -> Result<(), Failure> {
        self.report_runs(self.complete_ranges(Instant::now()), Vec::new()).await
    }

    /// Reports all of this machine's tasks of a gang immediately after one has failed, because the
    /// others would wait for it. Running tasks are reported as terminated, which they are once the
    /// coordinators react.
    async fn fail_gang(&mut self) -> Result<(), Failure> {
        for chunk in self
            .unreported
            .clone()
            .into_iter()
            .flatten()
            .filter(|chunk| !self.open.contains_key(chunk))
            .collect::<Vec<_>>()
        {
            // In a gang (an array job whose tasks all run at the same time), each chunk has one
            // task.
            let (index, end, code) = (self.chunks.start(chunk), SIGNALLED.to_owned(), SIGTERM);
            self.add(v1::TaskRecord { index, attempt: 1, end, code, ..v1::TaskRecord::default() });
        }
        self.report().await
    }

    /// Returns the lease's first chunk of tasks that has not been reported to the ledger.
    fn first_unreported(&self) -> u32 {
        self.unreported.first().map_or(self.array.end, |run| run.start)
    }

    /// Returns the reportable ranges of complete chunks whose oldest chunk was complete at time
    /// `by`.
    fn complete_ranges(&self, by: Instant) -> Vec<Range<u32>> {
        let mut next = self.first_unreported();
        if !self.array.any_order
            && self.open.get(&next).is_none_or(|open| open.completed_at.is_none())
        {
            return Vec::new();
        }
        let mut runs: Vec<(Range<u32>, Instant)> = Vec::new();
        for (chunk, since) in
            self.open.iter().filter_map(|(chunk, open)| Some((*chunk, open.completed_at?)))
        {
            // A lease that runs speculative copies of tasks reports each chunk separately.
            match runs.last_mut().filter(|(run, _)| run.end == chunk && !self.array.speculative) {
                Some((run, first)) => (run.end, *first) = (chunk + 1, since.min(*first)),
                None => runs.push((chunk..chunk + 1, since)),
            }
        }
        let reportable = |(run, first): (Range<u32>, Instant)| {
            let reportable = if self.array.any_order { first <= by } else { run.start == next };
            next = if reportable { run.end } else { next };
            reportable.then_some(run)
        };
        runs.into_iter().filter_map(reportable).collect()
    }

    /// Returns the partly finished chunks of tasks whose progress report is due at time `by`.
    fn due_partials(&self, by: Instant) -> Vec<u32> {
        let due =
            self.open.iter().filter(|(_, open)| open.partial_due.is_some_and(|due| due <= by));
        due.map(|(chunk, _)| *chunk).collect()
    }

    async fn report_runs(&mut self, runs: Vec<Range<u32>>, parts: Vec<u32>) -> Result<(), Failure> {
        let (mut all, mut tasks) = (Vec::with_capacity(runs.len()), Vec::new());
        for run in runs {
            all.push(self.take(run, &mut tasks));
        }
        let parts: Vec<v1::BlockPart> =
            parts.into_iter().filter_map(|chunk| self.partial_report(chunk, &mut tasks)).collect();
        // The remaining chunks are more recent, or are waiting for earlier chunks.
        let now = Instant::now();
        let due = |open: &OpenChunk| {
            open.completed_at.map(|since| since + REPORT_AFTER).or(open.partial_due)
        };
        let due = self.open.values().filter_map(due).min();
        self.due = due.map(|due| if due > now { due } else { now + REPORT_AFTER });
        if all.is_empty() && parts.is_empty() {
            return Ok(());
        }
        let records = self
            .job
            .env
            .recorder
            .store((&self.job.artifacts, &self.job.cipher), self.array, tasks)
            .await?;
        let records = self.job.mask().apply(records).to_vec();
        let ran_us =
            all.iter().map(|done| done.ran_us).chain(parts.iter().map(|part| part.ran_us)).sum();
        let report = |done: v1::BlocksDone| {
            let done = v1::BlocksDone { records: records.clone(), ..done };
            convert::report(&self.job.key, done.first + done.count, Kind::BlocksDone(done))
        };
        let report_part = |part: v1::BlockPart| {
            let part = v1::BlockPart { records: records.clone(), ..part };
            let number = PARTS_FROM | (part.block << PART_BITS) | part.tasks;
            convert::report(&self.job.key, number, Kind::BlockPart(part))
        };
        let reports =
            all.into_iter().map(report).chain(parts.into_iter().map(report_part)).collect();
        let count = u64::from(self.array.end - self.array.first).max(1);
        let unreported: u64 = self.unreported.iter().map(|run| run.len() as u64).sum();
        let done_e6 = count.saturating_sub(unreported) * u64::from(ALL_E6) / count;
        let done_e6 = u32::try_from(done_e6).unwrap_or(ALL_E6);
        send_reports(self.job, reports, ran_us, done_e6).await
    }

    /// Copies the records of an incomplete chunk to `all`, and returns its partial report.
    fn partial_report(
        &mut self,
        chunk: u32,
        all: &mut Vec<v1::TaskRecord>,
    ) -> Option<v1::BlockPart> {
        let open = self.open.get_mut(&chunk)?;
        open.partial_due = None;
        open.tasks.sort_unstable_by_key(|task| task.index);
        all.extend_from_slice(&open.tasks);
        let results: Vec<TaskResult> =
            open.tasks.iter().map(|task| result(task, self.salt)).collect();
        Some(v1::BlockPart {
            job: self.array.job.to_vec(),
            attempt: self.array.attempt,
            block: chunk,
            tasks: open.tasks.len() as u32,
            failed: open.tasks.iter().filter(|task| !succeeded(task)).count() as u32,
            ran_us: open.tasks.iter().map(|task| task.ran_us).sum(),
            root: chunk_hash(self.chunks.start(chunk), &results).to_vec(),
            records: Vec::new(),
        })
    }

    /// Returns the commitment to the only task of an inference job's chunk, or `None` in other jobs.
    fn answer_leaf(&self, chunk: u32, tasks: &[v1::TaskRecord]) -> Option<Hash> {
        let task = tasks.first().filter(|_| self.array.program.work == Work::Inference)?;
        let sealed = v1::SealedAnswer::decode(task.stdout.as_slice()).ok()?;
        sealed_leaf(self.salt.try_into().ok()?, chunk, &sealed)
    }

    /// Moves the records of a range of complete chunks to `all`, and returns their report.
    fn take(&mut self, run: Range<u32>, all: &mut Vec<v1::TaskRecord>) -> v1::BlocksDone {
        let (mut hashes, mut failed, mut ran_us) = (Vec::with_capacity(run.len()), 0, 0);
        let start = all.len();
        for chunk in run.clone() {
            let OpenChunk { mut tasks, bytes, .. } = self.open.remove(&chunk).unwrap_or_default();
            self.bytes -= bytes;
            tasks.sort_unstable_by_key(|task| task.index);
            failed += tasks.iter().filter(|task| !succeeded(task)).count() as u64;
            ran_us += tasks.iter().map(|task| task.ran_us).sum::<u64>();
            hashes.push(self.answer_leaf(chunk, &tasks).unwrap_or_else(|| {
                let results: Vec<_> = tasks.iter().map(|task| result(task, self.salt)).collect();
                chunk_hash(self.chunks.start(chunk), &results)
            }));
            all.append(&mut tasks);
        }
        let without = |unreported: &Range<u32>| {
            [
                unreported.start..run.start.min(unreported.end),
                run.end.max(unreported.start)..unreported.end,
            ]
        };
        self.unreported = self
            .unreported
            .iter()
            .flat_map(without)
            .filter(|unreported| !unreported.is_empty())
            .collect();
        let fuel = || ReportedFuel::of(run.clone().zip(all[start..].iter().map(|task| task.fuel)));
        let is_timed = self.job.env.reports_cpu_time.load(Ordering::Relaxed);
        v1::BlocksDone {
            cpu_us: all[start..].iter().filter(|_| is_timed).map(|task| task.cpu_us).sum(),
            tokens: all[start..].iter().map(|task| task.tokens).sum(),
            fuel: (self.array.program.work == Work::Wasm).then(|| fuel().into()),
            job: self.array.job.to_vec(),
            attempt: self.array.attempt,
            first: run.start,
            count: run.end - run.start,
            failed,
            ran_us,
            root: report_root(&hashes).to_vec(),
            records: Vec::new(),
        }
    }
}

/// Sends the reports of chunks whose tasks ran for `ran_us` in total. Expensive results are
/// journalled first. Cheap ones are not, because rerunning them after a crash costs less than the
/// write.
pub(super) async fn send_reports(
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
