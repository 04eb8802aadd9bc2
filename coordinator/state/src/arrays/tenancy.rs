//! Decides which jobs may use a rental that was ordered for one job, its tenant. A *dedicated* job
//! (`arrays/interactive.rs`) runs only where it is the tenant.

use crate::{
    context::Context,
    ids::JobId,
    rows::{machines::MachineRow, time::Timer},
    state::State,
};

/// Returns whether a machine's rental, or its lack of one, allows it to take tasks of a job.
///
/// A rental that was ordered for another job ends with that job. Batch tasks may use it until then,
/// because they can run again elsewhere, but an interactive task would lose its files.
pub(super) fn admits(state: &State, machine: &MachineRow, job: JobId) -> bool {
    let rental = machine.agreement.and_then(|id| state.agreements.get(&id));
    match rental.and_then(|rental| rental.original_order.as_ref()?.array) {
        None => !state.arrays.dedicated.contains(&job),
        Some(tenant) if tenant == job => true,
        Some(tenant) => {
            // A dedicated job can run nowhere else, so it gets the machine first.
            let tenant_waits = state.arrays.dedicated.contains(&tenant)
                && state.array_leases(tenant).all(|(_, lease)| lease.machine != machine.id);
            let is_ending = state.arrays.rows.get(&tenant).is_none_or(|row| row.state.closed());
            !(tenant_waits || is_ending || state.arrays.interactive.contains(&job))
        }
    }
}

/// Handles the end of an order or a rental that belongs to the array job `job`, if any. The job's
/// timer then finds out whether a replacement has been ordered.
pub(crate) fn on_supply_ended(state: &mut State, ctx: &Context, job: Option<JobId>) {
    if let Some(job) = job.filter(|job| state.arrays.dedicated.contains(job)) {
        state.timers.set(ctx.now_ms, Timer::Job(job));
    }
}
