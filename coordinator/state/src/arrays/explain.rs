//! Explains to users the status of an array job's tasks and the machines on which they could run.

use super::{lending, matching, outages, parallel_leases, tenancy, throttle};
use crate::{
    ids::{JobId, MachineId},
    rows::arrays::{ArrayRow, TaskRequirements},
    state::State,
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

/// The maximum numbers of machines that are scanned and that are listed.
const SCANNED_MAX: usize = 1_000;
const CANDIDATES_MAX: usize = 100;
/// The maximum number of jobs that are named as occupying the machines.
const BUSY_MAX: usize = 3;

/// A group of tasks that have the same status for the same reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskStatusGroup {
    /// The number of an array job's tasks in this group, which all have the same status.
    pub tasks: u64,
    /// The status of the tasks: "done", "runs", "next" or "waits".
    pub state: &'static str,
    /// An explanation of the status, including what would let waiting tasks start.
    pub reason: String,
}

/// A machine that could run a job's tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CandidateMachine {
    /// The machine's id.
    pub machine: MachineId,
    /// The number of tasks that the machine can run concurrently.
    pub concurrency: u32,
    /// Whether the machine is idle.
    pub idle: bool,
}

impl State {
    /// Returns the tasks of an array job, grouped by status.
    pub fn array_task_groups(&self, row: &ArrayRow) -> Vec<TaskStatusGroup> {
        let (mut runs, mut next) = (0u64, 0u64);
        let (mut run_on, mut next_on) = (BTreeSet::new(), BTreeSet::new());
        let unreachable = match outages::suspended(self, row.id).next() {
            Some(_) => {
                " Some of them are on an unreachable machine, which keeps them until the `--away` \
                 period ends."
            }
            None => "",
        };
        for (attempt, lease) in
            self.array_leases(row.id).filter(|(_, lease)| lease.original().is_none())
        {
            let tasks = self.array_remaining_tasks(row.id, attempt);
            let waits = parallel_leases::is_queued(self, lease.machine, (row.id, attempt));
            let (count, machines) =
                if waits { (&mut next, &mut next_on) } else { (&mut runs, &mut run_on) };
            *count = count.saturating_add(tasks);
            machines.insert(lease.machine);
        }
        let failed =
            if row.failed > 0 { format!("{} of them failed.", row.failed) } else { String::new() };
        let on = |machines: &BTreeSet<MachineId>| match machines.first() {
            Some(machine) if machines.len() == 1 => format!("on machine {machine}"),
            _ => format!("on {} machines", machines.len()),
        };
        let left =
            row.spec.tasks.saturating_sub(row.done).saturating_sub(runs).saturating_sub(next);
        let waiting = self.pending_reason(row).unwrap_or_default();
        let groups = [
            (row.done, "done", failed),
            (
                runs,
                "runs",
                format!("Leased {}; some may not have started yet.{unreachable}", on(&run_on)),
            ),
            (next, "next", format!("They start when capacity is free {}.", on(&next_on))),
            (
                if row.state.is_live() { left } else { 0 },
                "waits",
                format!("{waiting}{}", describe_busy_machines(self, row)),
            ),
        ];
        let groups = groups.into_iter().filter(|(tasks, ..)| *tasks > 0);
        groups.map(|(tasks, state, reason)| TaskStatusGroup { tasks, state, reason }).collect()
    }

    /// Returns the machines that could run tasks with these requirements: idle machines first, then
    /// by descending concurrency.
    pub fn array_candidates(
        &self,
        needs: &TaskRequirements<'_>,
        job: Option<JobId>,
    ) -> Vec<CandidateMachine> {
        let pool = lending::usable_machines(self, needs.owner).take(SCANNED_MAX);
        let candidate = |id: MachineId| {
            let (machine, capacity) = (self.machines.get(&id)?, self.arrays.capacities.get(&id)?);
            let fits = matching::allows(self, needs, machine)
                && tenancy::admits(self, machine, needs.job)
                && matching::matches_query(self, needs, machine);
            let at_once = matching::concurrency_on(needs.spec, machine, capacity);
            let fits =
                fits && at_once > 0 && !job.is_some_and(|job| matching::has_failed(self, job, id));
            fits.then_some(CandidateMachine {
                machine: id,
                concurrency: at_once,
                idle: capacity.idle,
            })
        };
        let mut candidates: Vec<CandidateMachine> = pool.filter_map(candidate).collect();
        candidates.sort_by_key(|candidate| (!candidate.idle, Reverse(candidate.concurrency)));
        candidates.truncate(CANDIDATES_MAX);
        candidates
    }
}

/// Describes the jobs that occupy the machines that this job is waiting for, and when the first
/// machine should be free. Returns an empty string if there are none.
fn describe_busy_machines(state: &State, row: &ArrayRow) -> String {
    if row.waiting == 0 || !row.may_run() || throttle::headroom(state, row.id) == 0 {
        return String::new();
    }
    let mut jobs: BTreeMap<JobId, u32> = BTreeMap::new();
    let mut free_ms: Option<u64> = None;
    let pool = lending::usable_machines(state, row.owner)
        .take(SCANNED_MAX)
        .filter(|machine| matching::fits(state, *machine, row.id));
    for machine in pool {
        for (job, attempt) in parallel_leases::leases_of(state, machine) {
            let count = jobs.entry(job).or_default();
            *count = count.saturating_add(1);
            let lease = state.arrays.leases.get(&(job, attempt));
            let ends_ms = lease
                .map(|lease| lease.expected_ms)
                .filter(|ends_ms| *ends_ms > state.head.now_ms());
            free_ms = free_ms.into_iter().chain(ends_ms).min();
        }
    }
    let mut jobs: Vec<(JobId, u32)> = jobs.into_iter().collect();
    jobs.sort_by_key(|(_, leases)| Reverse(*leases));
    let name = |(id, _): &(JobId, u32)| {
        let job = state.arrays.rows.get(id);
        let owner_note = if job.is_some_and(|job| job.owner != row.owner) {
            ", owned by another account"
        } else {
            ""
        };
        job.map(|job| format!("{} ({id}, priority {}{owner_note})", job.name, job.spec.priority))
    };
    let named: Vec<String> = jobs.iter().take(BUSY_MAX).filter_map(name).collect();
    if named.is_empty() {
        return String::new();
    }
    let more = if jobs.len() > BUSY_MAX { " and others" } else { "" };
    let free = free_ms.map(|free_ms| free_ms.saturating_sub(state.head.now_ms()).div_ceil(1_000));
    let free = free.map_or_else(
        || " Their remaining time is unknown.".to_owned(),
        |seconds| format!(" The first should finish in {seconds} s."),
    );
    format!(" The machines are running {}{more}.{free}", named.join(", "))
}
