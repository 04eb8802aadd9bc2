//! Runs no-op tasks, which exist to measure the scheduler's overhead.

use super::reporter::send_reports;
use crate::{
    agent::{Array, Event},
    convert,
    run::{
        failure::Failure,
        job::{ALL_E6, Job},
    },
};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::{
    Hash,
    array::{TaskChunks, TaskResult, chunk_hash, report_root},
    sha256,
};
use std::ops::Range;

/// The number of chunks of no-op tasks hashed between two cancellation checks.
const CHUNKS_PER_CHECK: u32 = 1_024;

/// The maximum number of no-op tasks that are hashed inline instead of on a compute thread.
const INLINE_TASKS_MAX: u64 = 256;

/// Hashes the results of a lease's unreported chunks of no-op tasks, and reports them.
pub(super) async fn run(job: &Job, array: &Array, chunks: TaskChunks) -> Result<(), Failure> {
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
        // Hashing the results on this thread is faster than waking a compute thread.
        hash(&mut || true)
    } else {
        let (roots, _) = job.compute(move |pacer| hash(&mut || pacer.proceed())).await?;
        // Only journalling and reporting the results remain, so the machine's next lease may start.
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
