//! Gangs: arrays whose tasks talk to each other, so that they run all at once or not at all.
//!
//! A gang begins when the machines between work have room for all of it; those that only drill count, and take their part when that is over. Until then its owner's machines without work
//! wait for it, and take only what is over by the time at which it can begin (EASY backfilling: Lifka, "The ANL/IBM SP Scheduling System", 1995). Its machines are few
//! large ones rather than many small ones, unless it likes others better.
//!
//! When a machine of a gang stays unreachable (`outages.rs`), or cannot go on, the others' part is of no use: all of it begins anew, wherever there is room then. So it does when a
//! task fails, as often as its tasks may be tried again.

use super::{
    ArrayLease, ArrayRow, LeaseState, crews,
    lease::{self, Start},
    lending, parallel_leases,
    seeking::{Liking, at_once, fits},
    turns,
};
use crate::{
    context::Context,
    ids::{AccountId, JobId, MachineId},
    leases,
    machines::Lease,
    state::State,
};
use std::{cmp::Reverse, collections::BTreeMap, iter};

/// Machines that are looked at for one gang.
const SEEN_MAX: usize = 1_024;

/// Machines that have room for a whole gang, and how many tasks each gets.
#[derive(Debug)]
pub(super) struct Gathered {
    /// Which gang.
    pub(super) job: JobId,
    machines: Vec<(MachineId, u32)>,
}

/// Cores of machines that are lent to a gang's owner, by who lends them.
#[derive(Default)]
struct Lent(BTreeMap<AccountId, u32>);

impl Lent {
    /// Whether the owner may have this machine, too. `now`: besides what it has already.
    fn admits(&mut self, state: &State, user: AccountId, machine: MachineId, now: bool) -> bool {
        let Some(row) = state.machines.get(&machine).filter(|row| row.agreement.is_none()) else { return true };
        let cores = state.arrays.capacities.get(&machine).map_or(0, |row| row.room.cores);
        let all = self.0.entry(row.owner).or_default();
        let more = all.saturating_add(cores);
        let admits = lending::may_have(state, row.owner, user, more, now);
        if admits {
            *all = more;
        }
        admits
    }
}

/// The machines that a gang's owner has or borrows and that could run tasks of it.
fn crew<'a>(state: &'a State, row: &ArrayRow) -> impl Iterator<Item = MachineId> + use<'a> {
    let job = row.id;
    lending::crew(state, row.owner).take(SEEN_MAX).filter(move |machine| fits(state, *machine, job))
}

/// Whether a machine has nothing to do, or only a drill.
fn is_between_work(state: &State, machine: MachineId) -> bool {
    let slot = state.machines.get(&machine).and_then(|row| row.slot);
    let free = slot.is_none_or(|slot| matches!(slot.lease, Lease::Drill { .. }));
    free && state.arrays.capacities.get(&machine).is_some_and(|row| row.ahead.is_empty())
}

/// The machines that a gang begins on, this one among them, if there is room for all of it now.
pub(super) fn gather(state: &State, row: &ArrayRow, machine: MachineId) -> Option<Gathered> {
    let mut others: Vec<MachineId> =
        crew(state, row).filter(|other| *other != machine && is_between_work(state, *other)).collect();
    others.sort_by_cached_key(|other| Reverse(at_once(state, row.id, *other)));
    if let Some(liking) = Liking::of(state, row.id) {
        liking.sort(state, &mut others);
    }
    let (mut left, mut lent, mut machines) = (row.spec.chunks().count(), Lent::default(), Vec::new());
    for machine in iter::once(machine).chain(others) {
        if left > 0 && lent.admits(state, row.owner, machine, true) {
            let tasks = at_once(state, row.id, machine).min(left);
            machines.push((machine, tasks));
            left = left.saturating_sub(tasks);
        }
    }
    (left == 0).then_some(Gathered { job: row.id, machines })
}

/// Ledger time at which there should be room for a gang, by what its machines still have to do, ms; none if all of them together have too little.
pub(super) fn begins_ms(state: &State, row: &ArrayRow) -> Option<u64> {
    let mut lent = Lent::default();
    let free = crew(state, row).filter(|machine| lent.admits(state, row.owner, *machine, false)).map(|machine| {
        let has = parallel_leases::leases_of(state, machine);
        let has = has.filter_map(|key| Some((key.0, state.arrays.leases.get(&key)?)));
        // How long tasks take is not known before the first are done: then their time limit says it.
        let now_ms = state.head.now_ms();
        let end_ms = |(job, lease): (JobId, &ArrayLease)| match lease.expected_ms > now_ms {
            true => lease.expected_ms,
            false => lease.deadline_ms.saturating_sub(state.away_ms(job)),
        };
        let free_ms = has.map(end_ms).max().unwrap_or(0).max(now_ms);
        (free_ms, at_once(state, row.id, machine))
    });
    let mut free: Vec<(u64, u32)> = free.collect();
    free.sort_unstable();
    let mut left = row.spec.chunks().count();
    free.into_iter().find_map(|(free_ms, tasks)| {
        left = left.saturating_sub(tasks);
        (left == 0).then_some(free_ms)
    })
}

