//! Per-task dependencies, in which each task depends on the task with the same index in another
//! job. A chunk becomes pending as soon as the same chunk of the other job is reported.
//!
//! Whether a task succeeded is stored in its record, which the state machine does not read. The
//! worker of the dependent task reads the record, and skips the task if its dependency failed
//! (`worker/src/run/array/programs/inputs.rs`).

use super::{job_dependencies, lease, remaining};
use crate::{
    context::Context,
    ids::{AccountId, JobId},
    outcome::{Detail, Refusal},
    rows::arrays::{ArrayRow, ArrayState},
    state::State,
};
use matrixai_protocol::array::{FilesOf, Program};

/// The maximum number of jobs with per-task dependencies on one job. Every report of that job
/// visits all of them.
const DEPENDENTS_MAX: usize = 8;

/// Validates a per-task dependency, and returns it together with whether that job is still running.
/// Refuses a job that is unknown, belongs to another account, ended early or is incompatible with
/// the dependent.
pub(super) fn check(
    state: &State,
    owner: AccountId,
    row: &ArrayRow,
    program: &Program,
    dependency: JobId,
) -> Result<(FilesOf, bool), Refusal> {
    let other_job = state.arrays.rows.get(&dependency).ok_or(Refusal::UnknownJob)?;
    if other_job.owner != owner {
        return Err(Refusal::NotYourJob);
    }
    let bad = |reason: &str| Err(Refusal::BadArray(Detail::new(reason)));
    let (tasks, runs) = (other_job.spec.tasks, other_job.state.is_live());
    if other_job.state == ArrayState::Scheduled
        || state.arrays.programs.get(&dependency).is_none_or(|other| other.indices.is_some())
    {
        return bad("tasks can depend only on the tasks of a job that is not recurring and whose \
                    indices start at 0");
    }
    if state.verification(dependency).is_some() {
        return bad(
            "tasks cannot depend on single tasks of a verified job, because a check may still \
                    discard them; depend on the whole job instead",
        );
    }
    if !runs && other_job.done < tasks {
        return Err(Refusal::JobClosed);
    }
    if program.indices.is_none() && row.spec.tasks != tasks {
        let reason = format_args!(
            "the job has {} tasks, but the job on whose tasks they depend has {tasks}",
            row.spec.tasks
        );
        return Err(Refusal::BadArray(Detail::new(reason)));
    }
    let is_open_or_gang = |row: &ArrayRow| row.open || row.spec.gang;
    if runs && (is_open_or_gang(other_job) || is_open_or_gang(row) || program.indices.is_some()) {
        return bad("to depend on the tasks of a running job, a job must have all of its \
                    indices, and neither job may be open or a gang");
    }
    if runs && other_job.dependents.len() >= DEPENDENTS_MAX {
        return bad("the maximum of eight jobs already depend on the tasks of that job");
    }
    Ok((FilesOf { job: dependency.0, tasks }, runs))
}

/// Registers a new job's per-task dependency on a running job. Chunks that are already reported
/// there become pending.
pub(super) fn register(state: &mut State, job: JobId, dependency: JobId) {
    state.arrays.add_dependency(dependency, job);
    if let Some(row) = state.arrays.rows.get_mut(&dependency) {
        row.dependents.push(job);
    }
    let mut runs: Vec<(u32, u32)> = Vec::new();
    for (first, report) in state.array_reports(dependency, 0) {
        match runs.last_mut().filter(|(start, count)| start.saturating_add(*count) == first) {
            Some((_, count)) => *count = count.saturating_add(report.count),
            None => runs.push((first, report.count)),
        }
    }
    runs.into_iter().for_each(|(first, count)| lease::add_pending(state, job, first, count));
}

/// Returns the live jobs that have a per-task dependency on this job.
fn dependents(state: &State, job: JobId) -> Vec<JobId> {
    let all = state.arrays.rows.get(&job).map(|row| row.dependents.as_slice()).unwrap_or_default();
    all.iter()
        .copied()
        .filter(|dependent| state.arrays.rows.get(dependent).is_some_and(|row| row.state.is_live()))
        .collect()
}

/// Makes chunks that are about to be reported for the first time pending in the dependent jobs, and
/// returns those jobs.
pub(super) fn release(state: &mut State, job: JobId, first: u32, end: u32) -> Vec<JobId> {
    let dependents = dependents(state, job);
    if !dependents.is_empty() {
        for (first, count) in remaining::unreported(state, job, first, end) {
            dependents
                .iter()
                .for_each(|dependent| lease::add_pending(state, *dependent, first, count));
        }
    }
    dependents
}

/// Handles the close of a per-task dependency. The dependent continues if all of the dependency's
/// tasks were run, and fails otherwise.
pub(super) fn on_dependency_closed(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    dependent: JobId,
) {
    if state.arrays.rows.get(&job).is_some_and(|row| row.done == row.spec.tasks) {
        if let Some(row) = state.arrays.rows.get_mut(&dependent) {
            row.each_of = None;
        }
    } else {
        job_dependencies::fail_dependent(state, ctx, job, dependent);
    }
}

/// Returns the number of a job's tasks that are blocked by per-task dependencies.
pub(super) fn blocked_tasks(state: &State, row: &ArrayRow) -> u64 {
    let dependency = row.each_of.and_then(|dependency| state.arrays.rows.get(&dependency));
    // A chunk waits for the whole corresponding chunk, so partial reports do not count.
    let done = |dependency: &ArrayRow| {
        dependency.done.saturating_sub(remaining::partially_reported_tasks(
            state,
            dependency.id,
            0,
            u32::MAX,
        ))
    };
    dependency.map_or(0, |dependency| dependency.spec.tasks.saturating_sub(done(dependency)))
}

/// Returns the chunks that are blocked by per-task dependencies, as `(first, count)` ranges.
pub(super) fn blocked_chunks(state: &State, row: &ArrayRow) -> Vec<(u32, u32)> {
    row.each_of.map_or_else(Vec::new, |dependency| {
        remaining::unreported(state, dependency, 0, row.spec.chunks().count())
    })
}
