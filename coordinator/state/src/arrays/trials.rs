//! Detects machines on which an array job's program does not work, for example because the program
//! or a library is missing.
//!
//! A machine whose tasks fail immediately also asks for more immediately, so it could consume a
//! whole job while the other machines work. A failure on a machine where no task of the job has
//! succeeded is therefore attributed to the machine. The task moves to another machine without
//! using up a retry, and the machine is barred from the job while any other machine, busy or not,
//! can run it. Once `MACHINES_MAX` machines have failed and none has succeeded, or no other machine
//! is left, the program is blamed and failures count against the tasks. All of this is recorded per
//! job, so other users' programs cannot lower a machine's reliability.

use super::{lease, lending, matching, parallel_leases, remaining, returns, run_queue, stealing};
use crate::{
    command::TaskFailed,
    context::Context,
    ids::{JobId, MachineId},
    leases,
    outcome::{Outcome, Refusal},
    rows::{
        arrays::{ArrayRow, LeaseState, TrialRow, TrialStatus},
        machines::Lease,
        time::Timer,
    },
    state::State,
};

/// The number of machines on which a program must have failed, with no success anywhere, before the
/// program itself is blamed.
const MACHINES_MAX: usize = 16;
/// The maximum number of machines that are scanned for one that could run a task.
const SCANNED_MAX: usize = 1_000;
/// The maximum number of reports that are undone at once after the program turns out not to work on
/// their machine.
const RECONSIDERED_MAX: usize = 4_096;
/// The interval at which the state rechecks whether other machines can still run the job, in ms.
const RECHECK_MS: u64 = 10_000;
/// The maximum number of an account's jobs that are scanned for those from which a machine is
/// barred.
const ARRAYS_SCANNED_MAX: usize = 64;

impl State {
    /// Returns the machines on which a job's program failed and none of its tasks succeeded, in
    /// order of machine id.
    pub fn array_trials(&self, job: JobId) -> impl Iterator<Item = (MachineId, &TrialRow)> {
        let all =
            self.arrays.trials.range((job, MachineId([0; 20]))..=(job, MachineId([0xff; 20])));
        all.filter(|(_, row)| row.status != TrialStatus::Tried)
            .map(|((_, machine), row)| (*machine, row))
    }
}

/// Returns whether a machine must return a job's failed tasks, because none has succeeded there and
/// another machine could run them.
pub(super) fn is_unproven(state: &State, row: &ArrayRow, machine: MachineId) -> bool {
    let job = row.id;
    // A failed task has saved its volumes, so another machine would repeat its changes.
    let writes_volume = state.mounts(job).iter().any(|of| of.writable);
    let runs_once = row.spec.gang || writes_volume || state.arrays.interactive.contains(&job);
    if !row.runs_program || runs_once || has_succeeded(state, job, machine) {
        return false;
    }
    let others = state.array_trials(job).filter(|(other, _)| *other != machine).count();
    let program_at_fault = others.saturating_add(1) >= MACHINES_MAX && nobody_succeeded(state, job);
    !program_at_fault && other_machine_can_run(state, row, machine)
}

/// Returns whether any task of a job has succeeded on a machine.
fn has_succeeded(state: &State, job: JobId, machine: MachineId) -> bool {
    let tasks = state.arrays.members.get(&(job, machine)).map_or(0, |member| member.tasks);
    tasks > 0 && !state.arrays.trials.contains(&(job, machine))
}

fn nobody_succeeded(state: &State, job: JobId) -> bool {
    !state.array_members(job).any(|(machine, _)| has_succeeded(state, job, machine))
}

/// Returns whether another machine can run a job's tasks and has not failed at them.
fn other_machine_can_run(state: &State, row: &ArrayRow, except: MachineId) -> bool {
    let failed = |machine| {
        state
            .arrays
            .trials
            .get(&(row.id, machine))
            .is_some_and(|row| row.status != TrialStatus::Tried)
    };
    let mut machines = lending::usable_machines(state, row.owner).take(SCANNED_MAX);
    machines.any(|machine| {
        machine != except && !failed(machine) && matching::fits(state, machine, row.id)
    })
}

/// Updates a machine's trial after a report in which `succeeded` tasks succeeded.
pub(super) fn on_reported(state: &mut State, job: JobId, machine: MachineId, succeeded: u64) {
    let key = (job, machine);
    if succeeded > 0 {
        if state.arrays.trials.remove(&key).is_some() {
            update_bars(state, job);
        }
    } else if let Some(row) = state.arrays.trials.get_mut(&key) {
        row.counts = true;
    } else if state.arrays.members.get(&key).is_none_or(|member| member.tasks == 0) {
        state.arrays.trials.insert(
            key,
            TrialRow { status: TrialStatus::Tried, detail: String::new(), counts: true },
        );
    }
}

