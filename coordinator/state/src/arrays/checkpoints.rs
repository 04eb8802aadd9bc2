//! Checkpoints: sets of files that tasks leave while they run, so that their next attempt goes on from there, on whatever machine.
//!
//! The ledger knows of each task the newest two, by the hash of an artifact that names the files; coordinators remove what they no longer find
//! here. Only the lease that has the task may store one, or its copy while that lease is suspended. A task that has succeeded needs none any more; those of others stay, since the job may be
//! tried again (`job retry`).
//!
//! **Gangs** go on together or not at all, from sets that were in all their folders at the same time. So each set says between which two times its folder
//! held exactly these files, and those go together whose times have a moment in common: what a picture of all folders at that moment
//! would have shown. A task that never wrote anything keeps nobody back: often only the first one does.

pub(crate) use crate::rows::arrays::CheckpointRow;

use super::{ArrayLease, remaining};
use crate::{
    command::SaveCheckpoint,
    context::Context,
    ids::{AccountId, JobId, MachineId},
    outcome::{Detail, Outcome, Refusal},
    state::State,
};
use matrixai_protocol::{
    array::{ArrayError, CHUNKS_MAX, Program, is_contained_path},
    checkpoint::{INTERVAL_MS_MIN, SET_BYTES_MAX},
};
use std::ops::Range;

/// Sets of a task that are kept; of a gang also the newest that all its tasks have.
const KEPT: usize = 2;

/// A machine has stored a set, or a task has begun to write one. Refused for a job that is unknown or closed, a lease that has ended or only copies another,
/// a task that it does not have or whose job keeps no checkpoints, and one that is reported, in this order.
pub(crate) fn save(state: &mut State, ctx: &Context, machine: MachineId, cmd: &SaveCheckpoint) -> Outcome {
    let (job, task) = (cmd.job, cmd.task);
    let Some(row) = state.arrays.rows.get(&job) else { return Refusal::UnknownJob.into() };
    if row.state.closed() {
        return Refusal::JobClosed.into();
    }
    let holds =
        |lease: &&ArrayLease| lease.machine == machine && (lease.original().is_none() || state.replaces(job, lease));
    let Some(lease) = state.arrays.leases.get(&(job, cmd.attempt)).filter(holds) else {
        return Refusal::StaleAttempt.into();
    };
    let blocks = row.spec.chunks();
    let has = (blocks.start(lease.first)..blocks.start(lease.end)).contains(&task);
    if !has || !state.arrays.checkpoint_folders.contains(&job) || cmd.bytes > SET_BYTES_MAX {
        return Refusal::BadCheckpoint.into();
    }
    // Another machine, which had a copy, was quicker. Of a gang all tasks may run again.
    if !row.spec.gang && u32::try_from(task).is_ok_and(|block| remaining::is_reported(state, job, block)) {
        return Refusal::AlreadyDone.into();
    }
    let common_ms = if row.spec.gang { common_ms(state, job) } else { None };
    let mut kept = state.arrays.checkpoints.get(&(job, task)).cloned().unwrap_or_default();
    if let Some(manifest) = cmd.manifest {
        let until_ms = cmd.until_ms.min(ctx.now_ms);
        match kept.last_mut() {
            // Nothing has changed since.
            Some(newest) if newest.manifest == manifest => newest.until_ms = until_ms.max(newest.until_ms),
            newest => {
                // Machines' clocks differ a little, and a folder holds one set at a time.
                let from_ms = cmd.from_ms.max(newest.map_or(0, |newest| newest.until_ms.saturating_add(1)));
                let until_ms = until_ms.max(from_ms);
                make_room(&mut kept, common_ms);
                kept.push(CheckpointRow { manifest, bytes: cmd.bytes, from_ms, until_ms, saved_ms: ctx.now_ms });
            }
        }
    }
    state.arrays.checkpoints.insert((job, task), kept);
    Outcome::DONE
}

/// Drops a set of a task that gets another: the oldest, or the newest if it came so soon after the one before that both would hardly differ. What
/// a gang would go back to stays.
fn make_room(kept: &mut Vec<CheckpointRow>, common_ms: Option<u64>) {
    let needed = |set: &CheckpointRow| common_ms.is_some_and(|at_ms| set.was_there(at_ms));
    let soon = match kept.as_slice() {
        [.., before, newest] => newest.saved_ms.saturating_sub(before.saved_ms) < INTERVAL_MS_MIN,
        _ => false,
    };
    let mut places: Vec<usize> = (0..kept.len()).collect();
    if soon {
        places.reverse();
    }
    let most = if kept.iter().any(needed) { KEPT } else { KEPT.saturating_sub(1) };
    for place in places {
        if kept.len() <= most {
            return;
        }
        if kept.get(place).is_some_and(|set| !needed(set)) {
            kept.remove(place);
            return;
        }
    }
}

