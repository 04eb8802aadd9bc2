//! Leases that end without a report: late, crashed, or with their machine.

use super::{close, lease, returns, trials};
use crate::{
    closing::CloseReason,
    context::Context,
    ids::{JobId, MachineId},
    leases,
    rows::machines::Lease,
    state::State,
};

/// A lease has taken longer than its tasks may, or the notice that its machine had is over.
pub(crate) fn on_lease_due(state: &mut State, ctx: &mut Context, job: JobId, attempt: u32) {
    let Some(lease) = state.arrays.leases.get(&(job, attempt)).copied() else { return };
    let due_ms = lease.ends_ms().unwrap_or(lease.deadline_ms);
    if due_ms == 0 || due_ms > ctx.now_ms {
        return;
    }
    if lease.ends_ms().is_none() {
        if let Some(member) = state.arrays.members.get_mut(&(job, lease.machine)) {
            member.failures = member.failures.saturating_add(1);
        }
        ctx.event("job.lease_late", job, format!("Machine {} did not report blocks of {job} in time.", lease.machine));
        if trials::has_failed_everywhere(state, job, lease.machine) {
            let why = "Every machine that could run it was too often late with it.";
            lease::forget(state, job, attempt);
            leases::end(state, ctx, lease.machine, Lease::Array { job, attempt });
            return close::close(state, ctx, job, CloseReason::MachinesFailed, why);
        }
    }
    returns::give_back(state, ctx, job, attempt);
    leases::end(state, ctx, lease.machine, Lease::Array { job, attempt });
}

/// A machine is lost: its blocks go to others. `had_begun`: it was to run them.
pub(crate) fn machine_lost(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    (job, attempt): (JobId, u32),
    had_begun: bool,
) {
    lease::leave(state, job, machine);
    if had_begun { crashed(state, ctx, job, attempt) } else { returns::give_back(state, ctx, job, attempt) }
}

/// What ran under a lease ended with its machine, or the worker there: the blocks go to others, unless they may be what ends machines.
pub(super) fn crashed(state: &mut State, ctx: &mut Context, job: JobId, attempt: u32) {
    let lease = state.arrays.leases.get(&(job, attempt)).copied();
    let first = lease.map(|lease| lease.first);
    if let Some(member) = lease.and_then(|lease| state.arrays.members.get_mut(&(job, lease.machine))) {
        member.lost = member.lost.saturating_add(1);
    }
    let most = state.arrays.rows.get(&job).filter(|row| !row.state.closed()).map_or(0, |row| row.spec.crashes_max);
    if let Some(first) = first.filter(|_| most > 0) {
        let crashes = state.arrays.crashes.get(&(job, first)).map_or(1, |crashes| crashes.saturating_add(1));
        if crashes >= most {
            let task = state.arrays.rows.get(&job).map_or(0, |row| row.spec.chunks().start(first));
            let why = format!("Machines were lost {crashes} times while they ran its tasks from {task} on.");
            lease::forget(state, job, attempt);
            return close::close(state, ctx, job, CloseReason::MachinesFailed, &why);
        }
        state.arrays.crashes.insert((job, first), crashes);
    }
    returns::give_back(state, ctx, job, attempt);
}
