//! Handles machines' reports on their array leases: finished chunks and failures.

use super::{
    checkpoints, close, failed_starts, gang_failures, lease, lost_leases, partial_reports,
    remaining, reruns, returns, stealing, task_dependencies, trials, verification,
};
use crate::{
    catalog::royalties,
    closing::CloseReason,
    command::{
        FailureReason, TaskFailed,
        arrays::{BlockPart, BlocksDone},
    },
    context::Context,
    ids::{JobId, MachineId},
    jobs::DETAIL_BYTES_MAX,
    leases,
    outcome::{Outcome, Refusal},
    rows::{
        arrays::{FAILURES_IN_A_ROW_MAX, PartialReportRow, ReportRow},
        machines::Lease,
    },
    state::State,
};
use std::iter;

/// Prefetches the rows that reports on these leases will need, one table at a time, so that their
/// cache misses overlap. Returns a value derived from every row, so that the compiler cannot remove
/// the loads.
pub(crate) fn prefetch(state: &State, reports: &[(MachineId, JobId, u32)]) -> u64 {
    let State { machines, queues, arrays, power, .. } = state;
    let mut seen = 0;
    for (machine, ..) in reports {
        seen ^= machines.get(machine).map_or(0, |row| row.seen_ms ^ u64::from(row.slot.is_some()));
    }
    for (machine, ..) in reports {
        seen ^= arrays.capacities.get(machine).map_or(0, |row| row.finished_ms);
    }
    for (machine, ..) in reports {
        seen ^= queues.get(machine).map_or(0, |row| row.drills_in_a_row.into());
    }
    for (_, job, attempt) in reports {
        seen ^= arrays.leases.get(&(*job, *attempt)).map_or(0, |lease| lease.since_ms);
    }
    for (machine, job, _) in reports {
        seen ^= arrays.members.get(&(*job, *machine)).map_or(0, |member| member.speed);
    }
    for (machine, ..) in reports {
        seen ^= power.get(machine).map_or(0, |row| row.memory_bytes);
    }
    seen
}

