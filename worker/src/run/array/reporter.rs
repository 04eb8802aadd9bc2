//! What came of a lease's tasks on its way to the ledger: each whole block is reported about a second after its last task was done, in
//! whatever order that is. So a task that hangs hides nothing of what is done behind it, and whatever ends the lease costs only what had not ended.
//!
//! Where blocks have many tasks, one that is not whole after two seconds is reported in part, each time with all that is done of it: the ledger
//! keeps the last of these reports, and whoever gets the block later runs the rest.

use super::{
    super::{ALL_E6, Failure, Job},
    RECORDS_WAITING_MAX,
    outcome::{result, succeeded},
    outputs::{self, Finished},
    tell,
};
use crate::{agent::Array, convert, launcher};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::array::{TaskChunks, TaskResult, chunk_hash, report_root};
use prost::Message as _;
use rustix::process::Signal;
use std::{collections::BTreeMap, ops::Range, time::Duration};
use tokio::{
    sync::mpsc,
    time::{Instant, timeout_at},
};

/// How long a whole block waits for others before it is reported.
const REPORT_AFTER: Duration = Duration::from_secs(1);
/// Those that are younger by then wait for their neighbours: where tasks are short, these are done in a moment, and one report has all.
const GATHER: Duration = Duration::from_millis(250);
/// How long tasks wait for the rest of their block, and records of the block that are sent again with each part of it, bytes a second.
const PART_AFTER: Duration = Duration::from_secs(2);
const PART_BYTES_PER_S: usize = 1 << 20;
/// Numbers of such reports begin here, behind those of blocks; a block has fewer tasks than two to this power.
const PARTS_FROM: u32 = 1 << 30;
const PART_BITS: u32 = 12;
/// Records that are reported at once, bytes: an artifact is held in memory while it is stored.
const RECORDS_BYTES_MAX: usize = 16 << 20;

/// Collects records and reports whole blocks.
pub(super) struct Reporter<'a> {
    job: &'a Job,
    array: &'a Array,
    blocks: TaskChunks,
    /// Hashed with each result.
    salt: &'a [u8],
    /// Runs of blocks that are not reported.
    left: Vec<Range<u32>>,
    /// Blocks of which tasks are done.
    open: BTreeMap<u32, Open>,
    bytes: usize,
    /// When it reports next; none while no block is whole.
    due: Option<Instant>,
}

/// What is known of a block that is not reported.
#[derive(Debug, Default)]
struct Open {
    tasks: Vec<v1::TaskRecord>,
    bytes: usize,
    /// Since when all of its tasks are done.
    whole: Option<Instant>,
    /// When those that are done are to be reported; none if they are.
    part: Option<Instant>,
}

impl<'a> Reporter<'a> {
    pub(super) fn new(job: &'a Job, array: &'a Array, blocks: TaskChunks, salt: &'a [u8]) -> Self {
        Self { job, array, blocks, salt, left: array.left(), open: BTreeMap::new(), bytes: 0, due: None }
    }

    /// A task was done, and reported with a part of its block.
    pub(super) fn know(&mut self, record: v1::TaskRecord) {
        let block = self.block_of(&record);
        self.add(record);
        if let Some(open) = self.open.get_mut(&block) {
            open.part = None;
        }
    }

    fn block_of(&self, record: &v1::TaskRecord) -> u32 {
        u32::try_from(record.index / u64::from(self.blocks.block_tasks)).unwrap_or(u32::MAX)
    }

    /// Another task is done.
    pub(super) fn add(&mut self, record: v1::TaskRecord) {
        let block = self.block_of(&record);
        let (open, bytes) = (self.open.entry(block).or_default(), record.encoded_len());
        open.tasks.push(record);
        open.bytes += bytes;
        self.bytes += bytes;
        if open.tasks.len() as u64 == self.blocks.tasks_of(block, 1) {
            let now = Instant::now();
            (open.whole, open.part) = (Some(now), None);
            self.due = Some(self.due.map_or(now + REPORT_AFTER, |due| due.min(now + REPORT_AFTER)));
        } else if open.part.is_none() && self.array.any_order && !self.array.copy {
            let wait = Duration::from_secs((open.bytes / PART_BYTES_PER_S) as u64).max(PART_AFTER);
            let due = Instant::now() + wait;
            open.part = Some(due);
            self.due = Some(self.due.map_or(due, |other| other.min(due)));
        }
    }

