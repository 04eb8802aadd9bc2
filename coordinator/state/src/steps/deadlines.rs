//! The deadlines of a step-synchronous job. They are derived from its rows, and the job has one
//! timer, for the earliest of them.
//!
//! The deadlines are generous, because they only catch a machine or coordinator that is connected
//! but makes no progress. A lost session is noticed much sooner.

use super::{billing, objections, tables::CheckKey};
use crate::{
    ids::{JobId, MachineId},
    jobs::language::{LINK_BYTES_PER_MS, reward_wait_ms},
    leases::{self, LEASE_MS_MAX},
    rows::{
        jobs::{JobRow, JobState, Member},
        steps::{Participant, ShareCheck, StepRow},
        time::Timer,
    },
    state::State,
};
use matrixai_protocol::steps::UNVERIFIED_SEGMENTS_MAX;

/// The size of a checkpoint per trainable parameter: the weight and AdamW's two moments.
const CHECKPOINT_BYTES: u64 = 12;
/// A bound on the coded size of a share and a total together, per trainable parameter.
const STEP_BYTES: u64 = 4;
/// The number of segments for which a check may wait. It runs only while its verifier is idle,
/// which the verifier is at the latest when training may not run further ahead.
const CHECK_SEGMENTS: u64 = UNVERIFIED_SEGMENTS_MAX as u64 + 1;
/// The number of verifiers in turn that the checks of a job that was cut have time for.
const CLOSING_ELECTIONS: u64 = 3;
/// The time for delivering a model in addition to the time that its transfers take, in ms.
const DELIVERY_MARGIN_MS: u64 = 600_000;

/// The event that is overdue when a deadline passes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Overdue {
    /// A member has not reported a checkpoint that others have reported.
    Report(MachineId),
    /// A verifier has not reported a check.
    Check(MachineId),
    /// No member has reported the next checkpoint.
    Checkpoint,
    /// The rental has ended.
    Rental,
    /// The segments of a job that was cut have not all been verified.
    Verification,
    /// The final artifacts have not been delivered.
    Delivery,
}

/// Returns the time for transferring this many bytes per trainable parameter, in ms.
fn transfer_ms(row: &JobRow, bytes_per_parameter: u64) -> u64 {
    row.spec.parameters().saturating_mul(bytes_per_parameter) / LINK_BYTES_PER_MS
}

/// Returns the time allowed for one checkpoint, in ms. It suffices for the second fastest computing
/// member to download everything that it needs and to compute the whole segment alone, in case the
/// fastest one stalls, and to wait for the buyer's rewards.
fn segment_ms(row: &JobRow, steps: &StepRow) -> u64 {
    let computing = steps.active(row).filter(|(_, participant)| participant.computes);
    let mut speeds: Vec<u64> = computing.map(|(member, _)| member.speed_matched).collect();
    speeds.sort_unstable();
    let speed = speeds.iter().rev().take(2).min().copied().unwrap_or(0);
    let start_bytes = row.spec.language().map_or(0, |language| language.start_bytes());
    let step_bytes = u64::from(row.spec.steps_per_round).saturating_mul(STEP_BYTES);
    leases::lease_ms(row.spec.deadline_ops(), speed)
        .saturating_add(start_bytes.saturating_add(row.spec.dataset_bytes) / LINK_BYTES_PER_MS)
        .saturating_add(transfer_ms(row, step_bytes.saturating_add(CHECKPOINT_BYTES)))
        .saturating_add(reward_wait_ms(&row.spec).into())
}

/// Returns whether the rental has room for one more segment.
pub(super) fn has_time_for_segment(now_ms: u64, row: &JobRow, steps: &StepRow) -> bool {
    now_ms.saturating_add(segment_ms(row, steps)) <= row.rental_end_ms()
}

/// Returns the time allowed for a check, in ms, if its verifier has this many tokens to recompute
/// in all of its checks.
pub(super) fn check_ms(row: &JobRow, steps: &StepRow, verifier: &Member, tokens: u64) -> u64 {
    let ops = row.spec.as_in_f32(billing::operations(&row.spec, tokens));
    let own_ms = leases::lease_ms(ops, verifier.speed_matched);
    segment_ms(row, steps).saturating_mul(CHECK_SEGMENTS).saturating_add(own_ms)
}

/// Returns the time allowed for the remaining checks of a job that is cut now, in ms.
pub(super) fn closing_ms(row: &JobRow, steps: &StepRow) -> u64 {
    let check_ms = segment_ms(row, steps).saturating_mul(CHECK_SEGMENTS.saturating_add(1));
    check_ms.saturating_mul(CLOSING_ELECTIONS).min(LEASE_MS_MAX)
}

/// Returns the time allowed for delivering the final artifacts, in ms. It suffices for two members
/// in turn to upload two checkpoints.
pub(super) fn delivery_ms(row: &JobRow) -> u64 {
    transfer_ms(row, 4 * CHECKPOINT_BYTES).saturating_add(DELIVERY_MARGIN_MS).min(LEASE_MS_MAX)
}

