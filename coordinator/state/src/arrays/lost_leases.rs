//! Leases that end without a report because they timed out, their worker crashed or their machine
//! was lost.

use super::{close, lease, returns, trials};
use crate::{
    closing::CloseReason,
    context::Context,
    ids::{JobId, MachineId},
    leases,
    rows::machines::Lease,
    state::State,
};

/// Handles a lease whose deadline or grace period has expired.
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
        ctx.event(
            "job.lease_late",
            job,
            format!("Machine {} did not report its tasks of job {job} in time.", lease.machine),
        );
        if trials::has_failed_everywhere(state, job, lease.machine) {
            let reason = "Every machine that could run it was too often late with it.";
            lease::remove(state, job, attempt);
            leases::end(state, ctx, lease.machine, Lease::Array { job, attempt });
            return close::close(state, ctx, job, CloseReason::MachinesFailed, reason);
        }
    }
    returns::requeue(state, ctx, job, attempt);
    leases::end(state, ctx, lease.machine, Lease::Array { job, attempt });
}

/// Makes the chunks of a lost machine's lease pending again. `had_started` means that the lease was
/// running rather than queued.
pub(crate) fn machine_lost(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    (job, attempt): (JobId, u32),
    had_started: bool,
) {
    lease::leave(state, job, machine);
    if had_started {
        crashed(state, ctx, job, attempt)
    } else {
        returns::requeue(state, ctx, job, attempt)
    }
}

/// Handles a lease whose machine or worker died while running it. The chunks are leased again,
/// unless they have reached the job's crash limit and so may be the cause.
pub(super) fn crashed(state: &mut State, ctx: &mut Context, job: JobId, attempt: u32) {
    let lease = state.arrays.leases.get(&(job, attempt)).copied();
    let first = lease.map(|lease| lease.first);
    if let Some(member) =
        lease.and_then(|lease| state.arrays.members.get_mut(&(job, lease.machine)))
    {
        member.lost = member.lost.saturating_add(1);
    }
    let crashes_max = state
        .arrays
        .rows
        .get(&job)
        .filter(|row| !row.state.closed())
        .map_or(0, |row| row.spec.crashes_max);
    if let Some(first) = first.filter(|_| crashes_max > 0) {
        let crashes =
            state.arrays.crashes.get(&(job, first)).map_or(1, |crashes| crashes.saturating_add(1));
        if crashes >= crashes_max {
            let task = state.arrays.rows.get(&job).map_or(0, |row| row.spec.chunks().start(first));
            let reason = format!(
                "Machines were lost {crashes} times while they ran its tasks from {task} on."
            );
            lease::remove(state, job, attempt);
            return close::close(state, ctx, job, CloseReason::MachinesFailed, &reason);
        }
        state.arrays.crashes.insert((job, first), crashes);
    }
    returns::requeue(state, ctx, job, attempt);
}