    /// Reports now and then, and what is left once no more tasks come. Answers the first block that it has not reported.
    pub(super) async fn run(self, done: mpsc::Receiver<Finished>) -> Result<u32, Failure> {
        let (stored, records) = mpsc::channel(RECORDS_WAITING_MAX);
        let ((), next) = tokio::try_join!(outputs::store_all(self.job, done, stored), self.collect(records))?;
        Ok(next)
    }

    async fn collect(mut self, mut records: mpsc::Receiver<v1::TaskRecord>) -> Result<u32, Failure> {
        loop {
            let next = match self.due {
                Some(due) => timeout_at(due, records.recv()).await,
                None => Ok(records.recv().await),
            };
            match next {
                Ok(Some(record)) => {
                    let broken = self.array.spec.gang && !succeeded(&record) && !self.left.is_empty();
                    // Where all were told to end each has its own time for that.
                    let broken = broken && !self.job.env.leases.is_ending(self.array);
                    self.add(record);
                    if broken {
                        self.give_up().await?;
                    }
                }
                Ok(None) => {
                    self.report().await?;
                    return Ok(self.next());
                }
                Err(_) => {}
            }
            self.report_if_due().await?;
        }
    }

    /// Reports now and then, and when there is much to say.
    pub(super) async fn report_if_due(&mut self) -> Result<(), Failure> {
        let now = Instant::now();
        if self.bytes >= RECORDS_BYTES_MAX {
            self.report().await
        } else if self.due.is_some_and(|due| due <= now) {
            self.report_runs(self.whole(now - GATHER), self.parts(now)).await
        } else {
            Ok(())
        }
    }

    /// Reports all whole blocks.
    pub(super) async fn report(&mut self) -> Result<(), Failure> {
        self.report_runs(self.whole(Instant::now()), Vec::new()).await
    }

    /// A gang's others wait for a task that has failed: all that this machine has of it is reported at once, as if what still runs had
    /// been ended, which it is when the coordinators have heard of it.
    async fn give_up(&mut self) -> Result<(), Failure> {
        for block in
            self.left.clone().into_iter().flatten().filter(|block| !self.open.contains_key(block)).collect::<Vec<_>>()
        {
            // A gang's blocks have one task.
            let (index, end, code) = (self.blocks.start(block), launcher::SIGNALLED.to_owned(), Signal::TERM.as_raw());
            self.add(v1::TaskRecord { index, attempt: 1, end, code, ..v1::TaskRecord::default() });
        }
        self.report().await
    }

    /// The first block that is not reported.
    fn next(&self) -> u32 {
        self.left.first().map_or(self.array.end, |run| run.start)
    }

    /// Runs of whole blocks that may be reported, of which the first was whole by then.
    fn whole(&self, by: Instant) -> Vec<Range<u32>> {
        let mut next = self.next();
        if !self.array.any_order && self.open.get(&next).is_none_or(|open| open.whole.is_none()) {
            return Vec::new();
        }
        let mut runs: Vec<(Range<u32>, Instant)> = Vec::new();
        for (block, since) in self.open.iter().filter_map(|(block, open)| Some((*block, open.whole?))) {
            // Of what others run too each block counts by itself.
            match runs.last_mut().filter(|(run, _)| run.end == block && !self.array.copy) {
                Some((run, first)) => (run.end, *first) = (block + 1, since.min(*first)),
                None => runs.push((block..block + 1, since)),
            }
        }
        let may = |(run, first): (Range<u32>, Instant)| {
            let may = if self.array.any_order { first <= by } else { run.start == next };
            next = if may { run.end } else { next };
            may.then_some(run)
        };
        runs.into_iter().filter_map(may).collect()
    }

    /// Blocks that are to be reported in part by now.
    fn parts(&self, by: Instant) -> Vec<u32> {
        let due = self.open.iter().filter(|(_, open)| open.part.is_some_and(|due| due <= by));
        due.map(|(block, _)| *block).collect()
    }