/// Reruns earlier failures now that a task has succeeded on `proven`. Failures on machines without
/// any success had been blamed on the tasks, because no other machine was available.
pub(super) fn reconsider(state: &mut State, ctx: &mut Context, job: JobId, proven: MachineId) {
    let eligible = |row: &ArrayRow| {
        row.failed > 0 && row.runs_program && !row.spec.gang && row.dependents.is_empty()
    };
    if !state.arrays.rows.get(&job).is_some_and(|row| row.state.is_live() && eligible(row)) {
        return;
    }
    let trials =
        state.arrays.trials.range((job, MachineId([0; 20]))..=(job, MachineId([0xff; 20])));
    let others = trials.filter(|((_, machine), row)| *machine != proven && row.counts);
    let others: Vec<MachineId> = others.map(|((_, machine), _)| *machine).collect();
    if others.is_empty() {
        return;
    }
    for machine in &others {
        let Some(row) = state.arrays.trials.get_mut(&(job, *machine)) else { continue };
        row.counts = false;
        // The machine may already be marked as failed, for tasks that it returned since.
        if row.status == TrialStatus::Tried {
            (row.status, row.detail) = (TrialStatus::Failed, "its tasks failed".to_owned());
        }
        // The machine's remaining tasks would fail too, and count against the job.
        let leases =
            parallel_leases::leases_of(state, *machine).filter(|(of, _)| *of == job).collect();
        returns::revoke(state, ctx, *machine, leases);
    }
    let failed = state
        .array_reports(job, 0)
        .filter(|(_, row)| row.failed > 0 && others.contains(&row.machine));
    let failed: Vec<u32> = failed.map(|(first, _)| first).take(RECONSIDERED_MAX).collect();
    for first in failed {
        let count = remaining::remove_report(state, job, first);
        lease::add_pending(state, job, first, count);
    }
    update_bars(state, job);
    schedule_recheck(state, ctx.now_ms, job);
    ctx.schedule_array(job);
}

/// Handles a program failure on a machine where no task of the job has succeeded. The chunk, or the
/// whole lease, goes to other machines.
pub(super) fn program_failed(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    cmd: TaskFailed,
) -> Outcome {
    let (job, attempt) = (cmd.job, cmd.attempt);
    let Some(lease) = state.arrays.leases.get(&(job, attempt)).copied() else {
        return Refusal::StaleAttempt.into();
    };
    let gang = state.arrays.rows.get(&job).is_none_or(|row| row.spec.gang);
    let chunk = cmd.block.filter(|_| !gang);
    if let Some(chunk) = chunk {
        let end = chunk.saturating_add(1);
        if !(lease.first..lease.end).contains(&chunk)
            || remaining::in_lease(state, job, attempt, chunk, end).is_empty()
        {
            return Refusal::AlreadyDone.into();
        }
    }
    if !has_succeeded(state, job, machine) {
        ctx.event(
            "job.program_failed",
            job,
            format!("A task of job {job} failed on machine {machine}: {}.", cmd.detail),
        );
        let counts = state.arrays.trials.get(&(job, machine)).is_some_and(|row| row.counts);
        let row = TrialRow { status: TrialStatus::Failed, detail: cmd.detail, counts };
        state.arrays.trials.insert((job, machine), row);
        update_bars(state, job);
        schedule_recheck(state, ctx.now_ms, job);
    }
    if matching::is_barred(state, job, machine) {
        // The machine on which the job's program failed also loses the job's tasks that are queued
        // on it.
        let waits = |lease: &(JobId, u32)| {
            lease.0 == job && parallel_leases::is_queued(state, machine, *lease)
        };
        let waiting = parallel_leases::leases_of(state, machine).filter(waits).collect();
        returns::revoke(state, ctx, machine, waiting);
    }
    match chunk {
        Some(chunk) => requeue_failed_chunk(state, ctx, (job, attempt), chunk),
        None => {
            returns::requeue(state, ctx, job, attempt);
            leases::end(state, ctx, machine, Lease::Array { job, attempt });
        }
    }
    ctx.schedule_array(job);
    Outcome::DONE
}

/// Makes one chunk of a lease pending again, and asks the machine to return the chunks that it has
/// not started.
fn requeue_failed_chunk(
    state: &mut State,
    ctx: &mut Context,
    (job, attempt): (JobId, u32),
    chunk: u32,
) {
    let Some(lease) = state.arrays.leases.get(&(job, attempt)).copied() else { return };
    returns::requeue_chunk(state, ctx, (job, attempt), chunk);
    if remaining::in_lease(state, job, attempt, lease.first, lease.end).is_empty() {
        lease::remove(state, job, attempt);
        leases::end(state, ctx, lease.machine, Lease::Array { job, attempt });
    } else if lease.state == LeaseState::Running {
        stealing::request_return(state, ctx, job, attempt, lease.first, lease.machine);
    }
}

