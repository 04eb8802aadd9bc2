//! Failures and timeouts of a training job's tasks.

use super::{DETAIL_BYTES_MAX, FAILURES_MAX, early, failures, false_deltas, language, reduce};
use crate::{
    closing::CloseReason,
    command::{FailureReason, TaskFailed},
    context::Context,
    ids::{JobId, MachineId},
    jobs,
    outcome::{Outcome, Refusal},
    rows::{
        jobs::{JobState, Member, MemberStatus, Stage, Vote},
        time::Timer,
    },
    state::State,
    verdicts,
};

/// Handles a training job's timer: its rental has ended, or a stage has timed out. After the
/// commit, the end of the rental no longer closes the job, because the work is done and
/// verification has its own deadline.
pub(crate) fn on_due(state: &mut State, ctx: &mut Context, job: JobId) {
    let Some(row) = state.jobs.rows.get(&job) else { return };
    let stage_over = row.due_ms <= ctx.now_ms;
    let rental_over = ctx.now_ms > row.rental_end_ms();
    match (row.state, row.stage) {
        (JobState::Seeding | JobState::Training, _)
            if rental_over && !row.is_in_final_reduction() =>
        {
            let text = "Its rental ended before its training was complete.";
            early::end(state, ctx, job, JobState::Expired, CloseReason::Expired, text);
        }
        (JobState::Training, Stage::Reducing) if early::is_abandoned(state, row, ctx.now_ms) => {
            early::abandon_reduction(state, ctx, job);
        }
        (JobState::Training, Stage::Reducing) if stage_over => on_reduce_due(state, ctx, job),
        (JobState::Verifying, _) if stage_over => verdicts::refereed::on_deadline(state, ctx, job),
        (
            JobState::Waiting
            | JobState::Seeding
            | JobState::Training
            | JobState::Challenging
            | JobState::Verifying
            | JobState::Settled
            | JobState::Cancelled
            | JobState::Expired
            | JobState::Failed
            | JobState::Rejected,
            Stage::Reducing | Stage::Computing,
        ) => {}
    }
}

/// Handles the timeout of a training lease or, if no training lease has this token, of a replay
/// lease.
pub(crate) fn on_lease_due(state: &mut State, ctx: &mut Context, job: JobId, attempt: u32) {
    let holder = |member: &Member| {
        let lease = member.leases.iter().find(|of| of.attempt == attempt && of.granted_ms > 0)?;
        Some((member.machine, lease.granted_ms))
    };
    let Some(row) = state.jobs.rows.get(&job) else { return };
    match row.members.iter().find_map(holder) {
        Some(late) => member_late(state, ctx, job, late, "it did not report in time"),
        None => verdicts::on_lease_due(state, ctx, job, attempt),
    }
}

/// Handles the timeout of a reduction by excluding the members that have not reported.
pub(super) fn on_reduce_due(state: &mut State, ctx: &mut Context, job: JobId) {
    let Some(row) = state.jobs.rows.get(&job) else { return };
    let late: Vec<MachineId> =
        row.active().filter(|member| member.vote.is_none()).map(|member| member.machine).collect();
    let allowed_ms = jobs::REDUCE_MS_MAX.saturating_add(language::reduction_ms(row));
    let since_ms = row.due_ms.saturating_sub(allowed_ms);
    if let Some(row) = state.jobs.rows.get_mut(&job) {
        row.due_ms = ctx.now_ms.saturating_add(allowed_ms);
        state.timers.set(row.due_ms, Timer::Job(job));
    }
    for machine in late {
        member_late(
            state,
            ctx,
            job,
            (machine, since_ms),
            "it did not report its reduction in time",
        );
    }
}

