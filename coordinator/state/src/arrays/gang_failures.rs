//! Task failures in gang-scheduled jobs, whose tasks all run at once, so that a failure restarts or
//! fails the whole job.

use super::{close, gang};
use crate::{
    closing::CloseReason,
    context::Context,
    ids::JobId,
    rows::{arrays::ArrayRow, time::Timer},
    state::State,
};

/// Handles the failure of a gang's task. The decision is delayed, because the task may have failed
/// only because a peer's machine was lost, which takes longer to detect and does not count as a
/// task failure.
pub(super) fn task_failed(state: &mut State, ctx: &mut Context, job: JobId) {
    let delay_ms = state.genesis.machine_timeout_ms.saturating_mul(2);
    let others_running = state.array_leases(job).next().is_some();
    let judged_ms = if others_running { ctx.now_ms.saturating_add(delay_ms) } else { ctx.now_ms };
    if let Some(row) =
        state.arrays.rows.get_mut(&job).filter(|row| row.failure_due_ms == 0 || !others_running)
    {
        row.failure_due_ms = judged_ms;
        state.timers.set(judged_ms, Timer::Job(job));
    }
    on_due(state, ctx, job);
}

/// Restarts a gang in which a task failed, or closes it once its retries are used up.
pub(super) fn on_due(state: &mut State, ctx: &mut Context, job: JobId) {
    let due = |row: &ArrayRow| (1..=ctx.now_ms).contains(&row.failure_due_ms);
    if !state.arrays.rows.get(&job).is_some_and(due) {
        return;
    }
    if state.array_leases(job).any(|(attempt, _)| state.suspended_until_ms(job, attempt).is_some())
    {
        // The task probably failed because its peer is unreachable, so the failure does not count
        // against the job's retries.
        return gang::restart(state, ctx, job);
    }
    let can_retry = |row: &&mut ArrayRow| !row.state.closed() && row.restarts < row.spec.retries;
    if let Some(row) = state.arrays.rows.get_mut(&job).filter(can_retry) {
        row.restarts = row.restarts.saturating_add(1);
        return gang::restart(state, ctx, job);
    }
    close::close(
        state,
        ctx,
        job,
        CloseReason::BadInput,
        "One of its tasks failed, and the others are of no use without it.",
    );
}
