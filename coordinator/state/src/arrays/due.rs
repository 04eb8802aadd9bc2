//! Timer handling for array jobs.

use super::{
    close, failed_starts, gang_failures, interactive, job_dependencies, renting, schedule, trials,
};
use crate::{closing::CloseReason, context::Context, ids::JobId, state::State};

/// Handles the timer of an array job: expires the job, runs its other time-based checks and looks
/// for machines again.
pub(crate) fn on_due(state: &mut State, ctx: &mut Context, job: JobId) {
    if state
        .arrays
        .rows
        .get(&job)
        .is_some_and(|row| row.ends_ms().is_some_and(|ends_ms| ends_ms <= ctx.now_ms))
    {
        close::close(
            state,
            ctx,
            job,
            CloseReason::Expired,
            "It was not completed in the time that it had.",
        );
    }
    interactive::on_due(state, ctx, job);
    if let Some(owner) =
        state.arrays.rows.get(&job).filter(|row| row.state.closed()).map(|row| row.owner)
    {
        renting::release_rentals(state, ctx, owner, job);
    }
    failed_starts::on_due(state, ctx, job);
    gang_failures::on_due(state, ctx, job);
    schedule::on_due(state, ctx, job);
    trials::on_due(state, ctx.now_ms, job);
    job_dependencies::notify_dependents(state, ctx, job);
    ctx.schedule_array(job);
}
