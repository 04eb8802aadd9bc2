//! Gang scheduling: array jobs whose tasks communicate with each other, and therefore run all at
//! once or not at all.
//!
//! A gang starts when the free machines have capacity for all of its tasks. Machines that are only
//! drilling count as free, and start their part when the work unit ends. Until then the owner's
//! idle machines wait for the gang and take only tasks that end before it can start (EASY
//! backfilling: Lifka, "The ANL/IBM SP Scheduling System", 1995). A gang uses a few large machines
//! rather than many small ones, unless its preference says otherwise.
//!
//! If one machine of a gang stays unreachable (`outages.rs`) or cannot continue, the work of the
//! others is useless, so the whole gang restarts wherever there is capacity. The gang also restarts
//! when a task fails, up to the job's retry limit.

use super::{
    gang_networks::NetworkKind,
    lease::{self, LeaseStart},
    lending,
    matching::{MachineRanking, concurrency, fits},
    parallel_leases, pools, run_queue,
};
use crate::{
    context::Context,
    ids::{JobId, MachineId},
    leases,
    rows::{
        arrays::{ArrayLease, ArrayRow, LeaseState},
        machines::Lease,
    },
    state::State,
};
use std::{cmp::Reverse, iter};

/// The maximum number of machines that are scanned to place one gang (a job whose tasks all run at
/// once).
const SCANNED_MAX: usize = 1_024;

/// A set of machines with capacity for a whole gang, and the number of tasks that each one gets.
#[derive(Debug)]
pub(super) struct GangPlacement {
    /// The id of the gang-scheduled job that is being placed.
    pub(super) job: JobId,
    machines: Vec<(MachineId, u32)>,
}

/// Returns the machines that a gang's owner has or borrows and that could run its tasks on this
/// kind of network.
fn eligible_machines<'a>(
    state: &'a State,
    row: &'a ArrayRow,
    network: NetworkKind,
) -> impl Iterator<Item = MachineId> + use<'a> {
    lending::usable_machines(state, row.owner).take(SCANNED_MAX).filter(move |machine| {
        provides(state, row, *machine, network) && fits(state, *machine, row.id)
    })
}

fn provides(state: &State, row: &ArrayRow, machine: MachineId, network: NetworkKind) -> bool {
    let machine = state.machines.get(&machine);
    machine.is_some_and(|machine| network.is_provided(state, &row.requirements(), machine))
}

/// Returns whether a machine is idle or only running benchmark (drilling) work.
fn is_free(state: &State, machine: MachineId) -> bool {
    let slot = state.machines.get(&machine).and_then(|row| row.slot);
    let free = slot.is_none_or(|slot| matches!(slot.lease, Lease::Drill { .. }));
    free && state.arrays.capacities.get(&machine).is_some_and(|row| row.additional.is_empty())
}

/// Selects the machines for a gang, including `machine`, if there is capacity for all of its tasks
/// now.
pub(super) fn place(state: &State, row: &ArrayRow, machine: MachineId) -> Option<GangPlacement> {
    let mut networks =
        NetworkKind::ALL.into_iter().filter(|network| provides(state, row, machine, *network));
    networks.find_map(|network| place_on(state, row, machine, network))
}

fn place_on(
    state: &State,
    row: &ArrayRow,
    machine: MachineId,
    network: NetworkKind,
) -> Option<GangPlacement> {
    let mut others: Vec<MachineId> = eligible_machines(state, row, network)
        .filter(|other| *other != machine && is_free(state, *other))
        .collect();
    others.sort_by_cached_key(|other| Reverse(concurrency(state, row.id, *other)));
    if let Some(ranking) = MachineRanking::of(state, row.id) {
        ranking.sort(state, &mut others);
    }
    let (mut left, mut lent, mut machines) =
        (row.spec.chunks().count(), lending::BorrowedCores::default(), Vec::new());
    for machine in iter::once(machine).chain(others) {
        if left > 0 && lent.admits(state, row.owner, machine, true) {
            let tasks = concurrency(state, row.id, machine).min(left);
            machines.push((machine, tasks));
            left = left.saturating_sub(tasks);
        }
    }
    (left == 0 && machines.len() <= network.machines_max())
        .then_some(GangPlacement { job: row.id, machines })
}

/// Estimates from the machines' remaining work the ledger time, in ms, at which there will be
/// capacity for a gang. Returns `None` if their total capacity is too small.
pub(super) fn estimated_start_ms(state: &State, row: &ArrayRow) -> Option<u64> {
    NetworkKind::ALL.into_iter().filter_map(|network| start_ms_on(state, row, network)).min()
}

