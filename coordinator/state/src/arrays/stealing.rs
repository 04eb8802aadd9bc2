//! The end of an array, when nothing of it waits any more: machines without work take over from those that will take longest.
//!
//! First they take what has not begun. Only its machine knows what that is, so it is asked, gives back what it can spare, and that
//! is leased as if it had always waited: nothing runs twice. What has begun is run once more beside it, if that promises to be
//! quicker; a block counts once, whichever lease reports it. (protocol.md §5.1, rules 3 and 4.)

use super::{
    ArrayLease, LeaseState, Twin, gang,
    lease::{self, Start},
    outages, parallel_leases, remaining, returns,
    seeking::{self, at_once},
    turns,
};
use crate::{
    command::BlocksReturned,
    context::Context,
    expiry::Timer,
    ids::{JobId, MachineId},
    leases,
    machines::Lease,
    outcome::{Outcome, Refusal},
    rows::arrays::expected_ms,
    state::State,
};
use matrixai_protocol::array::TaskChunks;
use std::ops::Range;

/// Arrays, and leases of each, that an idle machine looks at.
const TAILS_SEEN_MAX: usize = 32;
const LEASES_SEEN_MAX: usize = 32;
/// What asking and giving back takes, ms: less than twice as much is not worth it.
const ASKING_MS: u64 = 100;
/// How long a lease waits behind work of which nobody knows how long it takes, before a machine without work asks for all of it, ms.
const BEHIND_MS: u64 = 200;

/// What an idle machine can do for arrays that have nothing to lease: a copy of blocks that take too long. Or it asks another
/// machine for some, and will be woken when they are there.
pub(super) fn help(state: &mut State, ctx: &mut Context, machine: MachineId) -> Option<Lease> {
    for job in tails(state, machine) {
        if let Some(attempt) = outages::copy(state, ctx, job, machine, at_once(state, job, machine)) {
            return Some(Lease::Array { job, attempt });
        }
        match relieve(state, ctx, job, machine) {
            Relief::Copy(attempt) => return Some(Lease::Array { job, attempt }),
            Relief::Asked => return None,
            Relief::None => {}
        }
    }
    None
}

/// The jobs that a machine could run and that have no waiting blocks.
pub(super) fn tails(state: &State, machine: MachineId) -> Vec<JobId> {
    let Some(seeker) = seeking::Seeker::of(state, machine) else { return Vec::new() };
    let tails =
        seeking::users(state, machine).into_iter().flat_map(|user| state.arrays.tails.range(turns::turns_of(user)));
    tails.take(TAILS_SEEN_MAX).map(|((.., job), ())| *job).filter(|job| seeker.fits(*job)).collect()
}

enum Relief {
    /// It has a copy of the slowest blocks.
    Copy(u32),
    /// Some are on their way back.
    Asked,
    None,
}

/// A machine without work, and how quickly it would run an array's blocks.
struct Helper {
    blocks: TaskChunks,
    at_once: u32,
    speed: u64,
}

impl Helper {
    /// How long blocks take that all begin at once, ms.
    fn takes_ms(&self, blocks: &Range<u32>) -> u64 {
        let tasks = self.blocks.tasks_of(blocks.start, blocks.end.saturating_sub(blocks.start));
        expected_ms(tasks.max(self.at_once.into()), self.speed)
    }
}