/// Updates which machines are barred from a job. A machine on which the program failed is barred
/// while other machines can run the job, unless the program itself is to blame.
pub(super) fn update_bars(state: &mut State, job: JobId) {
    let failed: Vec<MachineId> = state.array_trials(job).map(|(machine, _)| machine).collect();
    let Some(row) =
        state.arrays.rows.get(&job).filter(|row| row.state.is_live() && !failed.is_empty())
    else {
        return;
    };
    let program_at_fault = failed.len() >= MACHINES_MAX && nobody_succeeded(state, job);
    let is_barred = !program_at_fault && other_machine_can_run(state, row, MachineId([0; 20]));
    let status = if is_barred { TrialStatus::Barred } else { TrialStatus::Failed };
    for machine in failed {
        if let Some(row) =
            state.arrays.trials.get_mut(&(job, machine)).filter(|row| row.status != status)
        {
            row.status = status;
        }
    }
}

/// Periodically rechecks whether other machines can still run a job from which some machines are
/// barred.
pub(super) fn on_due(state: &mut State, now_ms: u64, job: JobId) {
    if state.arrays.rows.get(&job).is_some_and(|row| row.state.is_live())
        && state.array_trials(job).next().is_some()
    {
        update_bars(state, job);
        schedule_recheck(state, now_ms, job);
    }
}

/// Sets the recheck timer. The time is aligned to the interval, so that all callers share one
/// timer.
fn schedule_recheck(state: &mut State, now_ms: u64, job: JobId) {
    let due_ms =
        now_ms.checked_div(RECHECK_MS).unwrap_or(0).saturating_add(1).saturating_mul(RECHECK_MS);
    state.timers.set(due_ms, Timer::Job(job));
}

/// Copies the failed machines of an earlier job to a job that retries its tasks.
pub(super) fn inherit(state: &mut State, ctx: &Context, job: JobId, earlier: JobId) {
    let owner = |job| state.arrays.rows.get(&job).map(|row| row.owner);
    if owner(job) != owner(earlier) {
        return;
    }
    let rows: Vec<(MachineId, TrialRow)> =
        state.array_trials(earlier).map(|(machine, row)| (machine, row.clone())).collect();
    if rows.is_empty() {
        return;
    }
    for (machine, row) in rows {
        state.arrays.trials.insert((job, machine), TrialRow { counts: false, ..row });
    }
    update_bars(state, job);
    schedule_recheck(state, ctx.now_ms, job);
}

/// Tells users which machines are barred from a job because its program failed there.
pub(super) fn describe_barred(state: &State, job: JobId) -> String {
    let all: Vec<(MachineId, &TrialRow)> =
        state.array_trials(job).filter(|(_, row)| row.status == TrialStatus::Barred).collect();
    let Some((machine, row)) = all.first() else { return String::new() };
    let others = match all.len() {
        1 => String::new(),
        count => format!(" and {} others", count.saturating_sub(1)),
    };
    format!(" Its program does not work on machine {machine}{others}: {}.", row.detail)
}

/// Tells users from which jobs a machine is barred because their programs failed there.
pub(crate) fn describe_machine(state: &State, machine: MachineId) -> Vec<String> {
    let users = matching::users(state, machine).into_iter();
    let arrays = users.flat_map(|user| {
        let waiting =
            state.arrays.run_queue.range(run_queue::keys_of(user)).take(ARRAYS_SCANNED_MAX);
        waiting
            .chain(state.arrays.tails.range(run_queue::keys_of(user)).take(ARRAYS_SCANNED_MAX))
            .map(|((.., job), ())| *job)
    });
    let describe = |job: JobId| {
        let row = state
            .arrays
            .trials
            .get(&(job, machine))
            .filter(|row| row.status == TrialStatus::Barred)?;
        let name = state.arrays.rows.get(&job).map(|row| row.name.as_str()).unwrap_or_default();
        Some(format!(
            "The machine gets no more tasks of array job {job} ({name}) while other machines can \
             run them: {}, and none of its tasks has succeeded here.",
            row.detail
        ))
    };
    arrays.filter_map(describe).collect()
}

/// Returns whether this machine has failed the job too often and no other machine can run it.
pub(super) fn has_failed_everywhere(state: &mut State, job: JobId, machine: MachineId) -> bool {
    // A barred machine is better than none, so lift the bars first if necessary.
    update_bars(state, job);
    let Some(row) =
        state.arrays.rows.get(&job).filter(|_| matching::has_failed(state, job, machine))
    else {
        return false;
    };
    state.array_eligibility(&row.requirements(), Some(job)).eligible == 0
}