/// Records that a machine has finished some chunks of its lease, in any order. Each chunk is
/// counted once.
pub(crate) fn chunks_done(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    cmd: &BlocksDone,
) -> Outcome {
    let (job, attempt) = (cmd.job, cmd.attempt);
    let Some(row) = state.arrays.rows.get(&job) else { return Refusal::UnknownJob.into() };
    let Some(lease) =
        state.arrays.leases.get(&(job, attempt)).filter(|lease| lease.machine == machine)
    else {
        return if row.state.closed() { Refusal::JobClosed } else { Refusal::StaleAttempt }.into();
    };
    let end = cmd.first.saturating_add(cmd.count);
    let is_new = remaining::is_unreported(state, job, &(cmd.first..end));
    if cmd.first < lease.first
        || !is_new && remaining::has_reported(state, job, machine, cmd.first..end)
    {
        return Refusal::AlreadyDone.into();
    }
    let tasks = row.spec.chunks().tasks_of(cmd.first, cmd.count);
    let is_copy = lease.original().is_some();
    // A report cannot be split, so an existing report that straddles this range stays. The machine
    // can report each of several chunks separately instead.
    let aligned = is_new || remaining::aligns_with_reports(state, job, cmd.first..end);
    let given_back = remaining::gaps(state, job, attempt)
        .into_iter()
        .any(|chunk| (cmd.first..end).contains(&chunk));
    let whole = cmd.count == 1 || aligned && !is_copy;
    // A request that fails has an answer too, which says so and can be checked.
    let is_rerun = state.reruns(job).is_some();
    let failed_max = if !is_rerun && state.verification(job).is_some() { 0 } else { tasks };
    let is_unfounded =
        is_rerun && (cmd.records.is_none() || !cmd.fuel.is_possible(cmd.first, cmd.count));
    if cmd.count == 0
        || is_unfounded
        || end > lease.end
        || cmd.failed > failed_max
        || given_back
        || !whole
    {
        return Refusal::BadBlocks.into();
    }
    let copies = super::copies::of(state, (job, attempt), lease).into_iter().map(|(copy, _)| copy);
    let (twins, first, lease_end) = (copies.chain(lease.original()), lease.first, lease.end);
    let (mut dependents, mut already_counted, earlier_us) = (Vec::new(), 0, row.ran_us);
    if aligned && !(is_copy && remaining::is_reported(state, job, cmd.first)) {
        dependents = task_dependencies::release(state, job, cmd.first, end);
        already_counted = partial_reports::remove(state, job, cmd.first, end);
        if !is_new {
            remaining::remove_reports(state, job, cmd.first..end);
        }
        record_report(state, ctx.now_ms, machine, cmd, tasks);
        if is_rerun {
            reruns::on_reported(state, ctx.now_ms, machine, cmd);
        } else {
            verification::on_reported(state, machine, cmd);
        }
        if cmd.failed == 0 {
            checkpoints::on_chunks_succeeded(state, job, cmd.first..end);
        }
    }
    let first = if cmd.first == first { end } else { first };
    let first = if first < lease_end {
        remaining::own_reports_end(state, job, machine, first)
    } else {
        first
    };
    if let Some(lease) = state.arrays.leases.get_mut(&(job, attempt)) {
        (lease.first, lease.since_ms) = (first.min(lease.end), ctx.now_ms);
    }
    trials::on_reported(state, job, machine, tasks.saturating_sub(cmd.failed));
    if cmd.failed < tasks {
        trials::reconsider(state, ctx, job, machine);
    }
    record_usage(state, (job, machine), tasks, (earlier_us, cmd.cpu_us));
    // Tasks in partial reports were measured when they were reported.
    lease::measure(state, ctx.now_ms, job, machine, tasks.saturating_sub(already_counted));
    stealing::update_estimates(state, ctx.now_ms, job, attempt);
    // End this lease and its speculative twins if they have no chunks left.
    for attempt in iter::once(attempt).chain(twins) {
        let Some(lease) = state.arrays.leases.get(&(job, attempt)).copied() else { continue };
        if remaining::in_lease(state, job, attempt, lease.first, lease.end).is_empty() {
            lease::remove(state, job, attempt);
            if lease.machine == machine {
                lease::on_finished(state, ctx.now_ms, machine);
            }
            leases::end(state, ctx, lease.machine, Lease::Array { job, attempt });
        }
    }
    if state
        .arrays
        .rows
        .get(&job)
        .is_some_and(|row| row.spec.gang && row.failed > 0 && row.state.is_live())
    {
        gang_failures::task_failed(state, ctx, job);
    } else {
        close_if_done(state, ctx, job);
    }
    dependents.into_iter().for_each(|dependent| ctx.schedule_array(dependent));
    super::throttle::on_reported(state, ctx, job);
    Outcome::DONE
}

/// Closes an array job if all of its tasks are done or too many have failed.
pub(super) fn close_if_done(state: &mut State, ctx: &mut Context, job: JobId) {
    let Some(row) = state.arrays.rows.get(&job) else { return };
    let (all, failed, failures_max) =
        (!row.open && row.done == row.spec.tasks, row.failed, row.spec.stop_after_fails);
    if failures_max > 0 && failed >= failures_max {
        let reason = format!("{failed} tasks failed, and it was to stop after {failures_max}.");
        close::close(state, ctx, job, CloseReason::BadInput, &reason);
    } else if all && verification::is_pending(state, job) {
        // A check may still send answers back to be computed again.
    } else if all && state.reruns(job).is_some_and(|of| of.is_irreproducible) {
        let reason = "It is not reproducible: its machines computed different results for the same \
                      task, and no majority decided between them.";
        close::close(state, ctx, job, CloseReason::Undecided, reason);
    } else if let Some(machine) = all.then(|| verification::disputed_prover(state, job)).flatten() {
        let reason = format!(
            "A verifier contradicts or cannot find an answer of machine {machine}, and no machine \
             of a third owner has decided the dispute."
        );
        close::close(state, ctx, job, CloseReason::Undecided, &reason);
    } else if all && failed > 0 {
        close::close(
            state,
            ctx,
            job,
            CloseReason::BadInput,
            &format!("{failed} of its tasks failed."),
        );
    } else if all {
        close::close(state, ctx, job, CloseReason::Completed, "");
    }
}

