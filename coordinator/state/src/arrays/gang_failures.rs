//! Tasks of gangs that fail: the gang begins anew, or ends.

use super::{close, gang};
use crate::{
    closing::CloseReason,
    context::Context,
    ids::JobId,
    rows::{arrays::ArrayRow, time::Timer},
    state::State,
};

/// A task of a gang has failed. Perhaps that is since it missed one whose machine is lost, which takes longer to show: then it counts as that.
pub(super) fn task_failed(state: &mut State, ctx: &mut Context, job: JobId) {
    let patience_ms = state.genesis.machine_timeout_ms.saturating_mul(2);
    let waits = state.array_leases(job).next().is_some();
    let judged_ms = if waits { ctx.now_ms.saturating_add(patience_ms) } else { ctx.now_ms };
    if let Some(row) = state.arrays.rows.get_mut(&job).filter(|row| row.judged_ms == 0 || !waits) {
        row.judged_ms = judged_ms;
        state.timers.set(judged_ms, Timer::Job(job));
    }
    on_due(state, ctx, job);
}

/// A gang of which a task failed begins anew, or is closed once that has happened too often.
pub(super) fn on_due(state: &mut State, ctx: &mut Context, job: JobId) {
    let due = |row: &ArrayRow| (1..=ctx.now_ms).contains(&row.judged_ms);
    if !state.arrays.rows.get(&job).is_some_and(due) {
        return;
    }
    if state.array_leases(job).any(|(attempt, _)| state.suspended_until_ms(job, attempt).is_some()) {
        // The task probably failed because its peer is unreachable, so the failure does not count against the job's retries.
        return gang::begin_anew(state, ctx, job);
    }
    let again = |row: &&mut ArrayRow| !row.state.closed() && row.begun_anew < row.spec.retries;
    if let Some(row) = state.arrays.rows.get_mut(&job).filter(again) {
        row.begun_anew = row.begun_anew.saturating_add(1);
        return gang::begin_anew(state, ctx, job);
    }
    close::close(
        state,
        ctx,
        job,
        CloseReason::BadInput,
        "One of its tasks failed, and the others are of no use without it.",
    );
}
