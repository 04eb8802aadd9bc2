//! Computes the unreported chunks of a job or lease. The remaining work of a lease is its range of
//! chunks, minus the chunks that were reported in any order, minus the tasks covered by partial
//! reports (`arrays/partial_reports.rs`).

use crate::{
    catalog::royalties,
    ids::{JobId, MachineId},
    rows::arrays::ArrayLease,
    state::State,
};
use std::ops::Range;

impl State {
    /// Returns the chunks of tasks that remain unreported in a lease, as `(first, count)` ranges.
    pub fn array_remaining_chunks(&self, job: JobId, attempt: u32) -> Vec<(u32, u32)> {
        let lease = self.arrays.leases.get(&(job, attempt));
        lease.map_or_else(Vec::new, |lease| in_lease(self, job, attempt, lease.first, lease.end))
    }

    /// Returns the number of tasks that remain in a lease.
    pub fn array_remaining_tasks(&self, job: JobId, attempt: u32) -> u64 {
        let Some((row, lease)) =
            self.arrays.rows.get(&job).zip(self.arrays.leases.get(&(job, attempt)))
        else {
            return 0;
        };
        let chunks = row.spec.chunks();
        let left = self
            .array_remaining_chunks(job, attempt)
            .into_iter()
            .map(|(first, count)| chunks.tasks_of(first, count));
        left.fold(0, u64::saturating_add).saturating_sub(partially_reported_tasks(
            self,
            job,
            lease.first,
            lease.end,
        ))
    }
}

/// Returns the chunks in `first..end` that a lease still holds, as `(first, count)` ranges. These
/// have been neither reported nor returned.
pub(super) fn in_lease(
    state: &State,
    job: JobId,
    attempt: u32,
    first: u32,
    end: u32,
) -> Vec<(u32, u32)> {
    let left = unreported(state, job, first, end);
    let gaps = gaps(state, job, attempt);
    if gaps.is_empty() { left } else { without(left, &gaps) }
}

/// Returns the chunks that were given back from the middle of a lease.
pub(super) fn gaps(state: &State, job: JobId, attempt: u32) -> Vec<u32> {
    let gaps = state.arrays.gaps.range((job, attempt, 0)..=(job, attempt, u32::MAX));
    gaps.map(|((.., chunk), ())| *chunk).collect()
}

/// Removes the gap records of a lease that has ended.
pub(super) fn remove_gaps(state: &mut State, job: JobId, attempt: u32) {
    for chunk in gaps(state, job, attempt) {
        state.arrays.gaps.remove(&(job, attempt, chunk));
    }
}

/// Removes the given chunks from a list of `(first, count)` ranges.
pub(super) fn without(ranges: Vec<(u32, u32)>, chunks: &[u32]) -> Vec<(u32, u32)> {
    let mut left = Vec::with_capacity(ranges.len());
    for (mut first, count) in ranges {
        let end = first.saturating_add(count);
        let run = first..end;
        for chunk in chunks.iter().copied().filter(|chunk| run.contains(chunk)).chain([end]) {
            if chunk > first {
                left.push((first, chunk.saturating_sub(first)));
            }
            first = chunk.saturating_add(1);
        }
    }
    left
}

/// Returns the unreported chunks in `first..end` as `(first, count)` ranges.
pub(super) fn unreported(state: &State, job: JobId, first: u32, end: u32) -> Vec<(u32, u32)> {
    if is_unreported(state, job, &(first..end)) {
        return if first < end { vec![(first, end.saturating_sub(first))] } else { Vec::new() };
    }
    let mut ranges = Vec::new();
    let mut from = reported_until(state, job, first);
    if from >= end {
        return ranges;
    }
    let reports =
        state.arrays.reports.range((job, from)..(job, end)).map(|((_, at), row)| (*at, row.count));
    for (at, count) in reports.chain([(end, 0)]) {
        if at > from {
            ranges.push((from, at.saturating_sub(from)));
        }
        from = at.saturating_add(count);
    }
    ranges
}

