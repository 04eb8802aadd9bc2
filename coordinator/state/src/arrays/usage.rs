//! Measures what the tasks of array jobs use (`accounting/work.rs`).

use super::{matching, parallel_leases};
use crate::{
    accounting::work::{self, Resources, Usage},
    ids::{JobId, MachineId},
    rows::{
        accounting::UsageTotals,
        arrays::{ArrayLease, ArrayRow},
    },
    state::State,
};

/// Returns the most that one task of a job can take.
pub(super) fn task_resources(row: &ArrayRow) -> Resources {
    row.spec.variants().fold(Resources::default(), |most, form| Resources {
        cores: most.cores.max(form.cores.into()),
        gpus_e2: most.gpus_e2.max(form.gpus_e2.into()),
    })
}

/// Returns whether a job's tasks are requests to a model, which takes its whole machine.
pub(super) fn runs_model(state: &State, job: JobId) -> bool {
    state.verification(job).is_some() && state.reruns(job).is_none()
}

/// Returns whether a machine is rented, so that its rental already counts all its cores and GPUs.
fn is_rented(state: &State, machine: MachineId) -> bool {
    state.machines.get(&machine).is_some_and(|row| row.agreement.is_some())
}

/// Records the running time and the CPU time of newly reported tasks, in microseconds.
pub(super) fn on_reported(
    state: &mut State,
    (job, machine): (JobId, MachineId),
    tasks: u64,
    (ran_us, cpu_us): (u64, u64),
) {
    let Some(row) = state.arrays.rows.get(&job) else { return };
    let is_counted = is_rented(state, machine) || runs_model(state, job);
    let resources = if is_counted { Resources::default() } else { task_resources(row) };
    let totals = UsageTotals { cpu_us: cpu_us.into(), ..resources.during_us(ran_us.into()) };
    // The tasks' mean duration, which cannot be longer than the job's.
    let span_ms = ran_us.checked_div(tasks.saturating_mul(1_000)).unwrap_or(0);
    let span_ms = span_ms.min(state.now_ms().saturating_sub(row.started_ms));
    let usage = work::of_job(state, (job, machine), span_ms, totals);
    work::record(state, usage);
}

/// Returns the usage of a model that has held a machine for the last `ms` milliseconds.
pub(super) fn of_model(state: &State, (job, machine): (JobId, MachineId), ms: u64) -> Usage {
    if ms == 0 || !runs_model(state, job) || is_rented(state, machine) {
        return Vec::new();
    }
    work::of_job(state, (job, machine), ms, Resources::of_machine(state, machine).during_ms(ms))
}

/// Estimates the usage of a lease's unreported tasks from the time of its last report.
pub(super) fn of_unreported(
    state: &State,
    key @ (job, attempt): (JobId, u32),
    lease: &ArrayLease,
) -> Usage {
    let (machine, ms) = (lease.machine, state.now_ms().saturating_sub(lease.since_ms));
    if lease.first >= lease.end
        || is_rented(state, machine)
        || runs_model(state, job)
        || parallel_leases::is_queued(state, machine, key)
    {
        return Vec::new();
    }
    let Some(row) = state.arrays.rows.get(&job) else { return Vec::new() };
    let at_once = matching::concurrency(state, job, machine);
    let tasks = state.array_remaining_tasks(job, attempt).min(at_once.into());
    work::of_job(state, (job, machine), ms, task_resources(row).times(tasks).during_ms(ms))
}

/// Returns the usage of all tasks and models that are running now, as far as it is not recorded.
pub(crate) fn in_progress(state: &State) -> Usage {
    let mut usage = Vec::new();
    let mut holders = std::collections::BTreeSet::new();
    for (key, lease) in state.arrays.leases.iter() {
        usage.extend(of_unreported(state, *key, lease));
        holders.insert((key.0, lease.machine));
    }
    for holder in holders {
        let counted_ms = state.arrays.members.get(&holder).map_or(u64::MAX, |of| of.counted_ms);
        usage.extend(of_model(state, holder, state.now_ms().saturating_sub(counted_ms)));
    }
    usage
}
