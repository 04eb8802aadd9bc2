//! Task checkpoints: sets of files that a running task saves so that its next attempt can resume
//! from them on any machine.
//!
//! The state records the two newest checkpoints of each task, as the hashes of their manifests.
//! Coordinators delete the artifacts that are no longer referenced here. Only the lease that holds
//! the task may save a checkpoint, or its speculative copy while that lease is suspended. The
//! checkpoints of a successful task are dropped. Those of other tasks are retained, because the job
//! may be retried (`job retry`).
//!
//! **Gangs** resume together or not at all, from checkpoints that existed in all of their
//! directories at the same time. Each checkpoint therefore records the interval during which the
//! directory held exactly those files. Checkpoints whose intervals share an instant form a
//! consistent snapshot of the gang. A task that never wrote a checkpoint is ignored, because often
//! only the first task writes any.

use super::remaining;
use crate::{
    command::arrays::SaveCheckpoint,
    context::Context,
    ids::{AccountId, JobId, MachineId},
    outcome::{Detail, Outcome, Refusal},
    rows::arrays::{ArrayLease, CheckpointRow},
    state::State,
};
use matrixai_protocol::{
    array::{ArrayError, CHUNKS_MAX, Program, is_contained_path},
    checkpoint::{INTERVAL_MS_MIN, SET_BYTES_MAX},
};
use std::ops::Range;

/// The number of checkpoints retained per task. A gang also retains its newest consistent snapshot.
const RETAINED_PER_TASK: usize = 2;

/// Records that a machine has stored a checkpoint, or that a task has started to write one. The
/// refusals are, in order: the job is unknown or closed; the lease has ended or is only a
/// speculative copy; the lease does not hold the task or the job has no checkpoints; the task is
/// already reported.
pub(crate) fn save(
    state: &mut State,
    ctx: &Context,
    machine: MachineId,
    cmd: &SaveCheckpoint,
) -> Outcome {
    let (job, task) = (cmd.job, cmd.task);
    let Some(row) = state.arrays.rows.get(&job) else { return Refusal::UnknownJob.into() };
    // The last changes in a workspace are stored during the grace period after it has closed.
    if row.state.closed() && !state.arrays.interactive.contains(&job) {
        return Refusal::JobClosed.into();
    }
    let holds = |lease: &&ArrayLease| {
        lease.machine == machine && (lease.original().is_none() || state.replaces(job, lease))
    };
    let Some(lease) = state.arrays.leases.get(&(job, cmd.attempt)).filter(holds) else {
        return Refusal::StaleAttempt.into();
    };
    let blocks = row.spec.chunks();
    let holds_task = (blocks.start(lease.first)..blocks.start(lease.end)).contains(&task);
    if !holds_task
        || !state.arrays.checkpoint_directories.contains(&job)
        || cmd.bytes > SET_BYTES_MAX
    {
        return Refusal::BadCheckpoint.into();
    }
    // A speculative copy on another machine may have finished first. In a gang, even reported tasks
    // may run again.
    if !row.spec.gang
        && u32::try_from(task).is_ok_and(|block| remaining::is_reported(state, job, block))
    {
        return Refusal::AlreadyDone.into();
    }
    let consistent_ms = if row.spec.gang { consistent_ms(state, job) } else { None };
    let mut retained = state.arrays.checkpoints.get(&(job, task)).cloned().unwrap_or_default();
    if let Some(manifest) = cmd.manifest {
        let until_ms = cmd.until_ms.min(ctx.now_ms);
        match retained.last_mut() {
            // The files have not changed since the newest checkpoint.
            Some(newest) if newest.manifest == manifest => {
                newest.until_ms = until_ms.max(newest.until_ms)
            }
            newest => {
                // Clocks differ slightly between machines, but the intervals of one task's
                // checkpoints must not overlap.
                let from_ms =
                    cmd.from_ms.max(newest.map_or(0, |newest| newest.until_ms.saturating_add(1)));
                let until_ms = until_ms.max(from_ms);
                evict_one(&mut retained, consistent_ms);
                retained.push(CheckpointRow {
                    manifest,
                    bytes: cmd.bytes,
                    from_ms,
                    until_ms,
                    saved_ms: ctx.now_ms,
                });
            }
        }
    }
    state.arrays.checkpoints.insert((job, task), retained);
    Outcome::DONE
}

