//! Which blocks nobody has reported, and what machines therefore still have of their leases: a lease is a run of blocks, less those that were
//! reported, in whatever order that was, and less the tasks of blocks that are reported in part (`arrays/partial_reports.rs`).

use super::ArrayLease;
use crate::{
    ids::{JobId, MachineId},
    state::State,
};
use std::ops::Range;

impl State {
    /// What a lease still has: runs of blocks, with their lengths.
    pub fn array_left(&self, job: JobId, attempt: u32) -> Vec<(u32, u32)> {
        let lease = self.arrays.leases.get(&(job, attempt));
        lease.map_or_else(Vec::new, |lease| of(self, job, attempt, lease.first, lease.end))
    }

    /// The same as a number of tasks.
    pub fn array_left_tasks(&self, job: JobId, attempt: u32) -> u64 {
        let Some((row, lease)) = self.arrays.rows.get(&job).zip(self.arrays.leases.get(&(job, attempt))) else {
            return 0;
        };
        let blocks = row.spec.chunks();
        let left = self.array_left(job, attempt).into_iter().map(|(first, count)| blocks.tasks_of(first, count));
        left.fold(0, u64::saturating_add).saturating_sub(tasks(self, job, lease.first, lease.end))
    }
}

/// Blocks between these that a lease still has, in runs with their lengths: nobody has reported them, and they were not given back.
pub(super) fn of(state: &State, job: JobId, attempt: u32, first: u32, end: u32) -> Vec<(u32, u32)> {
    let left = unreported(state, job, first, end);
    let gaps = gaps(state, job, attempt);
    if gaps.is_empty() { left } else { without(left, &gaps) }
}

/// Blocks that were given back out of the middle of a lease.
pub(super) fn gaps(state: &State, job: JobId, attempt: u32) -> Vec<u32> {
    let gaps = state.arrays.gaps.range((job, attempt, 0)..=(job, attempt, u32::MAX));
    gaps.map(|((.., block), ())| *block).collect()
}

/// The lease is over.
pub(super) fn forget_gaps(state: &mut State, job: JobId, attempt: u32) {
    for block in gaps(state, job, attempt) {
        state.arrays.gaps.remove(&(job, attempt, block));
    }
}

/// Runs of blocks without some of these.
pub(super) fn without(runs: Vec<(u32, u32)>, blocks: &[u32]) -> Vec<(u32, u32)> {
    let mut left = Vec::with_capacity(runs.len());
    for (mut first, count) in runs {
        let end = first.saturating_add(count);
        let run = first..end;
        for block in blocks.iter().copied().filter(|block| run.contains(block)).chain([end]) {
            if block > first {
                left.push((first, block.saturating_sub(first)));
            }
            first = block.saturating_add(1);
        }
    }
    left
}

/// Runs of blocks that nobody has reported, with their lengths.
pub(super) fn unreported(state: &State, job: JobId, first: u32, end: u32) -> Vec<(u32, u32)> {
    if is_new(state, job, &(first..end)) {
        return if first < end { vec![(first, end.saturating_sub(first))] } else { Vec::new() };
    }
    let mut runs = Vec::new();
    let mut from = reported_until(state, job, first);
    if from >= end {
        return runs;
    }
    let reports = state.arrays.reports.range((job, from)..(job, end)).map(|((_, at), row)| (*at, row.count));
    for (at, count) in reports.chain([(end, 0)]) {
        if at > from {
            runs.push((from, at.saturating_sub(from)));
        }
        from = at.saturating_add(count);
    }
    runs
}

/// Blocks of a lease that its machine need not run, in runs with their lengths.
pub(super) fn over(state: &State, job: JobId, attempt: u32, lease: &ArrayLease) -> Vec<(u32, u32)> {
    let (mut from, end) = (lease.first, lease.end);
    let mut runs = Vec::new();
    for (at, count) in of(state, job, attempt, from, end).into_iter().chain([(end, 0)]) {
        if at > from {
            runs.push((from, at.saturating_sub(from)));
        }
        from = at.saturating_add(count);
    }
    runs
}

/// Whether no report has any of these blocks. Found out by one search, which is all that most reports and leases need.
pub(super) fn is_new(state: &State, job: JobId, blocks: &Range<u32>) -> bool {
    let Some(last) = blocks.end.checked_sub(1).filter(|last| *last >= blocks.start) else { return true };
    let before = state.arrays.reports.at_or_before(&(job, last));
    before.is_none_or(|((of, first), row)| *of != job || first.saturating_add(row.count) <= blocks.start)
}

/// Whether somebody has reported this block.
pub(super) fn is_reported(state: &State, job: JobId, block: u32) -> bool {
    reported_until(state, job, block) > block
}

/// The first block from this one on that no report holds which begins at or before it.
pub(super) fn reported_until(state: &State, job: JobId, block: u32) -> u32 {
    let before = state.arrays.reports.at_or_before(&(job, block)).filter(|((of, _), _)| *of == job);
    before.map_or(block, |((_, first), row)| first.saturating_add(row.count).max(block))
}

/// The first block from this one on that a machine has not reported itself.
pub(super) fn own_until(state: &State, job: JobId, machine: MachineId, mut block: u32) -> u32 {
    while let Some(row) = state.arrays.reports.get(&(job, block)).filter(|row| row.machine == machine && row.count > 0)
    {
        block = block.saturating_add(row.count);
    }
    block
}

/// Whether a machine has reported the first of these blocks, and nobody lacks any of them.
pub(super) fn has_reported(state: &State, job: JobId, machine: MachineId, blocks: Range<u32>) -> bool {
    let own = state.arrays.reports.get(&(job, blocks.start)).is_some_and(|row| row.machine == machine);
    own && unreported(state, job, blocks.start, blocks.end).is_empty()
}

/// Whether no report holds both some of these blocks and others.
pub(super) fn is_apart(state: &State, job: JobId, blocks: Range<u32>) -> bool {
    let cut = |at: u32| {
        let before = at.checked_sub(1).and_then(|last| state.arrays.reports.at_or_before(&(job, last)));
        before.is_some_and(|((of, first), row)| *of == job && first.saturating_add(row.count) > at)
    };
    !cut(blocks.start) && !cut(blocks.end)
}

/// Tasks of some blocks that are done although the blocks are not.
pub(super) fn tasks(state: &State, job: JobId, first: u32, end: u32) -> u64 {
    let parts = state.arrays.parts.range((job, first)..(job, end));
    parts.map(|(_, part)| u64::from(part.tasks)).fold(0, u64::saturating_add)
}

/// Forgets what copies have reported of some blocks.
pub(super) fn take_back_all(state: &mut State, job: JobId, blocks: Range<u32>) {
    let found = state.arrays.reports.range((job, blocks.start)..(job, blocks.end));
    let found: Vec<u32> = found.map(|((_, first), _)| *first).collect();
    for first in found {
        take_back(state, job, first);
    }
}

/// Forgets a report, whose tasks are to run again; answers how many blocks it had.
pub(super) fn take_back(state: &mut State, job: JobId, first: u32) -> u32 {
    let Some(report) = state.arrays.reports.remove(&(job, first)) else { return 0 };
    if let Some(row) = state.arrays.rows.get_mut(&job) {
        row.done = row.done.saturating_sub(row.spec.chunks().tasks_of(first, report.count));
        row.failed = row.failed.saturating_sub(report.failed);
    }
    report.count
}
