//! Arrays that cannot wait: where no machine is free for one, its owner's tasks that matter less are stopped, with notice.
//!
//! Their machines are told at once. They begin nothing more of them, tell what runs that it is to end, and give it back when it has; what has not ended when the notice
//! is over is taken back. Nobody is blamed, and everything that was not reported runs again later. So do those whom the owner lends the machines, whatever their priority.
//! Machines that others lend are left alone, and so are the owner's jobs of the same or a higher priority.

use super::{ArrayLease, ArrayRow, lending, notice, parallel_leases, seeking};
use crate::{
    context::Context,
    expiry::Timer,
    ids::{AccountId, JobId, MachineId},
    state::State,
};

/// Machines that are looked at for one array.
const SEEN_MAX: usize = 1_024;
/// Who is free so soon anyway is not told to stop, ms.
pub(super) const SOON_MS: u64 = 1_000;

/// Has tasks stopped for what waits of an urgent array, unless enough of them are to stop already.
pub(super) fn make_room(state: &mut State, ctx: &mut Context, job: JobId) {
    let Some(row) = state.arrays.rows.get(&job).filter(|row| row.urgent && row.may_run()) else { return };
    let (owner, priority, blocks) = (row.owner, row.spec.priority, row.spec.chunks());
    let gang = row.spec.gang;
    // What a machine has behind others waits, too.
    let behind = state
        .array_leases(job)
        .filter(|(attempt, lease)| parallel_leases::waits(state, lease.machine, (job, *attempt)));
    let behind: u64 = behind.map(|(attempt, _)| state.array_left_tasks(job, attempt)).sum();
    let mut wanted = u64::from(blocks.block_tasks).saturating_mul(row.waiting.into()).saturating_add(behind);
    let (mut soon, mut taken) = (false, Vec::new());
    for machine in lending::own_crew(state, owner).take(SEEN_MAX) {
        if wanted == 0 {
            break;
        }
        let mut has = parallel_leases::leases_of(state, machine).peekable();
        let idle = has.peek().is_none();
        let gives_way =
            |(of, _): &(JobId, u32)| state.arrays.rows.get(of).is_some_and(|row| matters_less(row, owner, priority));
        let gives = has.find(gives_way);
        // Of machines without work only a gang still waits for others.
        if gives.is_none() && !(idle && gang) || !seeking::fits(state, machine, job) {
            continue;
        }
        let room = if gang { 0 } else { parallel_leases::room_for(state, job, machine) };
        let at_once = if room > 0 { room } else { seeking::at_once(state, job, machine) };
        wanted = wanted.saturating_sub(at_once.into());
        let Some(lease) = gives.filter(|_| room == 0).and_then(|key| state.arrays.leases.get(&key)) else { continue };
        // What began a moment ago may leave room, which its machine has not said yet.
        // Not where tasks of it are left that it has not begun.
        let all_begun = |(of, attempt): (JobId, u32)| {
            state.array_left_tasks(of, attempt) <= seeking::at_once(state, of, machine).into()
        };
        let began = ctx.now_ms.saturating_sub(lease.since_ms) < SOON_MS && gives.is_some_and(all_begun);
        let ends_soon = began || (1..=SOON_MS).contains(&lease.expected_ms.saturating_sub(ctx.now_ms));
        soon |= ends_soon;
        if lease.ends_ms().is_none() && !ends_soon {
            taken.push(machine);
        }
    }
    taken.into_iter().for_each(|machine| give_notice(state, ctx, machine, owner, priority));
    if soon {
        // Perhaps it does not.
        state.timers.set(ctx.now_ms.saturating_add(SOON_MS), Timer::Job(job));
    }
}

/// A machine is to stop what it has of arrays below this priority.
fn give_notice(state: &mut State, ctx: &mut Context, machine: MachineId, owner: AccountId, priority: u32) {
    let leases: Vec<(JobId, u32)> = parallel_leases::leases_of(state, machine).collect();
    for (job, attempt) in leases {
        let row = state.arrays.rows.get(&job).filter(|row| matters_less(row, owner, priority));
        let Some(grace_s) = row.map(|row| row.spec.grace_s) else { continue };
        notice::give(state, ctx, job, attempt, grace_s);
        let text = format!("Machine {machine} stops its tasks of {job} within {grace_s} s: an urgent job waits.");
        ctx.event("job.interrupted", job, text);
    }
    ctx.owed(machine);
}

/// Whether an array gives way to urgent ones of this account and priority: on its machines those do whom it lends them. A gang does not:
/// all of it would have to begin anew.
fn matters_less(row: &ArrayRow, owner: AccountId, priority: u32) -> bool {
    (row.spec.priority < priority || row.owner != owner) && !row.spec.gang
}

/// How long an array may still have to wait for machines that were told to stop, for people.
pub(super) fn outlook(state: &State, job: JobId) -> Option<String> {
    let row = state.arrays.rows.get(&job).filter(|row| row.urgent)?;
    let crew = lending::own_crew(state, row.owner).take(SEEN_MAX);
    let told = crew.flat_map(|machine| parallel_leases::leases_of(state, machine));
    let latest = told.filter_map(|key| state.arrays.leases.get(&key)).filter_map(ArrayLease::ends_ms).max()?;
    let rest_ms = latest.checked_sub(state.head.now_ms())?;
    Some(format!("Tasks that matter less are stopped for it, within {} s.", rest_ms.div_ceil(1_000)))
}