/// Evicts one checkpoint of a task before a new one is added. This is the oldest, or the newest if
/// it was saved so soon after its predecessor that they hardly differ. A checkpoint from which a
/// gang would resume is never evicted.
fn evict_one(retained: &mut Vec<CheckpointRow>, consistent_ms: Option<u64>) {
    let needed = |set: &CheckpointRow| consistent_ms.is_some_and(|at_ms| set.covers(at_ms));
    let soon = match retained.as_slice() {
        [.., before, newest] => newest.saved_ms.saturating_sub(before.saved_ms) < INTERVAL_MS_MIN,
        _ => false,
    };
    let mut positions: Vec<usize> = (0..retained.len()).collect();
    if soon {
        positions.reverse();
    }
    let limit = if retained.iter().any(needed) {
        RETAINED_PER_TASK
    } else {
        RETAINED_PER_TASK.saturating_sub(1)
    };
    for position in positions {
        if retained.len() <= limit {
            return;
        }
        if retained.get(position).is_some_and(|set| !needed(set)) {
            retained.remove(position);
            return;
        }
    }
}

/// Returns the latest time, in ms, that a retained checkpoint covers for every task of the gang
/// that has written one.
fn consistent_ms(state: &State, job: JobId) -> Option<u64> {
    let (mut tasks, mut changes) = (0u32, Vec::new());
    for (_, sets) in checkpoints_in(state, job, 0..u64::MAX) {
        tasks = tasks.saturating_add(1);
        for set in sets {
            changes.extend([(set.until_ms, true), (set.from_ms, false)]);
        }
    }
    // Sweep backwards in time. Each checkpoint's interval includes both of its endpoints.
    changes.sort_unstable_by(|one, other| other.cmp(one));
    let mut covering = 0u32;
    changes.into_iter().find_map(|(at_ms, enters)| {
        covering = if enters { covering.saturating_add(1) } else { covering.saturating_sub(1) };
        (enters && covering == tasks).then_some(at_ms)
    })
}

fn checkpoints_in(
    state: &State,
    job: JobId,
    tasks: Range<u64>,
) -> impl Iterator<Item = (u64, &Vec<CheckpointRow>)> {
    state
        .arrays
        .checkpoints
        .range((job, tasks.start)..(job, tasks.end))
        .map(|((_, task), sets)| (*task, sets))
}

impl State {
    /// Returns the job's checkpoint directory, relative to a task's working directory, or `None` if
    /// the job has no checkpoints.
    pub fn checkpoint_directory(&self, job: JobId) -> Option<&str> {
        self.arrays.checkpoint_directories.get(&job).map(String::as_str)
    }

    /// Returns the checkpoint from which each of the given tasks resumes, for the tasks that have
    /// one.
    pub fn checkpoints_of(&self, job: JobId, tasks: Range<u64>) -> Vec<(u64, CheckpointRow)> {
        let gang = self.arrays.rows.get(&job).is_some_and(|row| row.spec.gang);
        let consistent_ms = if gang { consistent_ms(self, job) } else { None };
        let newest = |sets: &Vec<CheckpointRow>| match consistent_ms {
            Some(at_ms) => sets.iter().rev().find(|set| set.covers(at_ms)).copied(),
            None => sets.last().filter(|_| !gang).copied(),
        };
        checkpoints_in(self, job, tasks)
            .filter_map(|(task, sets)| Some((task, newest(sets)?)))
            .collect()
    }