/// Returns the earliest deadline of an open job, as a ledger time in ms.
pub(super) fn earliest(state: &State, now_ms: u64, job: JobId) -> Option<(u64, Overdue)> {
    let (row, steps) = state.step_rows(job).filter(|(row, _)| !row.state.closed())?;
    // A dispute has its own clocks, and the job's deadlines start again after the verdict.
    if state.disputes.delay(job) {
        return Some((now_ms.saturating_add(leases::LEASE_MS_MIN), Overdue::Checkpoint));
    }
    // The deadlines start again whenever such a job advances, which is before the shortest one passes.
    if objections::awaits_absent_defender(state, now_ms, job) {
        return Some((now_ms.saturating_add(leases::LEASE_MS_MIN / 2), Overdue::Checkpoint));
    }
    if row.state == JobState::Verifying {
        return Some((steps.closing_ms?, Overdue::Delivery));
    }
    let end = match steps.closing_ms {
        Some(due_ms) => (due_ms, Overdue::Verification),
        // A rental counts as expired only after its end time.
        None => (row.rental_end_ms().saturating_add(1), Overdue::Rental),
    };
    let checks = state
        .steps
        .unverified_checks(job)
        .filter_map(|(_, check)| Some((check.due_ms, Overdue::Check(check.awaited()?))));
    checks.chain(earliest_report(state, now_ms, row, steps)).chain([end]).min()
}

/// Returns the earliest deadline for reporting a checkpoint. A member is late only if another one
/// has shown that the checkpoint could be reached.
fn earliest_report(
    state: &State,
    now_ms: u64,
    row: &JobRow,
    steps: &StepRow,
) -> Option<(u64, Overdue)> {
    let next = state.steps.next_checkpoint(row.id);
    let reported = |round, member: &Member| state.steps.has_reported(row.id, round, member.machine);
    let reached = row.active().any(|member| reported(next, member));
    let reachable =
        next <= row.spec.rounds.min(steps.verified.saturating_add(UNVERIFIED_SEGMENTS_MAX));
    let allowed_ms = segment_ms(row, steps);
    let deadline = |(member, participant): (&Member, &Participant)| {
        let overdue = if (steps.verified.saturating_add(1)..next)
            .any(|round| !reported(round, member))
            || (reached && !reported(next, member))
        {
            Overdue::Report(member.machine)
        } else if reachable && !reached {
            Overdue::Checkpoint
        } else {
            return None;
        };
        let started = member.leases.iter().any(|lease| lease.granted_ms > 0);
        let since_ms =
            if started { participant.reported_ms.max(steps.progress_ms) } else { now_ms };
        Some((since_ms.saturating_add(allowed_ms), overdue))
    };
    steps.active(row).filter_map(deadline).min()
}

/// Moves a job's timer to its earliest deadline.
pub(super) fn arm(state: &mut State, now_ms: u64, job: JobId) {
    let Some((due_ms, _)) = earliest(state, now_ms, job) else { return };
    let Some(row) = state.jobs.get_mut_for_steps(&job) else { return };
    let previous_ms = std::mem::replace(&mut row.due_ms, due_ms);
    state.timers.cancel(previous_ms, Timer::Job(job));
    state.timers.set(due_ms, Timer::Job(job));
}

/// Restarts the time for the remaining checks of a refereed job that was cut, after a member has missed
/// a deadline. A buyer's accomplices could otherwise use up that time in turn, and leave the last
/// segments unpaid. Each member can fail only a few times.
pub(super) fn extend_closing(state: &mut State, now_ms: u64, job: JobId) {
    let rows = state.training_step_rows(job).filter(|_| state.is_refereed(job));
    let Some((row, steps)) = rows else { return };
    let latest_ms = row.rental_end_ms().saturating_add(LEASE_MS_MAX);
    let due_ms = now_ms.saturating_add(closing_ms(row, steps)).min(latest_ms);
    if let Some(steps) = state.steps.rows.get_mut(&job) {
        steps.closing_ms = steps.closing_ms.map(|before_ms| before_ms.max(due_ms));
    }
}

/// Starts all deadlines of a job again, except for the end of its rental.
pub(super) fn restart(state: &mut State, now_ms: u64, job: JobId) {
    let Some((row, steps)) = state.step_rows(job) else { return };
    let due = |(key, check): (CheckKey, &ShareCheck)| {
        let tokens = billing::checked_tokens(&row.spec, key.1, &check.work);
        Some((
            key,
            now_ms.saturating_add(check_ms(row, steps, row.member(check.awaited()?)?, tokens)),
        ))
    };
    let checks: Vec<_> = state.steps.unverified_checks(job).filter_map(due).collect();
    let closing_ms =
        if row.state == JobState::Verifying { delivery_ms(row) } else { closing_ms(row, steps) };
    for (key, due_ms) in checks {
        if let Some(check) = state.steps.checks.get_mut(&key) {
            check.due_ms = check.due_ms.max(due_ms);
        }
    }
    if let Some(steps) = state.steps.rows.get_mut(&job) {
        (steps.progress_ms, steps.closing_ms) =
            (now_ms, steps.closing_ms.and(Some(now_ms.saturating_add(closing_ms))));
    }
}
