//! What becomes of an array's tasks and where they could run, for people.

use super::{ArrayRow, Needs, lending, outages, parallel_leases, seeking};
use crate::{
    ids::{JobId, MachineId},
    state::State,
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

/// Machines that are looked at, and those that are named.
const SEEN_MAX: usize = 1_000;
const PLACES_MAX: usize = 100;
/// Jobs that are named as what keeps machines busy.
const BUSY_MAX: usize = 3;

/// Tasks that have the same thing to wait for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Group {
    /// How many.
    pub tasks: u64,
    /// "done", "runs", "next" or "waits".
    pub state: &'static str,
    /// Why, and what would free them.
    pub reason: String,
}

/// A machine that could run tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Place {
    /// Which machine.
    pub machine: MachineId,
    /// Tasks that it runs at once.
    pub at_once: u32,
    /// Whether it has nothing to do.
    pub idle: bool,
}

impl State {
    /// The tasks of an array, by what becomes of them.
    pub fn array_groups(&self, row: &ArrayRow) -> Vec<Group> {
        let (mut runs, mut next) = (0u64, 0u64);
        let (mut run_on, mut next_on) = (BTreeSet::new(), BTreeSet::new());
        let unreachable = match outages::suspended(self, row.id).next() {
            Some(_) => " Some of them are on an unreachable machine, which keeps them for a while (`--away`).",
            None => "",
        };
        for (attempt, lease) in self.array_leases(row.id).filter(|(_, lease)| lease.original().is_none()) {
            let tasks = self.array_left_tasks(row.id, attempt);
            let waits = parallel_leases::waits(self, lease.machine, (row.id, attempt));
            let (count, machines) = if waits { (&mut next, &mut next_on) } else { (&mut runs, &mut run_on) };
            *count = count.saturating_add(tasks);
            machines.insert(lease.machine);
        }
        let failed = if row.failed > 0 { format!("{} of them failed.", row.failed) } else { String::new() };
        let on = |machines: &BTreeSet<MachineId>| match machines.first() {
            Some(machine) if machines.len() == 1 => format!("on machine {machine}"),
            _ => format!("on {} machines", machines.len()),
        };
        let left = row.spec.tasks.saturating_sub(row.done).saturating_sub(runs).saturating_sub(next);
        let why = self.blocks_wait(row).unwrap_or_default();
        let groups = [
            (row.done, "done", failed),
            (runs, "runs", format!("Leased {}, in part perhaps not begun.{unreachable}", on(&run_on))),
            (next, "next", format!("They begin when there is room {}.", on(&next_on))),
            (if row.state.is_live() { left } else { 0 }, "waits", format!("{why}{}", busy(self, row))),
        ];
        let groups = groups.into_iter().filter(|(tasks, ..)| *tasks > 0);
        groups.map(|(tasks, state, reason)| Group { tasks, state, reason }).collect()
    }

    /// The machines that could run such tasks, those without work and with most room first.
    pub fn array_places(&self, needs: &Needs<'_>, job: Option<JobId>) -> Vec<Place> {
        let crew = lending::crew(self, needs.owner).take(SEEN_MAX);
        let place = |id: MachineId| {
            let (machine, capacity) = (self.machines.get(&id)?, self.arrays.capacities.get(&id)?);
            let fits = seeking::allows(self, needs, machine) && seeking::is_wanted(self, needs, machine);
            let at_once = seeking::at_once_on(needs.spec, machine, capacity);
            let fits = fits && at_once > 0 && !job.is_some_and(|job| seeking::has_failed(self, job, id));
            fits.then_some(Place { machine: id, at_once, idle: capacity.idle })
        };
        let mut places: Vec<Place> = crew.filter_map(place).collect();
        places.sort_by_key(|place| (!place.idle, Reverse(place.at_once)));
        places.truncate(PLACES_MAX);
        places
    }
}

/// What keeps the machines busy that an array waits for, and when the first should be free; nothing if none is.
fn busy(state: &State, row: &ArrayRow) -> String {
    if row.waiting == 0 || !row.may_run() {
        return String::new();
    }
    let mut jobs: BTreeMap<JobId, u32> = BTreeMap::new();
    let mut free_ms: Option<u64> = None;
    let crew = lending::crew(state, row.owner).take(SEEN_MAX).filter(|machine| seeking::fits(state, *machine, row.id));
    for machine in crew {
        for (job, attempt) in parallel_leases::leases_of(state, machine) {
            let count = jobs.entry(job).or_default();
            *count = count.saturating_add(1);
            let lease = state.arrays.leases.get(&(job, attempt));
            let ends_ms = lease.map(|lease| lease.expected_ms).filter(|ends_ms| *ends_ms > state.head.now_ms());
            free_ms = free_ms.into_iter().chain(ends_ms).min();
        }
    }
    let mut jobs: Vec<(JobId, u32)> = jobs.into_iter().collect();
    jobs.sort_by_key(|(_, leases)| Reverse(*leases));
    let name = |(id, _): &(JobId, u32)| {
        let job = state.arrays.rows.get(id);
        let whose = if job.is_some_and(|job| job.owner != row.owner) { ", of somebody else" } else { "" };
        job.map(|job| format!("{} ({id}, priority {}{whose})", job.name, job.spec.priority))
    };
    let named: Vec<String> = jobs.iter().take(BUSY_MAX).filter_map(name).collect();
    if named.is_empty() {
        return String::new();
    }
    let more = if jobs.len() > BUSY_MAX { " and others" } else { "" };
    let free = free_ms.map(|free_ms| free_ms.saturating_sub(state.head.now_ms()).div_ceil(1_000));
    let free = free.map_or_else(
        || " Nobody knows how long they take.".to_owned(),
        |seconds| format!(" The first should be done in {seconds} s."),
    );
    format!(" They run {}{more}.{free}", named.join(", "))
}
