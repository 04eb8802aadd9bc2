//! Dependencies between array jobs.

use super::{close, run_queue, task_dependencies};
use crate::{
    closing::CloseReason,
    command::arrays::DependencyCondition,
    context::Context,
    ids::{AccountId, JobId},
    outcome::{Detail, Refusal},
    rows::{
        arrays::{AFTER_MAX, ArrayState},
        time::Timer,
    },
    state::State,
};
use matrixai_protocol::array::FilesOf;
use std::collections::BTreeSet;

/// The maximum number of dependent jobs that one log entry notifies of a job's end. The next entry
/// continues with the rest.
const NOTIFIED_MAX: usize = 64;

/// Returns the dependencies that have not ended yet. Refuses if there are too many, or if one is
/// unknown, belongs to another account or has ended in a state other than `wanted`.
pub(super) fn open_dependencies(
    state: &State,
    owner: AccountId,
    dependencies: BTreeSet<JobId>,
    wanted: DependencyCondition,
) -> Result<Vec<JobId>, Refusal> {
    if dependencies.len() > AFTER_MAX {
        return Err(Refusal::BadArray(Detail::new(format_args!(
            "a job may depend on at most {AFTER_MAX} jobs"
        ))));
    }
    let mut open = Vec::new();
    for job in dependencies {
        let row = state.arrays.rows.get(&job).ok_or(Refusal::UnknownJob)?;
        if row.owner != owner {
            return Err(Refusal::NotYourJob);
        }
        match row.state {
            ArrayState::Waiting | ArrayState::Running => open.push(job),
            ArrayState::Completed | ArrayState::Failed | ArrayState::Cancelled => {
                if !wanted.is_satisfied_by(row.state == ArrayState::Completed) {
                    return Err(Refusal::JobClosed);
                }
            }
            ArrayState::Scheduled => {
                let reason = "a recurring job never ends by itself, so no job can depend on it: \
                              depend on one of its runs instead";
                return Err(Refusal::BadArray(Detail::new(reason)));
            }
        }
    }
    Ok(open)
}

/// Notifies the dependents of a job that has closed. If the job did not complete, they are notified
/// from the next log entry on, because closing them can cascade.
pub(super) fn on_closed(state: &mut State, ctx: &mut Context, job: JobId, closed: CloseReason) {
    if closed == CloseReason::Completed {
        notify_dependents(state, ctx, job);
    } else if state
        .arrays
        .after
        .range((job, JobId([0; 20]))..=(job, JobId([0xff; 20])))
        .next()
        .is_some()
    {
        state.timers.set(ctx.now_ms, Timer::Job(job));
    }
}

/// Notifies a bounded number of the jobs that depend on a job that has closed.
pub(super) fn notify_dependents(state: &mut State, ctx: &mut Context, job: JobId) {
    let Some(closed) =
        state.arrays.rows.get(&job).filter(|row| row.state.closed()).map(|row| row.closed)
    else {
        return;
    };
    let completed = closed == Some(CloseReason::Completed);
    let dependents = state.arrays.after.range((job, JobId([0; 20]))..=(job, JobId([0xff; 20])));
    let dependents: Vec<JobId> =
        dependents.take(NOTIFIED_MAX).map(|((_, dependent), ())| *dependent).collect();
    if dependents.len() == NOTIFIED_MAX {
        state.timers.set(ctx.now_ms, Timer::Job(job));
    }
    for dependent in dependents {
        state.arrays.remove_dependency(job, dependent);
        let Some(row) = state.arrays.rows.get(&dependent) else { continue };
        if row.each_of == Some(job) {
            task_dependencies::on_dependency_closed(state, ctx, job, dependent);
        } else if row.after_ending.is_satisfied_by(completed) {
            update_task_count(state, job, dependent);
            if let Some(row) = state.arrays.rows.get_mut(&dependent) {
                row.after = row.after.saturating_sub(1);
            }
            run_queue::reindex(state, dependent);
            ctx.schedule_array(dependent);
        } else {
            fail_dependent(state, ctx, job, dependent);
        }
    }
}

/// Fails a dependent job because its dependency ended in the wrong state.
pub(super) fn fail_dependent(state: &mut State, ctx: &mut Context, job: JobId, dependent: JobId) {
    let completed =
        state.arrays.rows.get(&job).is_some_and(|row| row.state == ArrayState::Completed);
    let reason = if completed {
        format!("Job {job}, whose failure it was for, is completed.")
    } else {
        format!("Job {job}, which it was to follow, is not completed.")
    };
    close::close(state, ctx, dependent, CloseReason::Prerequisite, &reason);
}

/// Updates the task count that a dependent records for a job whose outputs it reads, because tasks
/// may have been appended since it was submitted.
fn update_task_count(state: &mut State, job: JobId, dependent: JobId) {
    let tasks = state.arrays.rows.get(&job).map_or(0, |row| row.spec.tasks);
    let stale = |of: &FilesOf| of.job == job.0 && of.tasks != tasks;
    if state
        .arrays
        .programs
        .get(&dependent)
        .is_some_and(|program| program.files_of.iter().any(stale))
        && let Some(program) = state.arrays.programs.get_mut(&dependent)
    {
        program.files_of.iter_mut().filter(|of| stale(of)).for_each(|of| of.tasks = tasks);
    }
}

/// Returns whether `job` is among `dependencies`, or one of them waits for it. Only a bounded number
/// of its dependents is examined.
pub(super) fn precedes(state: &State, job: JobId, dependencies: &[JobId]) -> bool {
    const EXAMINED_MAX: usize = 256;
    let mut found = vec![job];
    for position in 0..EXAMINED_MAX {
        let Some(&next) = found.get(position) else { break };
        if dependencies.contains(&next) {
            return true;
        }
        let dependents =
            state.arrays.after.range((next, JobId([0; 20]))..=(next, JobId([0xff; 20])));
        found.extend(
            dependents
                .map(|((_, later), ())| *later)
                .take(EXAMINED_MAX.saturating_sub(found.len())),
        );
    }
    false
}
