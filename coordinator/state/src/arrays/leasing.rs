//! Which machine gets how much of which array.
//!
//! A machine works for the account that has it now, or for one that this lends it to: it takes the first array in that account's order that fits. It gets an
//! eighth of what waits, times its part of the members' speed: so leases get shorter towards the end, and all end together
//! (protocol.md §5.1, with two leases in flight where that has one). Its first lease only fills its cores, and measures.

pub(crate) use crate::rows::arrays::SPEED_SHIFT;

use super::{
    ArrayMember, ArrayRow,
    choice::{self, Choice},
    gang,
    lease::{self, Start},
    seeking::at_once,
    sharing, stealing, turns,
};
use crate::{
    context::Context,
    expiry::Timer,
    ids::{JobId, MachineId},
    machines::Lease,
    state::State,
};

/// A lease is this part of what waits, for a machine that is as fast as all members together.
const PARTS: u128 = 8;
/// The same where others wait for the machine: those leases are short anyway.
const PARTS_IN_TURN: u128 = 2;
/// Longest time that a lease should take, ms: a lost machine costs no more, and drills wait no longer.
const LEASE_MS: u64 = 10_000;

/// The lease that an idle machine's slot gets, if an array has one for it, or somebody's last blocks could do with help.
pub(crate) fn lease(state: &mut State, ctx: &mut Context, machine: MachineId) -> Option<Lease> {
    let (job, attempt) = match choice::choose(state, machine) {
        Some(Choice::Take(job)) => {
            let start = Start::now(at_once(state, job, machine));
            (job, take(state, ctx, job, machine, start, u32::MAX)?)
        }
        Some(Choice::Between(job)) => {
            let at_once = at_once(state, job, machine);
            (job, take(state, ctx, job, machine, Start::now(at_once), at_once)?)
        }
        Some(Choice::Begin(gathered)) => (gathered.job, gang::begin(state, ctx, &gathered)?),
        Some(Choice::Wait) => return None,
        None => return stealing::help(state, ctx, machine),
    };
    Some(Lease::Array { job, attempt })
}

/// A lease gets its machine's slot: returns its deadline, none when it holds no longer.
pub(crate) fn granted(state: &mut State, ctx: &Context, job: JobId, attempt: u32) -> Option<u64> {
    let lease = *state.arrays.leases.get(&(job, attempt))?;
    let row = state.arrays.rows.get(&job)?;
    if lease.deadline_ms > 0 || row.spec.time_limit_s == 0 {
        return Some(lease.deadline_ms);
    }
    // Nobody knew how long those before it would take.
    let tasks = row.spec.chunks().tasks_of(lease.first, lease.end.saturating_sub(lease.first));
    let begins_ms = ctx.now_ms.saturating_add(lease::delays_ms(state, job, lease.machine));
    let deadline_ms = lease::deadline_ms(row, tasks, at_once(state, job, lease.machine), begins_ms);
    state.arrays.leases.get_mut(&(job, attempt))?.deadline_ms = deadline_ms;
    state.timers.set(deadline_ms, Timer::Lease { job, attempt });
    Some(deadline_ms)
}

/// Leases the first blocks that wait to a machine, of at most so many tasks beyond the first; answers the fencing number.
pub(super) fn take(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    machine: MachineId,
    start: Start,
    most: u32,
) -> Option<u32> {
    let first_run = state.arrays.waiting.range((job, 0)..=(job, u32::MAX)).next();
    let ((_, first), waiting) = first_run.map(|(key, count)| (*key, *count))?;
    let member = state.arrays.members.get(&(job, machine)).copied().unwrap_or_default();
    let others_wait = sharing::others_wait(state, machine, state.arrays.rows.get(&job)?.owner);
    let row = state.arrays.rows.get_mut(&job)?;
    let most = most.div_ceil(row.spec.chunks().block_tasks.max(1));
    let count = share(row, &member, start.at_once, others_wait).min(waiting).min(most);
    row.waiting = row.waiting.saturating_sub(count);
    let end = first.saturating_add(count);
    state.arrays.waiting.remove(&(job, first));
    if waiting > count {
        state.arrays.waiting.insert((job, end), waiting.saturating_sub(count));
    }
    turns::list(state, job);
    lease::grant(state, ctx, job, machine, first..end, None, start)
}

/// How many blocks a machine gets that runs so many tasks at once. `others_wait`: for it, in their turn.
fn share(row: &ArrayRow, member: &ArrayMember, at_once: u32, others_wait: bool) -> u32 {
    let block_tasks = row.spec.chunks().block_tasks;
    let least = at_once.div_ceil(block_tasks).max(1);
    if member.speed == 0 {
        return least;
    }
    let parts = if others_wait { PARTS_IN_TURN } else { PARTS };
    let all = u128::from(row.speed.max(member.speed)).saturating_mul(parts);
    let part = u128::from(row.waiting).saturating_mul(member.speed.into()).div_ceil(all);
    let longest_ms = if others_wait { sharing::SLICE_MS } else { LEASE_MS };
    let longest = u128::from(member.speed).saturating_mul(longest_ms.into()) >> SPEED_SHIFT;
    let longest = longest.checked_div(block_tasks.into()).unwrap_or(0);
    u32::try_from(part.min(longest)).unwrap_or(u32::MAX).max(least)
}
