//! The limit on the number of a job's tasks that run at once on all machines.
//!
//! The state does not know which leased tasks have started. A machine therefore counts with all its
//! unreported tasks, up to the number that it can run at once. A machine that may run that many gets
//! leases of the usual size, and any other gets only as many tasks as the limit leaves.

use super::{matching, member_limits};
use crate::{
    context::Context,
    ids::{JobId, MachineId},
    state::State,
};
use matrixai_protocol::array::{ArraySpec, RUNNING_LIMIT_MAX, Work};
use std::collections::BTreeMap;

/// The work that a job's limit allows one machine to lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Allowance {
    /// The machine cannot exceed the limit, however much it leases.
    Unlimited,
    /// The machine may lease this many further chunks.
    Chunks(u32),
}

/// Checks a submitted limit, for which 0 means none.
pub(super) fn validate(limit: u32, spec: &ArraySpec, work: &Work) -> Result<(), &'static str> {
    if limit == 0 {
        Ok(())
    } else if limit > RUNNING_LIMIT_MAX {
        Err("the limit on running tasks is at most 10,000")
    } else if spec.gang || work.runs_model() {
        Err("neither a gang nor a job that runs a model can limit its running tasks")
    } else if !(1..=limit).contains(&spec.per_machine) {
        // One chunk of a large job could otherwise exceed the limit on a single machine.
        Err("a job with a limit on running tasks needs a limit per machine that is not higher")
    } else {
        Ok(())
    }
}

/// Stores a new job's limit.
pub(super) fn configure(state: &mut State, job: JobId, limit: u32) {
    if limit > 0 {
        state.arrays.throttles.insert(job, limit);
    }
}

/// Returns the limit with which a job was submitted, if it has one.
pub(super) fn own_limit(state: &State, job: JobId) -> Option<u32> {
    state.arrays.throttles.get(&job).copied()
}

/// Returns a job's own limit, or what its member's other jobs leave of that member's limits if that is less.
pub(super) fn limit(state: &State, job: JobId) -> Option<u32> {
    own_limit(state, job).into_iter().chain(member_limits::tasks_max(state, job)).min()
}

/// Returns the number of further tasks that may start, which is `u64::MAX` without a limit.
pub(super) fn headroom(state: &State, job: JobId) -> u64 {
    limit(state, job).map_or(u64::MAX, |limit| {
        running(state, job).into_values().fold(limit.into(), u64::saturating_sub)
    })
}

/// Returns the work of a job that a machine may lease now.
pub(super) fn allowance(state: &State, job: JobId, machine: MachineId) -> Allowance {
    let Some((limit, row)) = limit(state, job).zip(state.arrays.rows.get(&job)) else {
        let is_admitted = member_limits::admits_model(state, job, machine);
        return if is_admitted { Allowance::Unlimited } else { Allowance::Chunks(0) };
    };
    let mut running = running(state, job);
    let own = running.remove(&machine).unwrap_or(0);
    let left = running.into_values().fold(limit.into(), u64::saturating_sub);
    if left >= at_once(state, job, machine) {
        return Allowance::Unlimited;
    }
    let tasks = u32::try_from(left.saturating_sub(own)).unwrap_or(0);
    Allowance::Chunks(tasks.checked_div(row.spec.chunks().block_tasks).unwrap_or(0))
}

/// Returns whether a job's limit lets a machine lease at least one chunk.
pub(super) fn admits(state: &State, job: JobId, machine: MachineId) -> bool {
    allowance(state, job, machine) != Allowance::Chunks(0)
}

/// Offers a job with a limit to the idle machines after a report, because the machine that has
/// reported may take no further task.
pub(super) fn on_reported(state: &mut State, ctx: &mut Context, job: JobId) {
    if limit(state, job).is_some() {
        ctx.schedule_array(job);
    }
    member_limits::on_freed(state, job);
}

/// Explains to users that the limit keeps a job's pending tasks waiting, if it does.
pub(super) fn describe_wait(state: &State, job: JobId) -> Option<String> {
    let limit = limit(state, job).filter(|_| headroom(state, job) == 0)?;
    if own_limit(state, job) != Some(limit) {
        return member_limits::describe_wait(state, job);
    }
    Some(format!("It has reached its limit of running tasks, which is {limit} (`--max-running`)."))
}

/// Returns the highest number of a job's tasks that may be running on each machine.
pub(super) fn running(state: &State, job: JobId) -> BTreeMap<MachineId, u64> {
    let mut running = BTreeMap::<MachineId, u64>::new();
    for (attempt, lease) in state.array_leases(job) {
        let tasks = running.entry(lease.machine).or_default();
        let leased = tasks.saturating_add(state.array_remaining_tasks(job, attempt));
        *tasks = leased.min(at_once(state, job, lease.machine));
    }
    running
}

/// Returns the highest number of a job's tasks that a machine can run at once.
fn at_once(state: &State, job: JobId, machine: MachineId) -> u64 {
    match state.arrays.rows.get(&job).filter(|row| !row.spec.others.is_empty()) {
        // A worker's mix of resource variants depends on its other jobs, but each task needs a core.
        Some(row) => state.arrays.cores(&machine).min(row.spec.per_machine).max(1).into(),
        None => matching::concurrency(state, job, machine).into(),
    }
}
