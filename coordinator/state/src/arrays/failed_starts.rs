//! Tasks that a rented machine cannot start through its own fault, such as a broken container
//! runtime. The buyer pays nothing for them.
//!
//! Only the machine can report such a failure, and it only lowers its own pay by that. A rental in
//! which the machine has not been of any use ends, and its money orders another machine
//! (`agreements/ending.rs`). A job that finds none fails with the machine's reason. A gang whose
//! machines cannot connect to each other fails at once, and none of them is paid for the attempt.

use super::{close, lease, parallel_leases, returns};
use crate::{
    agreements::{self, ending},
    closing::CloseReason,
    context::Context,
    ids::JobId,
    leases,
    rows::{
        arrays::{ArrayLease, ArrayRow, TrialRow, TrialStatus},
        machines::Lease,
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
    if lease::has_served(state, job, machine, started_ms) {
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

/// Handles a machine's report that the machines of a gang cannot connect to each other. Returns
/// whether this has ended the lease.
///
/// At its first start the gang fails. A gang that has run before is restarted instead, because the
/// fault may be temporary.
pub(super) fn on_unreachable(
    state: &mut State,
    ctx: &mut Context,
    (job, attempt): (JobId, u32),
    detail: &str,
) -> bool {
    let Some(row) = state.arrays.rows.get(&job).filter(|row| row.spec.gang) else { return false };
    let running = state.array_leases(job).filter(|(_, lease)| lease.ends_ms().is_none()).count();
    let is_first_start = row.done == 0 && row.attempts as usize == running;
    if !is_first_start && !has_never_connected(row) {
        return false;
    }
    // A machine whose lease is still queued gets no grace period in which to speak for itself.
    let is_idle = |(other, lease): &(u32, &ArrayLease)| {
        *other == attempt || parallel_leases::is_queued(state, lease.machine, (job, *other))
    };
    let idle: Vec<u32> = state.array_leases(job).filter(is_idle).map(|(other, _)| other).collect();
    idle.into_iter().for_each(|attempt| end_unpaid(state, ctx, job, attempt));
    let reason = format!("Its machines cannot connect to each other: {detail}.");
    close::close(state, ctx, job, CloseReason::NeverStarted, &reason);
    true
}

/// Returns whether a job is a gang that failed because its machines could not connect.
pub(super) fn has_never_connected(row: &ArrayRow) -> bool {
    row.closed == Some(CloseReason::NeverStarted)
}

/// Ends a lease of a gang whose machine says that it has started no task. A rental that was made
/// for the gang ends too and is not paid, even for the time in which it waited for the others.
///
/// Each machine speaks only for itself. Otherwise a buyer's own machine could cancel the pay of the
/// others after they have done the work.
pub(super) fn end_unpaid(state: &mut State, ctx: &mut Context, job: JobId, attempt: u32) {
    let Some(ArrayLease { machine, .. }) = lease::remove(state, job, attempt) else { return };
    lease::leave(state, job, machine);
    let finished_ms = state.arrays.capacities.get(&machine).map_or(0, |row| row.finished_ms);
    let unused = state.machines.get(&machine).and_then(|row| row.agreement).filter(|agreement| {
        let started_ms = state.agreements.get(agreement).and_then(|row| row.started_ms);
        state.arrays.rentals.contains(&(job, *agreement))
            && started_ms.is_some_and(|started_ms| finished_ms <= started_ms)
    });
    leases::end(state, ctx, machine, Lease::Array { job, attempt });
    if let Some(agreement) = unused {
        agreements::waive(state, ctx.now_ms, agreement, u64::MAX);
        ending::close(state, ctx, agreement, CloseReason::Undecided);
    }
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