/// Leases all of a gang; answers the fencing number of the first machine's part, which gets its slot.
pub(super) fn begin(state: &mut State, ctx: &mut Context, gathered: &Gathered) -> Option<u32> {
    let job = gathered.job;
    state.arrays.waiting.remove(&(job, 0));
    state.arrays.rows.get_mut(&job)?.waiting = 0;
    turns::list(state, job);
    let mut first = 0u32;
    let mut attempts = Vec::with_capacity(gathered.machines.len());
    for (machine, tasks) in &gathered.machines {
        let end = first.saturating_add(*tasks);
        let start = Start::now(at_once(state, job, *machine));
        attempts.push((*machine, lease::grant(state, ctx, job, *machine, first..end, None, start)?));
        // Nobody else gathers it.
        crews::put_busy(state, *machine);
        first = end;
    }
    let ((_, mine), others) = attempts.split_first()?;
    for (machine, attempt) in others {
        if let Some(row) = state.arrays.capacities.get_mut(machine) {
            row.ahead.push((job, *attempt));
        }
    }
    others.iter().for_each(|(machine, _)| ctx.look_for_work(*machine));
    Some(*mine)
}

/// What is left of a gang is of no use: all of it waits again.
pub(super) fn begin_anew(state: &mut State, ctx: &mut Context, job: JobId) {
    let leased: Vec<(u32, MachineId)> =
        state.array_leases(job).map(|(attempt, lease)| (attempt, lease.machine)).collect();
    for (attempt, _) in &leased {
        lease::forget(state, job, *attempt);
    }
    let reported: Vec<u32> = state.array_reports(job, 0).map(|(first, _)| first).collect();
    for first in reported {
        state.arrays.reports.remove(&(job, first));
    }
    let Some(row) = state.arrays.rows.get_mut(&job) else { return };
    (row.done, row.failed, row.judged_ms) = (0, 0, 0);
    let blocks = row.spec.chunks().count();
    ctx.event("job.anew", job, format!("Gang {job} begins anew: it lacks a task."));
    lease::put_waiting(state, job, 0, blocks);
    for (attempt, machine) in leased {
        leases::end(state, ctx, machine, Lease::Array { job, attempt });
    }
    ctx.look_for_machines(job);
}

/// What a machine was running of a gang has ended, since one of its machines is needed for something else. Once that is true of all of it, it begins anew.
pub(super) fn part_ended(state: &mut State, ctx: &mut Context, job: JobId, attempt: u32) {
    let Some(lease) = state.arrays.leases.get_mut(&(job, attempt)) else { return };
    let Some(at_ms) = lease.ends_ms() else { return };
    lease.state = LeaseState::Ended { at_ms };
    ctx.owed(lease.machine);
    if state.array_leases(job).all(|(_, lease)| matches!(lease.state, LeaseState::Ended { .. })) {
        begin_anew(state, ctx, job);
    }
}

/// Under which name or address each of a gang's tasks is reached, by their indices; empty where its machine says none.
pub(super) fn hosts(state: &State, row: &ArrayRow) -> Vec<String> {
    let mut hosts = vec![String::new(); row.spec.chunks().count() as usize];
    let leased = state.array_leases(row.id).map(|(_, lease)| (lease.first..lease.end, lease.machine));
    let reported = state.array_reports(row.id, 0);
    let reported = reported.map(|(first, report)| (first..first.saturating_add(report.count), report.machine));
    for (blocks, machine) in leased.chain(reported) {
        let Some(has) = state.arrays.capacities.get(&machine) else { continue };
        let places = hosts.get_mut(blocks.start as usize..blocks.end as usize);
        places.into_iter().flatten().for_each(|host| host.clone_from(&has.host));
    }
    hosts
}

/// Why a gang waits whose machines could run so many tasks at once, for people.
pub(super) fn outlook(row: &ArrayRow, at_once: u64) -> String {
    let tasks = row.spec.tasks;
    if at_once < tasks {
        format!("Its {tasks} tasks run at once or not at all, and your machines have room for {at_once}.")
    } else {
        format!("Its {tasks} tasks run at once or not at all: it waits until there is room for all of them.")
    }
}