    /// Returns all retained checkpoints, each with its job and the task's position in the job.
    pub fn checkpoints(&self) -> impl Iterator<Item = ((JobId, u64), &CheckpointRow)> {
        self.arrays.checkpoints.iter().flat_map(|(key, sets)| sets.iter().map(|set| (*key, set)))
    }
}

/// Checks that an array job may save checkpoints in the given directory and resume from the
/// checkpoints of another job.
pub(super) fn check(
    state: &State,
    owner: AccountId,
    tasks: u64,
    program: &Program,
    directory: &str,
    resume_from: Option<&(JobId, Vec<u64>)>,
) -> Result<(), Refusal> {
    let bad = |reason: &dyn std::fmt::Display| Err(Refusal::BadArray(Detail::new(reason)));
    if directory.is_empty() {
        return if resume_from.is_some() {
            bad(&"only a job with a checkpoint directory can resume from another job's checkpoints")
        } else {
            Ok(())
        };
    }
    if !is_contained_path(directory) {
        return bad(&ArrayError::Path { path: directory.to_owned() });
    }
    if !program.work.runs_program() || tasks > CHUNKS_MAX {
        return bad(&"checkpoints are supported only for jobs that run a program and have at \
                     most 65,536 tasks");
    }
    let Some((resume_from, positions)) = resume_from else { return Ok(()) };
    let Some(row) = state.arrays.rows.get(resume_from) else { return Err(Refusal::UnknownJob) };
    if row.owner != owner {
        return Err(Refusal::NotYourJob);
    }
    if positions.len() as u64 > tasks {
        bad(&"the job resumes from more checkpoints than it has tasks")
    } else {
        Ok(())
    }
}

/// Registers the checkpoint directory of a new job. If `resume_from` is given, the tasks inherit
/// the checkpoints of that job's tasks at the given positions.
pub(super) fn open(
    state: &mut State,
    job: JobId,
    directory: String,
    resume_from: Option<(JobId, Vec<u64>)>,
) {
    if directory.is_empty() {
        return;
    }
    state.arrays.checkpoint_directories.insert(job, directory);
    let Some((resume_from, positions)) = resume_from else { return };
    let found: Vec<(u64, Vec<CheckpointRow>)> = if positions.is_empty() {
        checkpoints_in(state, resume_from, 0..u64::MAX)
            .map(|(task, sets)| (task, sets.clone()))
            .collect()
    } else {
        let sets = positions
            .iter()
            .map(|position| state.arrays.checkpoints.get(&(resume_from, *position)).cloned());
        (0..).zip(sets).filter_map(|(task, sets)| Some((task, sets?))).collect()
    };
    for (task, sets) in found {
        state.arrays.checkpoints.insert((job, task), sets);
    }
}

/// Drops the checkpoints of chunks that were reported without a failure. A gang retains them,
/// because its tasks run again if another member fails.
pub(super) fn on_chunks_succeeded(state: &mut State, job: JobId, blocks: Range<u32>) {
    if !state.arrays.checkpoint_directories.contains(&job) {
        return;
    }
    if let Some(row) = state.arrays.rows.get(&job).filter(|row| !row.spec.gang) {
        let all = row.spec.chunks();
        remove_checkpoints(state, job, all.start(blocks.start)..all.start(blocks.end));
    }
}

/// Drops all checkpoints of a job that has completed.
pub(super) fn on_job_completed(state: &mut State, job: JobId) {
    remove_checkpoints(state, job, 0..u64::MAX);
}

fn remove_checkpoints(state: &mut State, job: JobId, tasks: Range<u64>) {
    // The checkpoint of an interactive job is the folder that its owner keeps for the next one.
    if state.arrays.interactive.contains(&job) {
        return;
    }
    let retained: Vec<u64> = checkpoints_in(state, job, tasks).map(|(task, _)| task).collect();
    for task in retained {
        state.arrays.checkpoints.remove(&(job, task));
    }
}
