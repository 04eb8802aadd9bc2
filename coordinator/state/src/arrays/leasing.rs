//! Decides which array job a machine works on and how large its lease is.
//!
//! A machine works for its current user, or for an account to which that user lends it, and takes
//! the first job in that account's run queue that fits. A lease is one eighth of the pending
//! chunks, multiplied by the machine's share of the job's total speed. Leases therefore shrink
//! towards the end of a job and all machines finish together (protocol.md §5.1, but with two leases
//! in flight instead of one). A machine's first lease only fills its cores, and serves to measure
//! its speed.

use super::{
    choice::{self, Choice},
    gang,
    lease::{self, LeaseStart},
    matching::concurrency,
    run_queue, sharing, stealing,
    throttle::{self, Allowance},
};
use crate::{
    context::Context,
    ids::{JobId, MachineId},
    rows::{
        arrays::{ArrayMember, ArrayRow, SPEED_SHIFT},
        machines::Lease,
        time::Timer,
    },
    state::State,
};

/// A machine that provides all of a job's speed leases the pending chunks divided by this number.
const LEASE_DIVISOR: u128 = 8;
/// The lease size divisor when other accounts are waiting for the machine. Such leases are short in
/// any case.
const CONTENDED_LEASE_DIVISOR: u128 = 2;
/// The target maximum duration of a lease, in ms. It bounds the work that is lost with a machine
/// and the time that drilling has to wait.
const LEASE_MS: u64 = 10_000;

/// Creates the lease for an idle machine's slot, from a job's pending chunks or by work stealing.
/// Returns `None` if there is no work.
pub(crate) fn create_lease(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
) -> Option<Lease> {
    let (job, attempt) = match choice::choose(state, machine) {
        Some(Choice::Take(job)) => {
            let start = LeaseStart::now(concurrency(state, job, machine));
            (job, take(state, ctx, job, machine, start, u32::MAX)?)
        }
        Some(Choice::Backfill(job)) => {
            let at_once = concurrency(state, job, machine);
            (job, take(state, ctx, job, machine, LeaseStart::now(at_once), at_once)?)
        }
        Some(Choice::StartGang(gathered)) => (gathered.job, gang::begin(state, ctx, &gathered)?),
        Some(Choice::Wait) => return None,
        None => return stealing::steal_work(state, ctx, machine),
    };
    Some(Lease::Array { job, attempt })
}

/// Handles a lease that takes its machine's slot. Returns the lease's deadline, or `None` if the
/// lease no longer exists.
pub(crate) fn on_slot_assigned(
    state: &mut State,
    ctx: &Context,
    job: JobId,
    attempt: u32,
) -> Option<u64> {
    let lease = *state.arrays.leases.get(&(job, attempt))?;
    let row = state.arrays.rows.get(&job)?;
    if lease.deadline_ms > 0 || row.spec.time_limit_s == 0 {
        return Some(lease.deadline_ms);
    }
    // The lease has no deadline yet, because the duration of the leases before it was unknown.
    let tasks = row.spec.chunks().tasks_of(lease.first, lease.end.saturating_sub(lease.first));
    let start_ms = ctx.now_ms.saturating_add(lease::allowance_ms(state, job, lease.machine));
    let deadline_ms =
        lease::deadline_ms(row, tasks, concurrency(state, job, lease.machine), start_ms);
    state.arrays.leases.get_mut(&(job, attempt))?.deadline_ms = deadline_ms;
    state.timers.set(deadline_ms, Timer::Lease { job, attempt });
    Some(deadline_ms)
}

/// Leases the first pending chunks to a machine and returns the fencing token. The task limit is
/// rounded up to whole chunks.
pub(super) fn take(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    machine: MachineId,
    start: LeaseStart,
    limit: u32,
) -> Option<u32> {
    let first_run = state.arrays.waiting.range((job, 0)..=(job, u32::MAX)).next();
    let ((_, first), waiting) = first_run.map(|(key, count)| (*key, *count))?;
    let member = state.arrays.members.get(&(job, machine)).copied().unwrap_or_default();
    let others_wait =
        sharing::others_wait(state, machine, (state.arrays.rows.get(&job)?.owner, job));
    let allowed = match throttle::allowance(state, job, machine) {
        Allowance::Unlimited => u32::MAX,
        Allowance::Chunks(chunks) => chunks,
    };
    let row = state.arrays.rows.get_mut(&job)?;
    let limit = limit.div_ceil(row.spec.chunks().block_tasks.max(1)).min(allowed);
    let count = lease_size(row, &member, start.concurrency, others_wait).min(waiting).min(limit);
    row.waiting = row.waiting.saturating_sub(count);
    let end = first.saturating_add(count);
    state.arrays.waiting.remove(&(job, first));
    if waiting > count {
        state.arrays.waiting.insert((job, end), waiting.saturating_sub(count));
    }
    run_queue::reindex(state, job);
    lease::grant(state, ctx, job, machine, first..end, None, start)
}

/// Returns the number of chunks to lease to a machine with the given concurrency. `others_wait`
/// means that other accounts are waiting for their turn on the machine.
fn lease_size(row: &ArrayRow, member: &ArrayMember, at_once: u32, others_wait: bool) -> u32 {
    let chunk_tasks = row.spec.chunks().block_tasks;
    let minimum = at_once.div_ceil(chunk_tasks).max(1);
    if member.speed == 0 {
        return minimum;
    }
    let divisor = if others_wait { CONTENDED_LEASE_DIVISOR } else { LEASE_DIVISOR };
    let all = u128::from(row.speed.max(member.speed)).saturating_mul(divisor);
    let part = u128::from(row.waiting).saturating_mul(member.speed.into()).div_ceil(all);
    let longest_ms = if others_wait { sharing::SLICE_MS } else { LEASE_MS };
    let longest = u128::from(member.speed).saturating_mul(longest_ms.into()) >> SPEED_SHIFT;
    let longest = longest.checked_div(chunk_tasks.into()).unwrap_or(0);
    u32::try_from(part.min(longest)).unwrap_or(u32::MAX).max(minimum)
}