/// Looks for whom to help among those that will take longest.
fn relieve(state: &mut State, ctx: &mut Context, job: JobId, machine: MachineId) -> Relief {
    // What a gang has left of it is of no use to others.
    let Some(row) = state.arrays.rows.get(&job).filter(|row| !row.spec.gang) else { return Relief::None };
    let (copies, blocks) = (row.copies, row.spec.chunks());
    let (at_once, speed) = (at_once(state, job, machine), speed(state, job, machine));
    let helper = Helper { blocks, at_once, speed };
    let least_ms = ASKING_MS.saturating_add(helper.takes_ms(&(0..0)));
    let ends = state.arrays.ends.range((job, 0, 0)..=(job, u64::MAX, u32::MAX)).rev();
    let latest: Vec<u32> = ends.take(LEASES_SEEN_MAX).map(|((.., attempt), ())| *attempt).collect();
    let mut look_ms = u64::MAX;
    for attempt in latest {
        let lease = state.arrays.leases.get(&(job, attempt)).copied();
        let others = |lease: &ArrayLease| lease.machine != machine && lease.original().is_none();
        let Some(lease) = lease.filter(others) else { continue };
        // An unreachable machine cannot be asked, and is not late.
        if [attempt].into_iter().chain(lease.copy()).any(|attempt| outages::is_suspended(state, job, attempt)) {
            continue;
        }
        // A copy may be no faster than what it copies: then it is replaced.
        let copied = lease.copy().and_then(|copy| Some((copy, *state.arrays.leases.get(&(job, copy))?)));
        let sooner = copied.map_or(lease, |(_, copy)| copy);
        let rest_ms = rest_ms(ctx.now_ms, &lease).min(rest_ms(ctx.now_ms, &sooner));
        // It may be late enough by then.
        let late_ms =
            |takes_ms: u64| sooner.since_ms.saturating_add(takes_ms.saturating_mul(LATE).saturating_mul(5) / 4);
        let late = ctx.now_ms > lease.expected_ms;
        let kept = match lease.state {
            // After a while it is asked for whole.
            LeaseState::Running if begins_whenever(state, job, attempt, &lease) => {
                let from_ms = lease.since_ms.saturating_add(BEHIND_MS);
                if copied.is_none() && ctx.now_ms >= from_ms {
                    ask(state, ctx, job, attempt, lease.first, machine);
                    return Relief::Asked;
                }
                look_ms = look_ms.min(from_ms);
                continue;
            }
            // Most are done before anybody could begin.
            LeaseState::Running if rest_ms <= least_ms => {
                look_ms = look_ms.min(late_ms(least_ms));
                continue;
            }
            LeaseState::Running => {
                if let Some(from) = spare(state, ctx, job, attempt, &helper).filter(|_| copied.is_none()) {
                    ask(state, ctx, job, attempt, from, machine);
                    return Relief::Asked;
                }
                lease.end
            }
            LeaseState::Begun => lease.end,
            // It should have answered by now.
            LeaseState::Asked { from, .. } if late => from,
            // What is not done comes back soon.
            LeaseState::Asked { .. } | LeaseState::Ending { .. } | LeaseState::Ended { .. } => continue,
        };
        let at_once = at_once.div_ceil(blocks.block_tasks.max(1));
        let Some((first, run)) = remaining::of(state, job, attempt, lease.first, kept).into_iter().next() else {
            continue;
        };
        let range = first..first.saturating_add(run.min(at_once));
        let takes_ms = ASKING_MS.saturating_add(helper.takes_ms(&range));
        // Copied when that takes less than four fifths of what the other still needs.
        if takes_ms.saturating_mul(5) >= rest_ms.saturating_mul(4) {
            look_ms = look_ms.min(late_ms(takes_ms));
            continue;
        }
        if !copies {
            continue;
        }
        if let Some((copy, late)) = copied {
            lease::forget(state, job, copy);
            if let Some(member) = state.arrays.members.get_mut(&(job, late.machine)) {
                member.failures = member.failures.saturating_add(1);
            }
        }
        let start = Start::now(helper.at_once);
        let Some(copy) = lease::grant(state, ctx, job, machine, range, Some(attempt), start) else { continue };
        if let Some(lease) = state.arrays.leases.get_mut(&(job, attempt)) {
            lease.twin = Some(Twin::Copy(copy));
        }
        if let Some((attempt, late)) = copied {
            leases::end(state, ctx, late.machine, Lease::Array { job, attempt });
        }
        return Relief::Copy(copy);
    }
    look_again(state, ctx, job, look_ms);
    Relief::None
}

/// Whether nobody knows when a lease's machine will begin with it: it waits behind another array, or behind tasks of its own array before any of
/// them was done anywhere.
fn begins_whenever(state: &State, job: JobId, attempt: u32, lease: &ArrayLease) -> bool {
    let measured = || state.arrays.rows.get(&job).is_some_and(|row| row.speed > 0);
    let slot = || state.machines.get(&lease.machine).and_then(|row| row.slot);
    let same = || slot().and_then(|slot| parallel_leases::as_array(slot.lease)).is_some_and(|(of, _)| of == job);
    parallel_leases::waits(state, lease.machine, (job, attempt)) && !(measured() && same())
}

