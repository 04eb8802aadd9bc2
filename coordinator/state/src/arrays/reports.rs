//! What machines say of their leases: blocks that are done, or that they cannot go on.

use super::{
    FAILURES_IN_A_ROW_MAX, ReportRow, checkpoints, close, failed_starts, gang_failures, lease, lost_leases,
    partial_reports, remaining, returns, stealing, task_dependencies, trials,
};
use crate::{
    closing::CloseReason,
    command::{BlocksDone, FailureReason, TaskFailed, arrays::BlockPart},
    context::Context,
    ids::{JobId, MachineId},
    jobs::DETAIL_BYTES_MAX,
    leases,
    machines::Lease,
    outcome::{Outcome, Refusal},
    rows::arrays::PartRow,
    state::State,
};
use std::iter;

/// Finds the rows that reports of these leases will need, one table after the other, so that memory is waited for once for all of
/// them. Answers something of each row, so that nobody leaves it out.
pub(crate) fn look_up(state: &State, reports: &[(MachineId, JobId, u32)]) -> u64 {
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

/// A machine has run blocks of its lease, whichever were done first. Each block is counted once.
pub(crate) fn blocks_done(state: &mut State, ctx: &mut Context, machine: MachineId, cmd: &BlocksDone) -> Outcome {
    let (job, attempt) = (cmd.job, cmd.attempt);
    let Some(row) = state.arrays.rows.get(&job) else { return Refusal::UnknownJob.into() };
    let Some(lease) = state.arrays.leases.get(&(job, attempt)).filter(|lease| lease.machine == machine) else {
        return if row.state.closed() { Refusal::JobClosed } else { Refusal::StaleAttempt }.into();
    };
    let end = cmd.first.saturating_add(cmd.count);
    let is_new = remaining::is_new(state, job, &(cmd.first..end));
    if cmd.first < lease.first || !is_new && remaining::has_reported(state, job, machine, cmd.first..end) {
        return Refusal::AlreadyDone.into();
    }
    let tasks = row.spec.chunks().tasks_of(cmd.first, cmd.count);
    let copies = lease.original().is_some();
    // A report cannot be taken apart: one that holds some of these blocks and others stays, and of several blocks each can be reported by itself.
    let apart = is_new || remaining::is_apart(state, job, cmd.first..end);
    let given_back = remaining::gaps(state, job, attempt).into_iter().any(|block| (cmd.first..end).contains(&block));
    let whole = cmd.count == 1 || apart && !copies;
    if cmd.count == 0 || end > lease.end || cmd.failed > tasks || given_back || !whole {
        return Refusal::BadBlocks.into();
    }
    let (twin, first, lease_end) = (lease.copy().or(lease.original()), lease.first, lease.end);
    let (mut followers, mut known) = (Vec::new(), 0);
    if apart && !(copies && remaining::is_reported(state, job, cmd.first)) {
        followers = task_dependencies::release(state, job, cmd.first, end);
        known = partial_reports::forget(state, job, cmd.first, end);
        if !is_new {
            remaining::take_back_all(state, job, cmd.first..end);
        }
        count(state, ctx.now_ms, machine, cmd, tasks);
        if cmd.failed == 0 {
            checkpoints::done(state, job, cmd.first..end);
        }
    }
    let first = if cmd.first == first { end } else { first };
    let first = if first < lease_end { remaining::own_until(state, job, machine, first) } else { first };
    if let Some(lease) = state.arrays.leases.get_mut(&(job, attempt)) {
        (lease.first, lease.since_ms) = (first.min(lease.end), ctx.now_ms);
    }
    trials::reported(state, job, machine, tasks.saturating_sub(cmd.failed));
    if cmd.failed < tasks {
        trials::reconsider(state, ctx, job, machine);
    }
    // What was reported in part was measured then.
    lease::measure(state, ctx.now_ms, job, machine, tasks.saturating_sub(known));
    stealing::reckon(state, ctx.now_ms, job, attempt);
    // What this one and its twin have left.
    for attempt in iter::once(attempt).chain(twin) {
        let Some(lease) = state.arrays.leases.get(&(job, attempt)).copied() else { continue };
        if remaining::of(state, job, attempt, lease.first, lease.end).is_empty() {
            lease::forget(state, job, attempt);
            if lease.machine == machine {
                lease::finished(state, ctx.now_ms, machine);
            }
            leases::end(state, ctx, lease.machine, Lease::Array { job, attempt });
        }
    }
    if state.arrays.rows.get(&job).is_some_and(|row| row.spec.gang && row.failed > 0 && row.state.is_live()) {
        gang_failures::task_failed(state, ctx, job);
    } else {
        close_if_done(state, ctx, job);
    }
    followers.into_iter().for_each(|follower| ctx.look_for_machines(follower));
    Outcome::DONE
}

/// Closes an array whose tasks are all done, or of which too many have failed.
pub(super) fn close_if_done(state: &mut State, ctx: &mut Context, job: JobId) {
    let Some(row) = state.arrays.rows.get(&job) else { return };
    let (all, failed, most) = (!row.open && row.done == row.spec.tasks, row.failed, row.spec.stop_after_fails);
    if most > 0 && failed >= most {
        let why = format!("{failed} tasks failed, and it was to stop after {most}.");
        close::close(state, ctx, job, CloseReason::BadInput, &why);
    } else if all && failed > 0 {
        close::close(state, ctx, job, CloseReason::BadInput, &format!("{failed} of its tasks failed."));
    } else if all {
        close::close(state, ctx, job, CloseReason::Completed, "");
    }
}

/// Counts a report.
fn count(state: &mut State, now_ms: u64, machine: MachineId, cmd: &BlocksDone, tasks: u64) {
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
    let Some(row) = state.arrays.rows.get_mut(&job) else { return };
    row.done = row.done.saturating_add(tasks);
    row.failed = row.failed.saturating_add(cmd.failed);
    row.ran_us = row.ran_us.saturating_add(cmd.ran_us);
    row.failures_in_a_row = 0;
}

/// A machine cannot run what it was leased: others try, until too many could not.
pub(crate) fn lease_failed(state: &mut State, ctx: &mut Context, machine: MachineId, cmd: TaskFailed) -> Outcome {
    let (job, attempt) = (cmd.job, cmd.attempt);
    if cmd.detail.len() > DETAIL_BYTES_MAX {
        return Refusal::DetailTooLong.into();
    }
    let held = state.arrays.leases.get(&(job, attempt)).is_some_and(|lease| lease.machine == machine);
    if !held {
        return Refusal::StaleAttempt.into();
    }
    let closed = state.arrays.rows.get(&job).is_some_and(|row| row.state.closed());
    if closed && cmd.block.is_none() {
        lease::forget(state, job, attempt);
        leases::end(state, ctx, machine, Lease::Array { job, attempt });
        return Outcome::DONE;
    }
    if cmd.reason == FailureReason::Program {
        return trials::program_failed(state, ctx, machine, cmd);
    }
    if cmd.reason == FailureReason::Crashed {
        lost_leases::crashed(state, ctx, job, attempt);
        leases::end(state, ctx, machine, Lease::Array { job, attempt });
        return Outcome::DONE;
    }
    if cmd.reason == FailureReason::CannotStart && failed_starts::refund(state, ctx, (job, attempt), &cmd.detail) {
        return Outcome::DONE;
    }
    if let Some(member) = state.arrays.members.get_mut(&(job, machine)) {
        member.failures = member.failures.saturating_add(1);
    }
    let Some(row) = state.arrays.rows.get_mut(&job) else { return Refusal::UnknownJob.into() };
    row.failures_in_a_row = row.failures_in_a_row.saturating_add(1);
    let often = row.failures_in_a_row >= FAILURES_IN_A_ROW_MAX;
    let hopeless = cmd.reason == FailureReason::BadData || often || trials::has_failed_everywhere(state, job, machine);
    ctx.event("job.lease_failed", job, format!("Machine {machine} could not run {job}: {}.", cmd.detail));
    if hopeless {
        let closed = match cmd.reason {
            FailureReason::BadData => CloseReason::BadInput,
            FailureReason::LostInput => CloseReason::Undecided,
            FailureReason::Internal | FailureReason::Crashed | FailureReason::Program | FailureReason::CannotStart => {
                CloseReason::MachinesFailed
            }
        };
        lease::forget(state, job, attempt);
        leases::end(state, ctx, machine, Lease::Array { job, attempt });
        close::close(state, ctx, job, closed, &format!("It cannot be run: {}.", cmd.detail));
        return Outcome::DONE;
    }
    returns::give_back(state, ctx, job, attempt);
    leases::end(state, ctx, machine, Lease::Array { job, attempt });
    Outcome::DONE
}

/// A machine has run some tasks of a block that it has. Refused for a block of which as much is known, that it does not have, or that would be whole.
pub(crate) fn block_part(state: &mut State, ctx: &mut Context, machine: MachineId, cmd: &BlockPart) -> Outcome {
    let (job, attempt, block) = (cmd.job, cmd.attempt, cmd.block);
    let Some(row) = state.arrays.rows.get(&job) else { return Refusal::UnknownJob.into() };
    let Some(lease) = state.arrays.leases.get(&(job, attempt)).filter(|lease| lease.machine == machine) else {
        return if row.state.closed() { Refusal::JobClosed } else { Refusal::StaleAttempt }.into();
    };
    let known = state.arrays.parts.get(&(job, block)).copied();
    if remaining::is_reported(state, job, block) || known.is_some_and(|known| known.tasks >= cmd.tasks) {
        return Refusal::AlreadyDone.into();
    }
    let all = row.spec.chunks().tasks_of(block, 1);
    let left = remaining::of(state, job, attempt, block, block.saturating_add(1));
    let has = (lease.first..lease.end).contains(&block) && lease.original().is_none() && !left.is_empty();
    if !has || cmd.tasks == 0 || u64::from(cmd.tasks) >= all || cmd.failed > cmd.tasks {
        return Refusal::BadBlocks.into();
    }
    let before = partial_reports::forget(state, job, block, block.saturating_add(1));
    let part = PartRow {
        machine,
        tasks: cmd.tasks,
        failed: cmd.failed,
        ran_us: cmd.ran_us,
        root: cmd.root,
        records: cmd.records,
        reported_ms: ctx.now_ms,
    };
    state.arrays.parts.insert((job, block), part);
    if let Some(row) = state.arrays.rows.get_mut(&job) {
        row.done = row.done.saturating_add(cmd.tasks.into());
        row.failed = row.failed.saturating_add(cmd.failed.into());
        row.ran_us = row.ran_us.saturating_add(cmd.ran_us);
        row.failures_in_a_row = 0;
    }
    if let Some(lease) = state.arrays.leases.get_mut(&(job, attempt)) {
        lease.since_ms = ctx.now_ms;
    }
    trials::reported(state, job, machine, cmd.tasks.saturating_sub(cmd.failed).into());
    lease::measure(state, ctx.now_ms, job, machine, u64::from(cmd.tasks).saturating_sub(before));
    stealing::reckon(state, ctx.now_ms, job, attempt);
    close_if_done(state, ctx, job);
    Outcome::DONE
}
