//! Tasks of trainings that fail, or are not done in time.

use super::{DETAIL_BYTES_MAX, FAILURES_MAX, close, early, failures, false_deltas, language, reduce};
use crate::{
    closing::CloseReason,
    command::{FailureReason, TaskFailed},
    context::Context,
    ids::{JobId, MachineId},
    jobs,
    outcome::{Outcome, Refusal},
    rows::{
        jobs::{JobState, Stage, Standing, TrainLease, Vote},
        time::Timer,
    },
    state::State,
    verdicts,
};

/// Something of a job is due: its rent is over, or a stage has taken long enough. After the commit the rent no longer
/// ends a job: the work is done, and verification has its own limit.
pub(crate) fn on_due(state: &mut State, ctx: &mut Context, job: JobId) {
    let Some(row) = state.jobs.rows.get(&job) else { return };
    let stage_over = row.due_ms <= ctx.now_ms;
    let rent_over = ctx.now_ms > row.rent_end_ms();
    match (row.state, row.stage) {
        (JobState::Seeding | JobState::Training, _) if rent_over && !row.is_all_but_made() => {
            let text = "Its rent ended before it was trained.";
            early::end(state, ctx, job, JobState::Expired, CloseReason::Expired, text);
        }
        (JobState::Training, Stage::Reducing) if stage_over => on_reduce_due(state, ctx, job),
        (JobState::Verifying, _) if stage_over => {
            close::close(state, ctx, job, JobState::Failed, CloseReason::Undecided, "It was not verified in time.");
        }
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

/// A lease of a job has taken too long: a training lease's, else a replay's.
pub(crate) fn on_lease_due(state: &mut State, ctx: &mut Context, job: JobId, attempt: u32) {
    let holds = |leases: &[TrainLease]| leases.iter().any(|lease| lease.attempt == attempt && lease.granted_ms > 0);
    let Some(row) = state.jobs.rows.get(&job) else { return };
    let late = row.members.iter().find(|member| holds(&member.leases)).map(|member| member.machine);
    match late {
        Some(machine) => failed(state, ctx, job, machine, "it did not report in time"),
        None => verdicts::on_lease_due(state, ctx, job, attempt),
    }
}

/// The reduction has taken long enough: members that have not reported are left out of it.
pub(super) fn on_reduce_due(state: &mut State, ctx: &mut Context, job: JobId) {
    let Some(row) = state.jobs.rows.get(&job) else { return };
    let silent: Vec<MachineId> =
        row.active().filter(|member| member.vote.is_none()).map(|member| member.machine).collect();
    if let Some(row) = state.jobs.rows.get_mut(&job) {
        row.due_ms = ctx.now_ms.saturating_add(jobs::REDUCE_MS_MAX).saturating_add(language::reduction_ms(row));
        state.timers.set(row.due_ms, Timer::Job(job));
    }
    for machine in silent {
        failed(state, ctx, job, machine, "it did not report its reduction in time");
    }
}

/// A machine says that it cannot do a task. `attempt` 0 is a reduction or, while verifying, an opening.
pub(crate) fn task_failed(state: &mut State, ctx: &mut Context, machine: MachineId, cmd: &TaskFailed) -> Outcome {
    if cmd.detail.len() > DETAIL_BYTES_MAX {
        return Refusal::DetailTooLong.into();
    }
    let Some(row) = state.jobs.rows.get(&cmd.job) else { return Refusal::UnknownJob.into() };
    match row.state {
        JobState::Training => {}
        JobState::Verifying => return verdicts::failed(state, ctx, machine, cmd),
        JobState::Waiting | JobState::Seeding | JobState::Challenging => return Refusal::WrongState.into(),
        JobState::Settled | JobState::Cancelled | JobState::Expired | JobState::Failed | JobState::Rejected => {
            return Refusal::JobClosed.into();
        }
    }
    let Some(member) = row.member(machine) else { return Refusal::NotAMember.into() };
    match row.stage {
        Stage::Reducing if cmd.attempt != 0 || member.standing != Standing::Active => Refusal::StaleAttempt.into(),
        Stage::Reducing => reduction_failed(state, ctx, machine, cmd),
        // The data were good enough for the first model, so whatever fails now is the machine's own affair.
        Stage::Computing if member.leases.iter().any(|lease| lease.attempt == cmd.attempt) => {
            failed(state, ctx, cmd.job, machine, &cmd.detail);
            Outcome::DONE
        }
        Stage::Computing => Refusal::StaleAttempt.into(),
    }
}

/// Bad data are a vote, so that one machine cannot end a job by a word; anything else is the machine's own failure.
fn reduction_failed(state: &mut State, ctx: &mut Context, machine: MachineId, cmd: &TaskFailed) -> Outcome {
    match cmd.reason {
        FailureReason::LostInput
        | FailureReason::Internal
        | FailureReason::Crashed
        | FailureReason::Program
        | FailureReason::CannotStart => {
            failed(state, ctx, cmd.job, machine, &cmd.detail);
            Outcome::DONE
        }
        FailureReason::BadData => {
            let vote = match false_deltas::complaint(state, cmd) {
                Ok(vote) => vote,
                Err(refusal) => return refusal.into(),
            };
            let Some(member) = state.jobs.rows.get_mut(&cmd.job).and_then(|row| row.member_mut(machine)) else {
                return Refusal::NotAMember.into();
            };
            match &member.vote {
                Some(Vote::BadData(_) | Vote::FalseDelta(..)) => return Outcome::DONE,
                Some(Vote::Made(_) | Vote::Read(..)) => return Refusal::AlreadyDone.into(),
                None => member.vote = Some(vote),
            }
            ctx.owed(machine);
            ctx.look_for_work(machine);
            reduce::decide(state, ctx, cmd.job);
            Outcome::DONE
        }
    }
}

/// A member failed by its own fault: set aside for this round, after a few times for good.
fn failed(state: &mut State, ctx: &mut Context, job: JobId, machine: MachineId, why: &str) {
    let Some(member) = state.jobs.rows.get_mut(&job).and_then(|row| row.member_mut(machine)) else { return };
    member.failures = member.failures.saturating_add(1);
    let standing = if member.failures >= FAILURES_MAX { Standing::Left } else { Standing::Lost };
    ctx.event("job.machine_failed", job, format!("Machine {machine} failed in job {job}: {why}."));
    failures::set_aside(state, ctx, job, machine, standing);
    failures::advance(state, ctx, job);
}