/// Asks a lease's machine for its blocks from this one on, for a machine without work.
pub(super) fn ask(state: &mut State, ctx: &mut Context, job: JobId, attempt: u32, from: u32, asker: MachineId) {
    if let Some(lease) = state.arrays.leases.get_mut(&(job, attempt)) {
        lease.state = LeaseState::Asked { from, by: asker };
        ctx.owed(lease.machine);
    }
}

/// From which block on a lease is worth asking for, so that both machines end together. None, if the helper could not run a block before the
/// other is done with all of them: so blocks only go where they end earlier, and never in circles.
fn spare(state: &State, ctx: &Context, job: JobId, attempt: u32, helper: &Helper) -> Option<u32> {
    let lease = state.arrays.leases.get(&(job, attempt))?;
    let waits = parallel_leases::waits(state, lease.machine, (job, attempt));
    let at_once = if waits { 0 } else { at_once(state, job, lease.machine) };
    let begun = at_once.div_ceil(helper.blocks.block_tasks.max(1));
    // Whatever has not begun is at its end.
    let left = state.array_left(job, attempt).into_iter().map(|(_, count)| count).fold(0, u32::saturating_add);
    let spare = left.saturating_sub(begun);
    let takes_ms = helper.takes_ms(&(lease.end.saturating_sub(1)..lease.end));
    if spare == 0 || ASKING_MS.saturating_mul(2).saturating_add(takes_ms) >= rest_ms(ctx.now_ms, lease) {
        return None;
    }
    let (mine, theirs) = (helper.speed, speed(state, job, lease.machine));
    let part = u128::from(spare).saturating_mul(mine.into()).div_ceil(u128::from(mine.saturating_add(theirs)).max(1));
    let part = u32::try_from(part).unwrap_or(spare).clamp(1, spare);
    Some(lease.end.saturating_sub(part))
}

/// Work that is late by its estimate will take this part more of what it took: 1/3, rounded.
const LATE: u64 = 3;

/// How long a lease still takes: by its estimate, or by how long it has said nothing.
fn rest_ms(now_ms: u64, lease: &ArrayLease) -> u64 {
    let silent_ms = now_ms.saturating_sub(lease.since_ms);
    lease.expected_ms.saturating_sub(now_ms).max(silent_ms.checked_div(LATE).unwrap_or(0))
}

/// Has idle machines look at an array at this time, unless they do so before.
fn look_again(state: &mut State, ctx: &Context, job: JobId, at_ms: u64) {
    let Some(row) = state.arrays.rows.get_mut(&job).filter(|_| at_ms < u64::MAX) else { return };
    let at_ms = at_ms.max(ctx.now_ms.saturating_add(ASKING_MS));
    if row.look_ms <= ctx.now_ms || at_ms < row.look_ms {
        row.look_ms = at_ms;
        state.timers.set(at_ms, Timer::Job(job));
    }
}

/// A machine's speed at an array; the others' mean if it has done nothing of it.
fn speed(state: &State, job: JobId, machine: MachineId) -> u64 {
    let own = state.arrays.members.get(&(job, machine)).map_or(0, |member| member.speed);
    let mean = state.arrays.rows.get(&job).and_then(|row| row.speed.checked_div(row.members.into()));
    if own > 0 { own } else { mean.unwrap_or(0).max(1) }
}

