//! Tasks that come later: an array that was submitted as open takes more of them, and is completed once it is told that no more come.

use super::{lease, reports};
use crate::{
    command::AppendTasks,
    context::Context,
    ids::AccountId,
    outcome::{Detail, Outcome, Refusal},
    state::State,
};
use matrixai_protocol::array::{CHUNKS_MAX, PARTS_MAX};

/// Appends tasks, whose indices go on from the last. Refused for a job that takes none, for too many, and for lines where the others have none or the
/// other way round, in this order.
pub(crate) fn append(state: &mut State, ctx: &mut Context, owner: AccountId, cmd: &AppendTasks) -> Outcome {
    let (job, bad) = (cmd.job, |why| Refusal::BadArray(Detail::new(why)).into());
    let (Some(row), Some(program)) = (state.arrays.rows.get(&job), state.arrays.programs.get(&job)) else {
        return Refusal::UnknownJob.into();
    };
    if row.owner != owner {
        return Refusal::NotYourJob.into();
    }
    if row.state.closed() {
        return Refusal::JobClosed.into();
    }
    if !row.open {
        return bad("this job takes no more tasks: only one that was submitted as open does, until its last");
    }
    let first = row.spec.tasks;
    let tasks = first.saturating_add(cmd.tasks.into());
    // With more, a block would have several tasks, and the last one could not grow.
    if tasks > CHUNKS_MAX {
        return bad("an open job has at most 65,536 tasks");
    }
    if cmd.tasks == 0 && !cmd.last {
        return bad("there is nothing to append");
    }
    if cmd.tasks > 0 && program.lines.is_some() != cmd.lines.is_some() || cmd.tasks == 0 && cmd.lines.is_some() {
        return bad("either all tasks of a job have a line, or none has");
    }
    if program.more_lines.len() >= PARTS_MAX && cmd.lines.is_some() {
        return bad("lines were appended 1,024 times: append more at a time");
    }
    if let Some(row) = state.arrays.rows.get_mut(&job) {
        (row.spec.tasks, row.open) = (tasks, !cmd.last);
    }
    if let Some((program, lines)) = state.arrays.programs.get_mut(&job).zip(cmd.lines) {
        program.more_lines.push((first, lines));
    }
    if cmd.tasks > 0 {
        lease::put_waiting(state, job, u32::try_from(first).unwrap_or(u32::MAX), cmd.tasks);
        ctx.look_for_machines(job);
    }
    reports::close_if_done(state, ctx, job);
    Outcome::DONE
}