/// Returns the chunks of a lease that its machine no longer needs to run, as `(first, count)`
/// ranges.
pub(super) fn skippable(
    state: &State,
    job: JobId,
    attempt: u32,
    lease: &ArrayLease,
) -> Vec<(u32, u32)> {
    let (mut from, end) = (lease.first, lease.end);
    let mut ranges = Vec::new();
    for (at, count) in in_lease(state, job, attempt, from, end).into_iter().chain([(end, 0)]) {
        if at > from {
            ranges.push((from, at.saturating_sub(from)));
        }
        from = at.saturating_add(count);
    }
    ranges
}

/// Returns whether no report covers any of these chunks. This takes a single lookup, which is all
/// that most reports and leases need.
pub(super) fn is_unreported(state: &State, job: JobId, chunks: &Range<u32>) -> bool {
    let Some(last) = chunks.end.checked_sub(1).filter(|last| *last >= chunks.start) else {
        return true;
    };
    let before = state.arrays.reports.at_or_before(&(job, last));
    before.is_none_or(|((other, first), row)| {
        *other != job || first.saturating_add(row.count) <= chunks.start
    })
}

/// Returns whether the results of a chunk of an array job's tasks have been reported.
pub(super) fn is_reported(state: &State, job: JobId, chunk: u32) -> bool {
    reported_until(state, job, chunk) > chunk
}

/// Returns the end of the report that covers the given chunk, or the chunk itself if it is
/// unreported.
pub(super) fn reported_until(state: &State, job: JobId, chunk: u32) -> u32 {
    let before =
        state.arrays.reports.at_or_before(&(job, chunk)).filter(|((other, _), _)| *other == job);
    before.map_or(chunk, |((_, first), row)| first.saturating_add(row.count).max(chunk))
}

/// Returns the first chunk, starting from the given one, that this machine has not reported itself.
pub(super) fn own_reports_end(
    state: &State,
    job: JobId,
    machine: MachineId,
    mut chunk: u32,
) -> u32 {
    while let Some(row) = state
        .arrays
        .reports
        .get(&(job, chunk))
        .filter(|row| row.machine == machine && row.count > 0)
    {
        chunk = chunk.saturating_add(row.count);
    }
    chunk
}

/// Returns whether this machine reported the first of these chunks and all of them have been
/// reported.
pub(super) fn has_reported(
    state: &State,
    job: JobId,
    machine: MachineId,
    chunks: Range<u32>,
) -> bool {
    let own =
        state.arrays.reports.get(&(job, chunks.start)).is_some_and(|row| row.machine == machine);
    own && unreported(state, job, chunks.start, chunks.end).is_empty()
}

/// Returns whether no report straddles either end of this range of chunks.
pub(super) fn aligns_with_reports(state: &State, job: JobId, chunks: Range<u32>) -> bool {
    let cut = |at: u32| {
        let before =
            at.checked_sub(1).and_then(|last| state.arrays.reports.at_or_before(&(job, last)));
        before.is_some_and(|((other, first), row)| {
            *other == job && first.saturating_add(row.count) > at
        })
    };
    !cut(chunks.start) && !cut(chunks.end)
}

/// Returns the number of tasks in chunks `first..end` that partial reports cover.
pub(super) fn partially_reported_tasks(state: &State, job: JobId, first: u32, end: u32) -> u64 {
    let parts = state.arrays.partial_reports.range((job, first)..(job, end));
    parts.map(|(_, part)| u64::from(part.tasks)).fold(0, u64::saturating_add)
}

/// Removes the results that speculative copies of tasks reported for these chunks.
pub(super) fn remove_reports(state: &mut State, job: JobId, chunks: Range<u32>) {
    let found = state.arrays.reports.range((job, chunks.start)..(job, chunks.end));
    let found: Vec<u32> = found.map(|((_, first), _)| *first).collect();
    for first in found {
        remove_report(state, job, first);
    }
}

/// Removes a report so that its tasks can run again. Returns the number of chunks that it covered.
pub(super) fn remove_report(state: &mut State, job: JobId, first: u32) -> u32 {
    let Some(report) = state.arrays.reports.remove(&(job, first)) else { return 0 };
    royalties::on_report_removed(state, job, first);
    if let Some(row) = state.arrays.rows.get_mut(&job) {
        row.done = row.done.saturating_sub(row.spec.chunks().tasks_of(first, report.count));
        row.failed = row.failed.saturating_sub(report.failed);
    }
    report.count
}