/// Records the usage of the tasks by which a report has raised the job's running time above `earlier_us`.
fn record_usage(
    state: &mut State,
    key: (JobId, MachineId),
    tasks: u64,
    (earlier_us, cpu_us): (u64, u64),
) {
    let ran_us =
        state.arrays.rows.get(&key.0).map_or(0, |row| row.ran_us.saturating_sub(earlier_us));
    super::usage::on_reported(state, key, tasks, (ran_us, cpu_us));
}

/// Stores a report and adds it to the job's totals.
fn record_report(state: &mut State, now_ms: u64, machine: MachineId, cmd: &BlocksDone, tasks: u64) {
    let job = cmd.job;
    let report = ReportRow {
        count: cmd.count,
        machine,
        failed: cmd.failed,
        root: cmd.root,
        records: cmd.records,
        reported_ms: now_ms,
    };
    state.arrays.reports.insert((job, cmd.first), report);
    royalties::on_reported(state, machine, cmd);
    let Some(row) = state.arrays.rows.get_mut(&job) else { return };
    row.done = row.done.saturating_add(tasks);
    row.failed = row.failed.saturating_add(cmd.failed);
    row.ran_us = row.ran_us.saturating_add(cmd.ran_us);
    row.failures_in_a_row = 0;
}

/// Handles a machine's report that it cannot run a lease. Other machines try, until there have been
/// too many failures.
pub(crate) fn lease_failed(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    cmd: TaskFailed,
) -> Outcome {
    let (job, attempt) = (cmd.job, cmd.attempt);
    if cmd.detail.len() > DETAIL_BYTES_MAX {
        return Refusal::DetailTooLong.into();
    }
    let held =
        state.arrays.leases.get(&(job, attempt)).is_some_and(|lease| lease.machine == machine);
    if !held {
        return Refusal::StaleAttempt.into();
    }
    if cmd.reason == FailureReason::Unreachable
        && failed_starts::on_unreachable(state, ctx, (job, attempt), &cmd.detail)
    {
        return Outcome::DONE;
    }
    let closed = state.arrays.rows.get(&job).is_some_and(|row| row.state.closed());
    if closed && cmd.block.is_none() {
        lease::remove(state, job, attempt);
        leases::end(state, ctx, machine, Lease::Array { job, attempt });
        return Outcome::DONE;
    }
    if cmd.reason == FailureReason::Program {
        return trials::program_failed(state, ctx, machine, cmd);
    }
    if cmd.reason == FailureReason::Crashed {
        royalties::on_host_lost(state, job);
        lost_leases::crashed(state, ctx, job, attempt);
        leases::end(state, ctx, machine, Lease::Array { job, attempt });
        return Outcome::DONE;
    }
    if cmd.reason == FailureReason::CannotStart
        && failed_starts::refund(state, ctx, (job, attempt), &cmd.detail)
    {
        return Outcome::DONE;
    }
    if let Some(member) = state.arrays.members.get_mut(&(job, machine)) {
        member.failures = member.failures.saturating_add(1);
    }
    let Some(row) = state.arrays.rows.get_mut(&job) else { return Refusal::UnknownJob.into() };
    row.failures_in_a_row = row.failures_in_a_row.saturating_add(1);
    let too_many = row.failures_in_a_row >= FAILURES_IN_A_ROW_MAX;
    let fatal = cmd.reason == FailureReason::BadData
        || too_many
        || trials::has_failed_everywhere(state, job, machine);
    ctx.event(
        "job.lease_failed",
        job,
        format!("Machine {machine} could not run {job}: {}.", cmd.detail),
    );
    if fatal {
        let closed = match cmd.reason {
            FailureReason::BadData => CloseReason::BadInput,
            FailureReason::LostInput => CloseReason::Undecided,
            FailureReason::Internal
            | FailureReason::Crashed
            | FailureReason::Program
            | FailureReason::CannotStart
            | FailureReason::Unreachable => CloseReason::MachinesFailed,
        };
        lease::remove(state, job, attempt);
        leases::end(state, ctx, machine, Lease::Array { job, attempt });
        close::close(state, ctx, job, closed, &format!("It cannot be run: {}.", cmd.detail));
        return Outcome::DONE;
    }
    returns::requeue(state, ctx, job, attempt);
    leases::end(state, ctx, machine, Lease::Array { job, attempt });
    Outcome::DONE
}