/// A machine gives back what it has not begun of a lease. Refused for what it does not have, or may not give back.
pub(crate) fn blocks_returned(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    cmd: &BlocksReturned,
) -> Outcome {
    let (job, attempt) = (cmd.job, cmd.attempt);
    let Some(row) = state.arrays.rows.get(&job) else { return Refusal::UnknownJob.into() };
    let Some(lease) = state.arrays.leases.get(&(job, attempt)).copied().filter(|lease| lease.machine == machine) else {
        return if row.state.closed() { Refusal::JobClosed } else { Refusal::StaleAttempt }.into();
    };
    let (from, asker) = match lease.state {
        LeaseState::Asked { from, by } => (from, Some(by)),
        // It gives back what it has not begun, and the rest when that has ended.
        LeaseState::Ending { from, .. } => (from, Some(machine)),
        // What it gave to its programs and they did not begin after all.
        LeaseState::Begun => (0, None),
        LeaseState::Running | LeaseState::Ended { .. } => return Refusal::AlreadyDone.into(),
    };
    if cmd.end < from {
        return Refusal::BadBlocks.into();
    }
    // It may have reported more than it was asked for meanwhile.
    let end = cmd.end.clamp(lease.first, lease.end);
    if row.spec.gang && row.state.is_live() {
        if remaining::of(state, job, attempt, lease.first, end).is_empty() {
            gang::part_ended(state, ctx, job, attempt);
        }
        return Outcome::DONE;
    }
    let mut tasks = row.spec.chunks().tasks_of(end, lease.end.saturating_sub(end));
    // Returned blocks that a copy has must not be leased a third time.
    let copy = lease.copy().and_then(|copy| Some((copy, *state.arrays.leases.get(&(job, copy))?)));
    if let Some((copy, overlapping)) = copy.filter(|(_, copy)| copy.end > end) {
        if remaining::of(state, job, attempt, lease.first, end).is_empty() {
            returns::give_back(state, ctx, job, attempt);
            leases::end(state, ctx, machine, Lease::Array { job, attempt });
            return Outcome::DONE;
        }
        lease::forget(state, job, copy);
        leases::end(state, ctx, overlapping.machine, Lease::Array { job, attempt: copy });
    }
    for block in cmd.before.iter().copied().filter(|block| (lease.first..end).contains(block)) {
        if !remaining::of(state, job, attempt, block, block.saturating_add(1)).is_empty() {
            returns::give_back_block(state, ctx, (job, attempt), block);
            tasks = tasks.saturating_add(1);
        }
    }
    let less_ms = expected_ms(tasks, speed(state, job, machine));
    if let Some(lease) = state.arrays.leases.get_mut(&(job, attempt)) {
        lease.end = end;
        lease.state = match lease.state {
            LeaseState::Ending { .. } | LeaseState::Ended { .. } => lease.state,
            LeaseState::Running | LeaseState::Asked { .. } | LeaseState::Begun if end > from => LeaseState::Begun,
            LeaseState::Running | LeaseState::Asked { .. } | LeaseState::Begun => LeaseState::Running,
        };
    }
    expect(state, job, attempt, lease.expected_ms.saturating_sub(less_ms).max(ctx.now_ms));
    if lease.original().is_none() {
        let back = remaining::of(state, job, attempt, end, lease.end);
        back.into_iter().for_each(|(first, count)| lease::put_waiting(state, job, first, count));
    }
    ctx.owed(machine);
    let nothing_left = remaining::of(state, job, attempt, lease.first, end).is_empty();
    if nothing_left {
        lease::forget(state, job, attempt);
    }
    // Whoever asked looks first, since it will be done with them sooner.
    match asker {
        Some(asker) => ctx.look_for_work(asker),
        None => ctx.look_for_machines(job),
    }
    if nothing_left {
        leases::end(state, ctx, machine, Lease::Array { job, attempt });
    }
    ctx.look_for_machines(job);
    Outcome::DONE
}

/// Reckons anew when a machine should be done with its leases of an array, since it has reported.
pub(super) fn reckon(state: &mut State, now_ms: u64, job: JobId, attempt: u32) {
    let Some(machine) = state.arrays.leases.get(&(job, attempt)).map(|lease| lease.machine) else { return };
    let ahead =
        state.arrays.capacities.get(&machine).and_then(|row| row.ahead.iter().find(|(of, _)| *of == job).copied());
    let mut from_ms = now_ms;
    for attempt in
        [Some(attempt), ahead.map(|(_, ahead)| ahead).filter(|ahead| *ahead != attempt)].into_iter().flatten()
    {
        let tasks = state.array_left_tasks(job, attempt);
        if tasks == 0 {
            continue;
        }
        from_ms = from_ms.saturating_add(expected_ms(tasks, speed(state, job, machine)));
        expect(state, job, attempt, from_ms);
    }
}

/// Notes when a lease should be done.
pub(super) fn expect(state: &mut State, job: JobId, attempt: u32, expected_ms: u64) {
    let Some(lease) = state.arrays.leases.get_mut(&(job, attempt)) else { return };
    let before = std::mem::replace(&mut lease.expected_ms, expected_ms);
    state.arrays.ends.remove(&(job, before, attempt));
    state.arrays.ends.insert((job, expected_ms, attempt), ());
}
