//! Appending tasks to an open array job. An open job accepts more tasks until its owner marks a
//! batch as the last, and only then can it complete.

use super::{lease, reports};
use crate::{
    budgets,
    command::arrays::AppendTasks,
    context::Context,
    ids::AccountId,
    outcome::{Detail, Outcome, Refusal},
    state::State,
};
use matrixai_protocol::array::{CHUNKS_MAX, PARTS_MAX};

/// Appends tasks, whose indices continue from the job's last task. The checks are, in order: the
/// job is open, the task limit is respected, the new tasks have input lines exactly if the
/// existing tasks do, and the budgets allow new work.
pub(crate) fn append(
    state: &mut State,
    ctx: &mut Context,
    owner: AccountId,
    cmd: &AppendTasks,
) -> Outcome {
    let (job, bad) = (cmd.job, |reason| Refusal::BadArray(Detail::new(reason)).into());
    let (Some(row), Some(program)) = (state.arrays.rows.get(&job), state.arrays.programs.get(&job))
    else {
        return Refusal::UnknownJob.into();
    };
    if row.owner != owner {
        return Refusal::NotYourJob.into();
    }
    if row.state.closed() {
        return Refusal::JobClosed.into();
    }
    if !row.open {
        return bad("this job takes no more tasks: tasks can be appended only to a job that was \
                    submitted as open, until its last batch");
    }
    let first = row.spec.tasks;
    let tasks = first.saturating_add(cmd.tasks.into());
    // With more tasks a chunk would contain several tasks, and the last chunk could not grow.
    if tasks > CHUNKS_MAX {
        return bad("an open job has at most 65,536 tasks");
    }
    if cmd.tasks == 0 && !cmd.last {
        return bad("there are no tasks to append");
    }
    if cmd.tasks > 0 && program.lines.is_some() != cmd.lines.is_some()
        || cmd.tasks == 0 && cmd.lines.is_some()
    {
        return bad("either all tasks of a job have an input line, or none has");
    }
    if program.more_lines.len() >= PARTS_MAX && cmd.lines.is_some() {
        return bad("input lines can be appended at most 1,024 times: append larger batches");
    }
    if cmd.tasks > 0
        && let Err(refusal) = budgets::check(state, ctx.now_ms, owner, budgets::BATCH_BYTES)
    {
        return refusal.into();
    }
    if let Some(row) = state.arrays.rows.get_mut(&job) {
        (row.spec.tasks, row.open) = (tasks, !cmd.last);
    }
    if let Some((program, lines)) = state.arrays.programs.get_mut(&job).zip(cmd.lines) {
        program.more_lines.push((first, lines));
        ctx.keep_envelope(job.0, false);
    }
    if cmd.tasks > 0 {
        lease::add_pending(state, job, u32::try_from(first).unwrap_or(u32::MAX), cmd.tasks);
        ctx.schedule_array(job);
    }
    reports::close_if_done(state, ctx, job);
    Outcome::DONE
}