fn start_ms_on(state: &State, row: &ArrayRow, network: NetworkKind) -> Option<u64> {
    let mut lent = lending::BorrowedCores::default();
    let free = eligible_machines(state, row, network)
        .filter(|machine| lent.admits(state, row.owner, *machine, false))
        .map(|machine| {
            let leases = parallel_leases::leases_of(state, machine);
            let leases = leases.filter_map(|key| Some((key.0, state.arrays.leases.get(&key)?)));
            // Task durations are unknown until the first tasks finish, so fall back to the time
            // limit.
            let now_ms = state.head.now_ms();
            let end_ms = |(job, lease): (JobId, &ArrayLease)| match lease.expected_ms > now_ms {
                true => lease.expected_ms,
                false => lease.deadline_ms.saturating_sub(state.away_ms(job)),
            };
            let free_ms = leases.map(end_ms).max().unwrap_or(0).max(now_ms);
            (free_ms, concurrency(state, row.id, machine))
        });
    let mut free: Vec<(u64, u32)> = free.collect();
    free.sort_unstable_by_key(|(free_ms, tasks)| (*free_ms, Reverse(*tasks)));
    free.truncate(network.machines_max());
    let mut left = row.spec.chunks().count();
    free.into_iter().find_map(|(free_ms, tasks)| {
        left = left.saturating_sub(tasks);
        (left == 0).then_some(free_ms)
    })
}

/// Leases all tasks of a gang. Returns the fencing token of the first machine's lease, which takes
/// that machine's slot.
pub(super) fn begin(
    state: &mut State,
    ctx: &mut Context,
    placement: &GangPlacement,
) -> Option<u32> {
    let job = placement.job;
    state.arrays.waiting.remove(&(job, 0));
    state.arrays.rows.get_mut(&job)?.waiting = 0;
    run_queue::reindex(state, job);
    let mut first = 0u32;
    let mut attempts = Vec::with_capacity(placement.machines.len());
    for (machine, tasks) in &placement.machines {
        let end = first.saturating_add(*tasks);
        let start = LeaseStart::now(concurrency(state, job, *machine));
        attempts
            .push((*machine, lease::grant(state, ctx, job, *machine, first..end, None, start)?));
        // Marking the machine as busy prevents another gang-scheduled job from selecting it.
        pools::mark_busy(state, *machine);
        first = end;
    }
    let ((_, first_attempt), others) = attempts.split_first()?;
    for (machine, attempt) in others {
        if let Some(row) = state.arrays.capacities.get_mut(machine) {
            row.additional.push((job, *attempt));
        }
    }
    others.iter().for_each(|(machine, _)| ctx.schedule_machine(*machine));
    Some(*first_attempt)
}

/// Restarts a gang: discards its leases and reports, and makes all of its tasks pending again.
pub(super) fn restart(state: &mut State, ctx: &mut Context, job: JobId) {
    let leased: Vec<(u32, MachineId)> =
        state.array_leases(job).map(|(attempt, lease)| (attempt, lease.machine)).collect();
    for (attempt, _) in &leased {
        lease::remove(state, job, *attempt);
    }
    let reported: Vec<u32> = state.array_reports(job, 0).map(|(first, _)| first).collect();
    for first in reported {
        state.arrays.reports.remove(&(job, first));
    }
    let Some(row) = state.arrays.rows.get_mut(&job) else { return };
    (row.done, row.failed, row.failure_due_ms) = (0, 0, 0);
    let blocks = row.spec.chunks().count();
    ctx.event(
        "job.anew",
        job,
        format!("Gang {job} restarts because one of its tasks was lost or failed."),
    );
    lease::add_pending(state, job, 0, blocks);
    for (attempt, machine) in leased {
        leases::end(state, ctx, machine, Lease::Array { job, attempt });
    }
    ctx.schedule_array(job);
}

/// Records that one machine's tasks of a gang have ended because one of the gang's machines is
/// needed for other work. The gang restarts once all of its leases have ended.
pub(super) fn on_lease_ended(state: &mut State, ctx: &mut Context, job: JobId, attempt: u32) {
    let Some(lease) = state.arrays.leases.get_mut(&(job, attempt)) else { return };
    let Some(at_ms) = lease.ends_ms() else { return };
    lease.state = LeaseState::Ended { at_ms };
    ctx.notify_machine(lease.machine);
    if state.array_leases(job).all(|(_, lease)| matches!(lease.state, LeaseState::Ended { .. })) {
        restart(state, ctx, job);
    }
}

/// Returns the host name or address of each of a gang's tasks, by index. An entry is empty if its
/// machine declared no host.
pub(super) fn hosts(state: &State, row: &ArrayRow) -> Vec<String> {
    let mut hosts = vec![String::new(); row.spec.chunks().count() as usize];
    let leased =
        state.array_leases(row.id).map(|(_, lease)| (lease.first..lease.end, lease.machine));
    let reported = state.array_reports(row.id, 0);
    let reported =
        reported.map(|(first, report)| (first..first.saturating_add(report.count), report.machine));
    for (blocks, machine) in leased.chain(reported) {
        let Some(capacity) = state.arrays.capacities.get(&machine) else { continue };
        let places = hosts.get_mut(blocks.start as usize..blocks.end as usize);
        places.into_iter().flatten().for_each(|host| host.clone_from(&capacity.host));
    }
    hosts
}

/// Explains to users why a gang is waiting, given the number of tasks that its machines can run
/// concurrently.
pub(super) fn describe_wait(row: &ArrayRow, at_once: u64) -> String {
    let tasks = row.spec.tasks;
    if at_once < tasks {
        format!(
            "Its {tasks} tasks must all run at the same time, but your machines have capacity for \
             only {at_once}."
        )
    } else {
        format!(
            "Its {tasks} tasks must all run at the same time, so it is waiting until there is \
             capacity for all of them."
        )
    }
}
