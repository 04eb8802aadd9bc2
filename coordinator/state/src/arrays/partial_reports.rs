//! Blocks that are reported in part. An array of more tasks than there may be blocks has several tasks in each: one that takes long must not hide
//! the others of its block, nor take them along when its machine is lost.
//!
//! Of each such block the state knows how many tasks are done, a hash of their results and the artifact with their records. Whoever has the block
//! gets that with it, runs only the rest, and reports it whole in the end: then the part is forgotten.

pub(super) use crate::rows::arrays::PartRow;

use super::{ArrayRow, remaining};
use crate::{ids::JobId, invariants::ensure, state::State};

/// Parts that a machine hears of with a lease: of what it does not hear of, it runs everything again.
const TOLD_MAX: usize = 1_024;

impl State {
    /// What is done of blocks that are not whole, from a block on.
    pub fn array_parts(&self, job: JobId, from: u32) -> impl Iterator<Item = (u32, &PartRow)> {
        self.arrays.parts.range((job, from)..=(job, u32::MAX)).map(|((_, block), row)| (*block, row))
    }
}

/// Forgets the parts of blocks that are to be counted anew; answers how many tasks they had.
pub(super) fn forget(state: &mut State, job: JobId, first: u32, end: u32) -> u64 {
    let parts: Vec<(u32, PartRow)> =
        state.arrays.parts.range((job, first)..(job, end)).map(|((_, block), part)| (*block, *part)).collect();
    let mut tasks = 0u64;
    for (block, part) in parts {
        state.arrays.parts.remove(&(job, block));
        tasks = tasks.saturating_add(part.tasks.into());
        let Some(row) = state.arrays.rows.get_mut(&job) else { continue };
        row.done = row.done.saturating_sub(part.tasks.into());
        row.failed = row.failed.saturating_sub(part.failed.into());
        row.ran_us = row.ran_us.saturating_sub(part.ran_us);
    }
    tasks
}

/// The same of the blocks that wait.
pub(super) fn waiting(state: &State, job: JobId) -> u64 {
    let waits = |block: u32| {
        let run = state.arrays.waiting.at_or_before(&(job, block)).filter(|((of, _), _)| *of == job);
        run.is_some_and(|((_, first), count)| first.saturating_add(*count) > block)
    };
    let parts = state.array_parts(job, 0).filter(|(block, _)| waits(*block));
    parts.map(|(_, part)| u64::from(part.tasks)).fold(0, u64::saturating_add)
}

/// What a machine hears of the blocks of its lease.
pub(super) fn told(state: &State, job: JobId, first: u32, end: u32) -> Vec<(u32, PartRow)> {
    let parts = state.arrays.parts.range((job, first)..(job, end)).take(TOLD_MAX);
    parts.map(|((_, block), part)| (*block, *part)).collect()
}

/// Checks that nothing is known in part that is known whole; answers how many tasks the parts of an array have.
pub(super) fn check(state: &State, row: &ArrayRow) -> Result<u64, String> {
    let mut tasks = 0u64;
    for (block, part) in state.array_parts(row.id, 0) {
        let whole = u64::from(part.tasks) >= row.spec.chunks().tasks_of(block, 1);
        let known = whole || remaining::is_reported(state, row.id, block);
        ensure(!known, || format!("block {block} of array {} is whole, and there is a part of it", row.id))?;
        tasks = tasks.saturating_add(part.tasks.into());
    }
    Ok(tasks)
}