/// Handles a machine's report that it cannot run a task. `attempt` 0 refers to a reduction or,
/// during verification, to the opening of a trace.
pub(crate) fn task_failed(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    cmd: &TaskFailed,
) -> Outcome {
    if cmd.detail.len() > DETAIL_BYTES_MAX {
        return Refusal::DetailTooLong.into();
    }
    let Some(row) = state.jobs.rows.get(&cmd.job) else { return Refusal::UnknownJob.into() };
    match row.state {
        JobState::Training => {}
        JobState::Verifying => return verdicts::task_failed(state, ctx, machine, cmd),
        JobState::Waiting | JobState::Seeding | JobState::Challenging => {
            return Refusal::WrongState.into();
        }
        JobState::Settled
        | JobState::Cancelled
        | JobState::Expired
        | JobState::Failed
        | JobState::Rejected => {
            return Refusal::JobClosed.into();
        }
    }
    let Some(member) = row.member(machine) else { return Refusal::NotAMember.into() };
    match row.stage {
        Stage::Reducing if cmd.attempt != 0 || member.status != MemberStatus::Active => {
            Refusal::StaleAttempt.into()
        }
        Stage::Reducing => reduction_failed(state, ctx, machine, cmd),
        // The data were good enough for the initial model, so any failure now is the machine's
        // fault.
        Stage::Computing if member.leases.iter().any(|lease| lease.attempt == cmd.attempt) => {
            member_failed(state, ctx, cmd.job, machine, &cmd.detail);
            Outcome::DONE
        }
        Stage::Computing => Refusal::StaleAttempt.into(),
    }
}

/// Handles a failed reduction. A report of bad data counts as a vote, so that one machine cannot
/// end a job on its own. Any other reason is the machine's own failure.
fn reduction_failed(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    cmd: &TaskFailed,
) -> Outcome {
    match cmd.reason {
        FailureReason::LostInput
        | FailureReason::Internal
        | FailureReason::Crashed
        | FailureReason::Program
        | FailureReason::CannotStart
        | FailureReason::Unreachable => {
            member_failed(state, ctx, cmd.job, machine, &cmd.detail);
            Outcome::DONE
        }
        FailureReason::BadData => {
            let vote = match false_deltas::to_vote(state, cmd) {
                Ok(vote) => vote,
                Err(refusal) => return refusal.into(),
            };
            let Some(member) =
                state.jobs.rows.get_mut(&cmd.job).and_then(|row| row.member_mut(machine))
            else {
                return Refusal::NotAMember.into();
            };
            match &member.vote {
                Some(Vote::BadData(_) | Vote::FalseDelta(..)) => return Outcome::DONE,
                Some(Vote::Made(_) | Vote::Read(..)) => return Refusal::AlreadyDone.into(),
                None => member.vote = Some(vote),
            }
            ctx.notify_machine(machine);
            ctx.schedule_machine(machine);
            reduce::decide(state, ctx, cmd.job);
            Outcome::DONE
        }
    }
}

/// Handles a member that has missed the deadline of work that began at `since_ms`. That is not its
/// failure if the coordinators have refused checkpoints meanwhile, so it then only leaves this round.
fn member_late(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    (machine, since_ms): (MachineId, u64),
    reason: &str,
) {
    if !state.have_trainings_stalled_since(since_ms) {
        return member_failed(state, ctx, job, machine, reason);
    }
    let text = format!(
        "Machine {machine} could not report in job {job}, because the coordinators' artifact stores were full."
    );
    ctx.event("job.store_full", job, text);
    failures::exclude(state, ctx, job, machine, MemberStatus::Lost);
    failures::advance(state, ctx, job);
}

/// Records a member's own failure. The member is excluded from this round, and permanently after
/// several failures.
fn member_failed(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    machine: MachineId,
    reason: &str,
) {
    let Some(member) = state.jobs.rows.get_mut(&job).and_then(|row| row.member_mut(machine)) else {
        return;
    };
    member.failures = member.failures.saturating_add(1);
    let status =
        if member.failures >= FAILURES_MAX { MemberStatus::Left } else { MemberStatus::Lost };
    ctx.event(
        "job.machine_failed",
        job,
        format!("Machine {machine} failed in job {job}: {reason}."),
    );
    failures::exclude(state, ctx, job, machine, status);
    failures::advance(state, ctx, job);
}