/// Records a partial report of a chunk. Refuses if the report adds no tasks, if the lease does not
/// hold the chunk, or if the report covers the whole chunk.
pub(crate) fn partial_report(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    cmd: &BlockPart,
) -> Outcome {
    let (job, attempt, chunk) = (cmd.job, cmd.attempt, cmd.chunk);
    let Some(row) = state.arrays.rows.get(&job) else { return Refusal::UnknownJob.into() };
    let Some(lease) =
        state.arrays.leases.get(&(job, attempt)).filter(|lease| lease.machine == machine)
    else {
        return if row.state.closed() { Refusal::JobClosed } else { Refusal::StaleAttempt }.into();
    };
    let previous = state.arrays.partial_reports.get(&(job, chunk)).copied();
    if remaining::is_reported(state, job, chunk)
        || previous.is_some_and(|previous| previous.tasks >= cmd.tasks)
    {
        return Refusal::AlreadyDone.into();
    }
    let all = row.spec.chunks().tasks_of(chunk, 1);
    let left = remaining::in_lease(state, job, attempt, chunk, chunk.saturating_add(1));
    let holds_chunk =
        (lease.first..lease.end).contains(&chunk) && lease.original().is_none() && !left.is_empty();
    if !holds_chunk || cmd.tasks == 0 || u64::from(cmd.tasks) >= all || cmd.failed > cmd.tasks {
        return Refusal::BadBlocks.into();
    }
    let earlier_us = row.ran_us;
    let before = partial_reports::remove(state, job, chunk, chunk.saturating_add(1));
    let part = PartialReportRow {
        machine,
        tasks: cmd.tasks,
        failed: cmd.failed,
        ran_us: cmd.ran_us,
        root: cmd.root,
        records: cmd.records,
        reported_ms: ctx.now_ms,
    };
    state.arrays.partial_reports.insert((job, chunk), part);
    if let Some(row) = state.arrays.rows.get_mut(&job) {
        row.done = row.done.saturating_add(cmd.tasks.into());
        row.failed = row.failed.saturating_add(cmd.failed.into());
        row.ran_us = row.ran_us.saturating_add(cmd.ran_us);
        row.failures_in_a_row = 0;
    }
    if let Some(lease) = state.arrays.leases.get_mut(&(job, attempt)) {
        lease.since_ms = ctx.now_ms;
    }
    trials::on_reported(state, job, machine, cmd.tasks.saturating_sub(cmd.failed).into());
    record_usage(state, (job, machine), cmd.tasks.into(), (earlier_us, 0));
    lease::measure(state, ctx.now_ms, job, machine, u64::from(cmd.tasks).saturating_sub(before));
    stealing::update_estimates(state, ctx.now_ms, job, attempt);
    close_if_done(state, ctx, job);
    Outcome::DONE
}