    async fn report_runs(&mut self, runs: Vec<Range<u32>>, parts: Vec<u32>) -> Result<(), Failure> {
        let (mut all, mut tasks) = (Vec::with_capacity(runs.len()), Vec::new());
        for run in runs {
            all.push(self.take(run, &mut tasks));
        }
        let parts: Vec<v1::BlockPart> = parts.into_iter().filter_map(|block| self.part(block, &mut tasks)).collect();
        // What is left is younger, or waits for blocks before it.
        let now = Instant::now();
        let due = |open: &Open| open.whole.map(|since| since + REPORT_AFTER).or(open.part);
        let due = self.open.values().filter_map(due).min();
        self.due = due.map(|due| if due > now { due } else { now + REPORT_AFTER });
        if all.is_empty() && parts.is_empty() {
            return Ok(());
        }
        let records = self.job.env.recorder.store(self.job, self.array, tasks).await?.to_vec();
        let ran_us = all.iter().map(|done| done.ran_us).chain(parts.iter().map(|part| part.ran_us)).sum();
        let report = |done: v1::BlocksDone| {
            let done = v1::BlocksDone { records: records.clone(), ..done };
            convert::report(&self.job.key, done.first + done.count, Kind::BlocksDone(done))
        };
        let report_part = |part: v1::BlockPart| {
            let part = v1::BlockPart { records: records.clone(), ..part };
            let number = PARTS_FROM | (part.block << PART_BITS) | part.tasks;
            convert::report(&self.job.key, number, Kind::BlockPart(part))
        };
        let reports = all.into_iter().map(report).chain(parts.into_iter().map(report_part)).collect();
        let count = u64::from(self.array.end - self.array.first).max(1);
        let left: u64 = self.left.iter().map(|run| run.len() as u64).sum();
        let done_e6 = count.saturating_sub(left) * u64::from(ALL_E6) / count;
        let done_e6 = u32::try_from(done_e6).unwrap_or(ALL_E6);
        tell(self.job, reports, ran_us, done_e6).await
    }

    /// Copies the records of a block that is not whole to others; answers what is to be said of it.
    fn part(&mut self, block: u32, all: &mut Vec<v1::TaskRecord>) -> Option<v1::BlockPart> {
        let open = self.open.get_mut(&block)?;
        open.part = None;
        open.tasks.sort_unstable_by_key(|task| task.index);
        all.extend_from_slice(&open.tasks);
        let results: Vec<TaskResult> = open.tasks.iter().map(|task| result(task, self.salt)).collect();
        Some(v1::BlockPart {
            job: self.array.job.to_vec(),
            attempt: self.array.attempt,
            block,
            tasks: open.tasks.len() as u32,
            failed: open.tasks.iter().filter(|task| !succeeded(task)).count() as u32,
            ran_us: open.tasks.iter().map(|task| task.ran_us).sum(),
            root: chunk_hash(self.blocks.start(block), &results).to_vec(),
            records: Vec::new(),
        })
    }

    /// Takes the records of a run of whole blocks to others; answers what is to be said of it.
    fn take(&mut self, run: Range<u32>, all: &mut Vec<v1::TaskRecord>) -> v1::BlocksDone {
        let (mut hashes, mut failed, mut ran_us) = (Vec::with_capacity(run.len()), 0, 0);
        for block in run.clone() {
            let Open { mut tasks, bytes, .. } = self.open.remove(&block).unwrap_or_default();
            self.bytes -= bytes;
            tasks.sort_unstable_by_key(|task| task.index);
            failed += tasks.iter().filter(|task| !succeeded(task)).count() as u64;
            ran_us += tasks.iter().map(|task| task.ran_us).sum::<u64>();
            hashes.push(chunk_hash(
                self.blocks.start(block),
                &tasks.iter().map(|task| result(task, self.salt)).collect::<Vec<_>>(),
            ));
            all.append(&mut tasks);
        }
        let without = |left: &Range<u32>| [left.start..run.start.min(left.end), run.end.max(left.start)..left.end];
        self.left = self.left.iter().flat_map(without).filter(|left| !left.is_empty()).collect();
        v1::BlocksDone {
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
