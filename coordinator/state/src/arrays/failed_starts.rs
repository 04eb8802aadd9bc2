//! Tasks that a rented machine cannot start through its own fault, such as a broken container
//! runtime. The buyer pays nothing for them.
//!
//! Only the machine can report such a failure, and it only lowers its own pay by that. A rental in
//! which the machine has not been of any use ends, and its money orders another machine
//! (`agreements/ending.rs`). A job that finds none fails with the machine's reason.

use super::{close, lease, parallel_leases, returns};
use crate::{
    agreements::{self, ending},
    closing::CloseReason,
    context::Context,
    ids::{JobId, MachineId},
    rows::{
        arrays::{TrialRow, TrialStatus},
        time::Timer,
    },
    state::State,
};

/// The time that a job waits for the market to replace such a machine, in ms. An order is matched
/// immediately if a suitable offer exists.
const REPLACED_WITHIN_MS: u64 = 3_000;

/// Refunds the time since a lease was granted, unless the buyer's other tasks used the machine
/// meanwhile. Returns whether this has ended the rental, and with it the lease.
pub(super) fn refund(
    state: &mut State,
    ctx: &mut Context,
    (job, attempt): (JobId, u32),
    detail: &str,
) -> bool {
    let Some(lease) = state.arrays.leases.get(&(job, attempt)).copied() else { return false };
    let machine = lease.machine;
    let rental = state.machines.get(&machine).and_then(|row| state.agreements.get(&row.agreement?));
    let Some((agreement, started_ms)) = rental.and_then(|row| Some((row.id, row.started_ms?)))
    else {
        return false;
    };
    let runs_others =
        |key: (JobId, u32)| key.0 != job && !parallel_leases::is_queued(state, machine, key);
    if parallel_leases::leases_of(state, machine).any(runs_others) {
        return false;
    }
    let finished_ms = state.arrays.capacities.get(&machine).map_or(0, |row| row.finished_ms);
    agreements::waive(
        state,
        ctx.now_ms,
        agreement,
        ctx.now_ms.saturating_sub(lease.since_ms.max(finished_ms)),
    );
    let has_served = finished_ms > started_ms || has_done_tasks(state, job, machine);
    if has_served {
        return false;
    }
    let row = TrialRow { status: TrialStatus::Failed, detail: detail.to_owned(), counts: false };
    state.arrays.trials.insert((job, machine), row);
    ctx.event(
        "job.lease_failed",
        job,
        format!("Machine {machine} could not start {job}, and is not paid: {detail}."),
    );
    state.timers.set(ctx.now_ms.saturating_add(REPLACED_WITHIN_MS), Timer::Job(job));
    returns::revoke(state, ctx, machine, vec![(job, attempt)]);
    ending::close(state, ctx, agreement, CloseReason::MachinesFailed);
    true
}

fn has_done_tasks(state: &State, job: JobId, machine: MachineId) -> bool {
    state.arrays.members.get(&(job, machine)).is_some_and(|member| member.tasks > 0)
}

/// Fails a job if every machine that was rented for it could not start it, and no other machine was
/// found.
pub(super) fn on_due(state: &mut State, ctx: &mut Context, job: JobId) {
    let Some(row) = state.arrays.rows.get(&job).filter(|row| row.state.is_live()) else { return };
    let was_refunded = |id| {
        state.agreements.get(&id).is_some_and(|rental| {
            rental.closed == Some(CloseReason::MachinesFailed)
                && rental.closed_ms.saturating_add(REPLACED_WITHIN_MS) <= ctx.now_ms
        })
    };
    if !lease::has_rented(state, job) || !lease::rentals(state, job).all(was_refunded) {
        return;
    }
    if state.array_leases(job).next().is_some()
        || state.array_eligibility(&row.requirements(), Some(job)).eligible > 0
    {
        return;
    }
    let detail =
        state.array_trials(job).next().map(|(_, trial)| trial.detail.as_str()).unwrap_or_default();
    let reason = format!(
        "The rented machine could not start it, and no other one is offered. Nothing was charged: \
         {detail}."
    );
    close::close(state, ctx, job, CloseReason::MachinesFailed, &reason);
}
