//! Partial reports of chunks. If a job has more tasks than the maximum number of chunks, each chunk
//! contains several tasks. One slow task must not delay the results of the others in its chunk, nor
//! cause them to be lost with its machine.
//!
//! For each partially reported chunk the state records the number of finished tasks, a hash of
//! their results and the artifact with their records. A machine that leases the chunk receives this
//! information, runs only the remaining tasks and finally reports the whole chunk. The partial
//! report is then removed.

use super::remaining;
use crate::{
    ids::JobId,
    invariants::ensure,
    rows::arrays::{ArrayRow, PartialReportRow},
    state::State,
};

/// The maximum number of partial reports that are sent with a lease. The machine reruns any other
/// chunk completely.
const SENT_MAX: usize = 1_024;

impl State {
    /// Returns an array job's reports on chunks in which only some tasks have finished, starting at
    /// chunk `from`.
    pub fn array_partial_reports(
        &self,
        job: JobId,
        from: u32,
    ) -> impl Iterator<Item = (u32, &PartialReportRow)> {
        self.arrays
            .partial_reports
            .range((job, from)..=(job, u32::MAX))
            .map(|((_, chunk), row)| (*chunk, row))
    }
}

/// Removes the partial reports of chunks that are about to be counted again. Returns the number of
/// tasks that they covered.
pub(super) fn remove(state: &mut State, job: JobId, first: u32, end: u32) -> u64 {
    let parts: Vec<(u32, PartialReportRow)> = state
        .arrays
        .partial_reports
        .range((job, first)..(job, end))
        .map(|((_, chunk), part)| (*chunk, *part))
        .collect();
    let mut tasks = 0u64;
    for (chunk, part) in parts {
        state.arrays.partial_reports.remove(&(job, chunk));
        tasks = tasks.saturating_add(part.tasks.into());
        let Some(row) = state.arrays.rows.get_mut(&job) else { continue };
        row.done = row.done.saturating_sub(part.tasks.into());
        row.failed = row.failed.saturating_sub(part.failed.into());
        row.ran_us = row.ran_us.saturating_sub(part.ran_us);
    }
    tasks
}

/// Returns the number of tasks in pending chunks that partial reports already cover.
pub(super) fn tasks_done_in_pending(state: &State, job: JobId) -> u64 {
    let waits = |chunk: u32| {
        let run =
            state.arrays.waiting.at_or_before(&(job, chunk)).filter(|((of, _), _)| *of == job);
        run.is_some_and(|((_, first), count)| first.saturating_add(*count) > chunk)
    };
    let parts = state.array_partial_reports(job, 0).filter(|(chunk, _)| waits(*chunk));
    parts.map(|(_, part)| u64::from(part.tasks)).fold(0, u64::saturating_add)
}

/// Returns the partial reports that are sent to a machine with a lease of these chunks.
pub(super) fn for_lease(
    state: &State,
    job: JobId,
    first: u32,
    end: u32,
) -> Vec<(u32, PartialReportRow)> {
    let parts = state.arrays.partial_reports.range((job, first)..(job, end)).take(SENT_MAX);
    parts.map(|((_, chunk), part)| (*chunk, *part)).collect()
}

/// Checks that no completely reported chunk has a partial report. Returns the number of tasks that
/// the job's partial reports cover.
pub(super) fn check(state: &State, row: &ArrayRow) -> Result<u64, String> {
    let mut tasks = 0u64;
    for (chunk, part) in state.array_partial_reports(row.id, 0) {
        let whole = u64::from(part.tasks) >= row.spec.chunks().tasks_of(chunk, 1);
        let known = whole || remaining::is_reported(state, row.id, chunk);
        ensure(!known, || {
            format!(
                "chunk {chunk} of array job {} is complete but still has a partial report",
                row.id
            )
        })?;
        tasks = tasks.saturating_add(part.tasks.into());
    }
    Ok(tasks)
}
