//! Closing an array job, whether it completed, failed or was cancelled.

use super::{
    authorisations, checkpoints, grace, job_dependencies, lease, lending, renting, reruns,
    run_queue,
};
use crate::{
    closing::CloseReason,
    context::Context,
    ids::{JobId, MachineId},
    leases, limits,
    outcome::{Outcome, Refusal},
    records::queue,
    rows::{arrays::ArrayState, machines::Lease, time::Timer},
    state::State,
};

/// Cancels an array job. `reason` says who has asked for that, unless it was the owner.
pub(crate) fn cancel(state: &mut State, ctx: &mut Context, job: JobId, reason: &str) -> Outcome {
    let Some(row) = state.arrays.rows.get(&job) else { return Refusal::UnknownJob.into() };
    match row.state {
        ArrayState::Waiting | ArrayState::Running | ArrayState::Scheduled => {
            close(state, ctx, job, CloseReason::Buyer, reason);
            Outcome::DONE
        }
        ArrayState::Cancelled => Outcome::DONE,
        ArrayState::Completed | ArrayState::Failed => Refusal::JobClosed.into(),
    }
}

/// Closes an array job and drops its pending tasks. Its machines move on to other work once its
/// running tasks have ended.
pub(super) fn close(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    closed: CloseReason,
    reason: &str,
) {
    let Some(row) = state.arrays.rows.get_mut(&job).filter(|row| !row.state.closed()) else {
        return;
    };
    let ends_ms = row.ends_ms();
    let (to, event) = match closed {
        CloseReason::Completed => (ArrayState::Completed, "job.completed"),
        CloseReason::Buyer => (ArrayState::Cancelled, "job.cancelled"),
        CloseReason::Seller
        | CloseReason::ProviderLost
        | CloseReason::ProofRejected
        | CloseReason::NeverStarted
        | CloseReason::Expired
        | CloseReason::Revoked
        | CloseReason::BadInput
        | CloseReason::Undecided
        | CloseReason::Interrupted
        | CloseReason::MachinesFailed
        | CloseReason::Prerequisite => (ArrayState::Failed, "job.failed"),
    };
    (row.state, row.closed_ms, row.waiting, row.speed) = (to, ctx.now_ms, 0, 0);
    (row.closed, row.reason) = (Some(closed), reason.to_owned());
    let (owner, gang) = (row.owner, row.spec.gang);
    if let Some(schedule) = state.arrays.schedules.remove(&job) {
        state.timers.cancel(schedule.next_ms, Timer::Job(job));
    }
    authorisations::release(state, job.0);
    if closed == CloseReason::Completed {
        checkpoints::on_job_completed(state, job);
    }
    if let Some(ends_ms) = ends_ms {
        state.timers.cancel(ends_ms, Timer::Job(job));
    }
    run_queue::reindex(state, job);
    let crashes = state.arrays.crashes.range((job, 0)..=(job, u32::MAX)).map(|(key, _)| *key);
    for key in crashes.collect::<Vec<_>>() {
        state.arrays.crashes.remove(&key);
    }
    let waiting: Vec<(JobId, u32)> =
        state.arrays.waiting.range((job, 0)..=(job, u32::MAX)).map(|(key, _)| *key).collect();
    waiting.iter().for_each(|key| {
        state.arrays.waiting.remove(key);
    });
    let leased: Vec<(u32, MachineId)> =
        state.array_leases(job).map(|(attempt, lease)| (attempt, lease.machine)).collect();
    for (attempt, machine) in leased {
        lease::leave(state, job, machine);
        // Running tasks get a grace period, and the outputs that they have written by its end are
        // saved.
        if closed == CloseReason::Completed || !grace::end(state, ctx, job, attempt) {
            lease::remove(state, job, attempt);
            leases::end(state, ctx, machine, Lease::Array { job, attempt });
        }
    }
    limits::closed(state, owner);
    let suffix = if reason.is_empty() { String::new() } else { format!(" {reason}") };
    ctx.event(event, job, format!("Array {job} is {}.{suffix}", to.as_str()));
    if gang {
        // Machines may have been kept idle for this job if it is a gang, whose tasks must all start
        // together.
        lending::wake_machines(state, owner);
    }
    queue::job_closed(state, job);
    reruns::release_if_decided(state, job);
    renting::release_rentals(state, ctx, owner, job);
    job_dependencies::on_closed(state, ctx, job, closed);
}
