//! Returns leased chunks to their job when a lease ends, a machine pauses or a machine's user
//! changes.

use super::{
    copies, gang, grace, lease,
    matching::{self, fits, user},
    parallel_leases, pools, remaining,
};
use crate::{
    context::Context,
    ids::{JobId, MachineId},
    leases,
    rows::machines::Lease,
    state::State,
};

/// Handles a possible change of a machine's user. Leases that may no longer run there end after a
/// grace period and are leased again, and the machine looks for new work.
pub(crate) fn on_user_changed(state: &mut State, ctx: &mut Context, machine: MachineId) {
    let Some(idle) = state.arrays.capacities.get(&machine).map(|row| row.idle) else { return };
    pools::reindex(state, machine, idle);
    let Some(row) = state.machines.get(&machine) else { return };
    let stays = |job: JobId| {
        let owner = state.arrays.rows.get(&job).map(|row| row.owner);
        owner.is_some_and(|owner| matching::may_use(state, row, owner)) && fits(state, machine, job)
    };
    let leaves: Vec<(JobId, u32)> =
        parallel_leases::leases_of(state, machine).filter(|(job, _)| !stays(*job)).collect();
    for (job, attempt) in leaves {
        if grace::end(state, ctx, job, attempt) {
            lease::leave(state, job, machine);
        } else {
            revoke(state, ctx, machine, vec![(job, attempt)]);
        }
    }
    grace::check_rental_end(state, ctx, machine);
    ctx.schedule_machine(machine);
}

/// Takes leases away from a machine, in order, without counting a failure.
pub(super) fn revoke(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    leases: Vec<(JobId, u32)>,
) {
    for (job, attempt) in leases {
        lease::leave(state, job, machine);
        requeue(state, ctx, job, attempt);
        leases::end(state, ctx, machine, Lease::Array { job, attempt });
    }
}

/// Reindexes a machine that pauses or resumes. A paused machine keeps its running leases and
/// returns the queued ones.
pub(crate) fn on_pause_changed(state: &mut State, ctx: &mut Context, machine: MachineId) {
    let (Some(row), Some(capacity)) =
        (state.machines.get(&machine), state.arrays.capacities.get(&machine))
    else {
        return;
    };
    let (idle, unavailable) = (capacity.idle, user(state, row).is_none());
    pools::reindex(state, machine, idle);
    if unavailable {
        let leases: Vec<(JobId, u32)> = parallel_leases::leases_of(state, machine).collect();
        let waiting = leases
            .iter()
            .copied()
            .filter(|lease| parallel_leases::is_queued(state, machine, *lease))
            .collect();
        leases.into_iter().for_each(|(job, _)| lease::leave(state, job, machine));
        revoke(state, ctx, machine, waiting);
    }
}

/// Removes one chunk of tasks from a machine's lease and returns it to the job's pending work.
pub(super) fn requeue_chunk(
    state: &mut State,
    ctx: &mut Context,
    (job, attempt): (JobId, u32),
    chunk: u32,
) {
    let Some(lease) = state.arrays.leases.get(&(job, attempt)).copied() else { return };
    for (token, copy) in copies::of(state, (job, attempt), &lease) {
        // The lease that runs a speculative copy of these tasks may hold the same chunk.
        lease::remove(state, job, token);
        leases::end(state, ctx, copy.machine, Lease::Array { job, attempt: token });
    }
    state.arrays.gaps.insert((job, attempt, chunk), ());
    if lease.original().is_none() {
        lease::add_pending(state, job, chunk, 1);
    }
}

/// Ends a lease and makes its unreported chunks pending again, except those that a speculative copy
/// holds.
pub(super) fn requeue(state: &mut State, ctx: &mut Context, job: JobId, attempt: u32) {
    if state.arrays.rows.get(&job).is_some_and(|row| row.spec.gang && row.state.is_live()) {
        if state.arrays.leases.contains(&(job, attempt)) {
            gang::restart(state, ctx, job);
        }
        return;
    }
    let gaps = remaining::gaps(state, job, attempt);
    let copies = state.arrays.leases.get(&(job, attempt));
    let copies = copies.map_or_else(Vec::new, |lease| copies::of(state, (job, attempt), lease));
    let Some(lease) = lease::remove(state, job, attempt) else { return };
    if lease.original().is_some() {
        // This is a speculative copy, and the original lease still runs its chunks.
        return;
    }
    // Each speculative copy becomes the holder of the chunks that it copied.
    for (token, _) in &copies {
        if let Some(copy) = state.arrays.leases.get_mut(&(job, *token)) {
            copy.first = copy.first.max(lease.first);
        }
    }
    let left = copies::uncovered(&lease, &copies).into_iter();
    let left: Vec<(u32, u32)> =
        left.flat_map(|part| remaining::unreported(state, job, part.start, part.end)).collect();
    let left = remaining::without(left, &gaps);
    if !left.is_empty() {
        left.into_iter().for_each(|(first, count)| lease::add_pending(state, job, first, count));
        ctx.schedule_array(job);
    }
}