/// The newest time at which every task of a gang that has written anything had a set that is kept, ms.
fn common_ms(state: &State, job: JobId) -> Option<u64> {
    let (mut tasks, mut changes) = (0u32, Vec::new());
    for (_, sets) in of_tasks(state, job, 0..u64::MAX) {
        tasks = tasks.saturating_add(1);
        for set in sets {
            changes.extend([(set.until_ms, true), (set.from_ms, false)]);
        }
    }
    // Back in time: a set is there from its last moment on, that one and the first included.
    changes.sort_unstable_by(|one, other| other.cmp(one));
    let mut there = 0u32;
    changes.into_iter().find_map(|(at_ms, comes)| {
        there = if comes { there.saturating_add(1) } else { there.saturating_sub(1) };
        (comes && there == tasks).then_some(at_ms)
    })
}

fn of_tasks(state: &State, job: JobId, tasks: Range<u64>) -> impl Iterator<Item = (u64, &Vec<CheckpointRow>)> {
    state.arrays.checkpoints.range((job, tasks.start)..(job, tasks.end)).map(|((_, task), sets)| (*task, sets))
}

impl State {
    /// The folder whose files outlive the machine, within a task's working folder; nothing if the array has none.
    pub fn checkpoint_folder(&self, job: JobId) -> Option<&str> {
        self.arrays.checkpoint_folders.get(&job).map(String::as_str)
    }

    /// The set that each of these tasks of an array goes on from, if it has one.
    pub fn checkpoints_of(&self, job: JobId, tasks: Range<u64>) -> Vec<(u64, CheckpointRow)> {
        let gang = self.arrays.rows.get(&job).is_some_and(|row| row.spec.gang);
        let common_ms = if gang { common_ms(self, job) } else { None };
        let newest = |sets: &Vec<CheckpointRow>| match common_ms {
            Some(at_ms) => sets.iter().rev().find(|set| set.was_there(at_ms)).copied(),
            None => sets.last().filter(|_| !gang).copied(),
        };
        of_tasks(self, job, tasks).filter_map(|(task, sets)| Some((task, newest(sets)?))).collect()
    }

    /// Everything that is kept, with the array and the place of the task in it.
    pub fn checkpoints(&self) -> impl Iterator<Item = ((JobId, u64), &CheckpointRow)> {
        self.arrays.checkpoints.iter().flat_map(|(key, sets)| sets.iter().map(|set| (*key, set)))
    }
}

/// Whether an array may keep checkpoints in this folder, and go on from those of another.
pub(super) fn check(
    state: &State,
    owner: AccountId,
    tasks: u64,
    program: &Program,
    folder: &str,
    of: Option<&(JobId, Vec<u64>)>,
) -> Result<(), Refusal> {
    let bad = |why: &dyn std::fmt::Display| Err(Refusal::BadArray(Detail::new(why)));
    if folder.is_empty() {
        return if of.is_some() { bad(&"only a job with a checkpoint folder goes on from others") } else { Ok(()) };
    }
    if !is_contained_path(folder) {
        return bad(&ArrayError::Path { path: folder.to_owned() });
    }
    if !program.work.runs_program() || tasks > CHUNKS_MAX {
        return bad(&"checkpoints are kept of programs, in jobs of at most 65,536 tasks");
    }
    let Some((of, places)) = of else { return Ok(()) };
    let Some(row) = state.arrays.rows.get(of) else { return Err(Refusal::UnknownJob) };
    if row.owner != owner {
        return Err(Refusal::NotYourJob);
    }
    if places.len() as u64 > tasks { bad(&"it goes on from more checkpoints than it has tasks") } else { Ok(()) }
}

/// An array was opened that keeps checkpoints. Its tasks go on from those of another, at these places there.
pub(super) fn open(state: &mut State, job: JobId, folder: String, of: Option<(JobId, Vec<u64>)>) {
    if folder.is_empty() {
        return;
    }
    state.arrays.checkpoint_folders.insert(job, folder);
    let Some((of, places)) = of else { return };
    let found: Vec<(u64, Vec<CheckpointRow>)> = if places.is_empty() {
        of_tasks(state, of, 0..u64::MAX).map(|(task, sets)| (task, sets.clone())).collect()
    } else {
        let sets = places.iter().map(|place| state.arrays.checkpoints.get(&(of, *place)).cloned());
        (0..).zip(sets).filter_map(|(task, sets)| Some((task, sets?))).collect()
    };
    for (task, sets) in found {
        state.arrays.checkpoints.insert((job, task), sets);
    }
}

/// Blocks were reported without a failure: their tasks do not run again, unless others of their gang fail.
pub(super) fn done(state: &mut State, job: JobId, blocks: Range<u32>) {
    if !state.arrays.checkpoint_folders.contains(&job) {
        return;
    }
    if let Some(row) = state.arrays.rows.get(&job).filter(|row| !row.spec.gang) {
        let all = row.spec.chunks();
        forget(state, job, all.start(blocks.start)..all.start(blocks.end));
    }
}

/// No task of an array runs again.
pub(super) fn completed(state: &mut State, job: JobId) {
    forget(state, job, 0..u64::MAX);
}

fn forget(state: &mut State, job: JobId, tasks: Range<u64>) {
    let kept: Vec<u64> = of_tasks(state, job, tasks).map(|(task, _)| task).collect();
    for task in kept {
        state.arrays.checkpoints.remove(&(job, task));
    }
}
