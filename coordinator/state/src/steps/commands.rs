//! The handlers of the commands that concern a step-synchronous job after its seeding.

use super::{
    aggregator, checkpoints,
    checks::{self, Recomputation},
    ending, members, progress,
};
use crate::{
    command::{
        FailureReason, TaskFailed,
        steps::{MemberReport, StepCommand},
    },
    context::Context,
    ids::{JobId, MachineId},
    jobs::{DETAIL_BYTES_MAX, submit},
    outcome::{Outcome, Refusal},
    rows::{
        jobs::{JobRow, JobState},
        steps::CheckpointVote,
    },
    state::State,
};

/// Handles a member's report. The refusals are, in order: the job is unknown, the machine is not a
/// member, the job is closed or not running steps, the fencing token is stale, and then those of
/// the kind of report.
pub(crate) fn report(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    cmd: StepCommand,
) -> Outcome {
    let job = cmd.job;
    let recorded = record_report(state, ctx, machine, cmd);
    conclude(state, ctx, job, recorded)
}

fn record_report(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    StepCommand { job, attempt, report }: StepCommand,
) -> Result<(), Refusal> {
    let row = running_job(state, job, machine)?;
    match report {
        MemberReport::CheckpointReached { round, result, endorses, signature, cpu_us } => {
            check_lease(row, machine, attempt)?;
            let record = result.record;
            let vote = CheckpointVote { result, endorses, current: true };
            checkpoints::record(state, ctx, (job, machine), round, vote, cpu_us)?;
            aggregator::record_signature(state, (job, round, record), signature);
        }
        MemberReport::SharesChecked { round, openings, fingerprints, cpu_us } => {
            let report = Recomputation {
                attempt,
                segment: round,
                openings: &openings,
                fingerprints,
                cpu_us,
            };
            checks::judge(state, ctx, (job, machine), &report)?;
        }
        MemberReport::AggregatorLost => {
            check_lease(row, machine, attempt)?;
            aggregator::record_loss(state, ctx.now_ms, job, machine);
        }
        MemberReport::ModelDelivered => {
            check_lease(row, machine, attempt)?;
            if row.state != JobState::Verifying {
                return Err(Refusal::WrongState);
            }
            state.steps.participant_mut(job, machine).ok_or(Refusal::NotAMember)?.delivered = true;
        }
    }
    Ok(())
}

/// Handles a member's report that it cannot continue its lease or one of its checks. Bad data in a
/// lease counts as a vote, so that one machine cannot end a job. Anything else is the member's own
/// failure.
pub(crate) fn task_failed(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    cmd: &TaskFailed,
) -> Outcome {
    let recorded = record_failure(state, ctx, machine, cmd);
    conclude(state, ctx, cmd.job, recorded)
}

fn record_failure(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    cmd: &TaskFailed,
) -> Result<(), Refusal> {
    if cmd.detail.len() > DETAIL_BYTES_MAX {
        return Err(Refusal::DetailTooLong);
    }
    let row = running_job(state, cmd.job, machine)?;
    let is_check = state
        .steps
        .unverified_checks(cmd.job)
        .any(|(_, check)| check.awaited() == Some(machine) && check.attempt == cmd.attempt);
    if !is_check {
        check_lease(row, machine, cmd.attempt)?;
    }
    if !is_check && cmd.reason == FailureReason::BadData && row.state == JobState::Training {
        let participant = state.steps.participant_mut(cmd.job, machine);
        participant.ok_or(Refusal::NotAMember)?.bad_data.get_or_insert_with(|| cmd.detail.clone());
    } else {
        members::fail(state, ctx, cmd.job, machine, &cmd.detail);
    }
    Ok(())
}

/// Cancels a job at its owner's request. Its agreed segments are still checked and paid, and a job
/// whose last segment is agreed can no longer be cancelled.
pub(crate) fn cancel(state: &mut State, ctx: &mut Context, job: JobId, text: &str) -> Outcome {
    let Some((row, _)) = state.training_step_rows(job) else {
        // All other cases are answered as for any training job.
        return submit::cancel_job(state, ctx, job, text);
    };
    if row.round >= row.spec.rounds {
        return Refusal::WrongState.into();
    }
    ending::cut_cancelled(state, ctx, job, text);
    conclude(state, ctx, job, Ok(()))
}

/// Advances a job after a command that was not refused.
fn conclude(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    recorded: Result<(), Refusal>,
) -> Outcome {
    if let Err(refusal) = recorded {
        return refusal.into();
    }
    progress::advance(state, ctx, job);
    Outcome::DONE
}

/// Returns the row of a step-synchronous job that is seeded and open, and has this member.
fn running_job(state: &State, job: JobId, machine: MachineId) -> Result<&JobRow, Refusal> {
    let row = state.jobs.get(&job).ok_or(Refusal::UnknownJob)?;
    row.member(machine).ok_or(Refusal::NotAMember)?;
    if row.state.closed() {
        return Err(Refusal::JobClosed);
    }
    if state.steps.contains(&job) { Ok(row) } else { Err(Refusal::WrongState) }
}

/// Checks that a member's lease has this fencing token and has started.
fn check_lease(row: &JobRow, machine: MachineId, attempt: u32) -> Result<(), Refusal> {
    let mut leases = row.member(machine).into_iter().flat_map(|member| &member.leases);
    let lease = leases.find(|lease| lease.attempt == attempt).ok_or(Refusal::StaleAttempt)?;
    if lease.granted_ms == 0 { Err(Refusal::NotGranted) } else { Ok(()) }
}
