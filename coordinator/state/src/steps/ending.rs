//! The end of a step-synchronous job: cutting it short, committing its checkpoint chain, the
//! delivery of its model, and its settlement.

use super::{billing, checkpoints, deadlines, members};
use crate::{
    closing::CloseReason,
    context::Context,
    disputes::turns,
    ids::{Hash, JobId},
    jobs::{close, language},
    rows::jobs::{Accuracy, JobState},
    state::State,
    verdicts::payments,
};
use matrixai_protocol::training::merkle_root;

/// The state and the reason with which a job closes if it ends without a segment to pay for.
pub(super) type Unpaid = (JobState, CloseReason);

/// Closes a job, and deletes the reports that only an open job needs.
pub(super) fn close_job(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    (to, reason): Unpaid,
    text: &str,
) {
    state.steps.remove_votes(job, |_, _, _| true);
    state.steps.remove_signed(job, 0..=u32::MAX);
    close::close(state, ctx, job, to, reason, text);
}

/// Cuts a job to its agreed segments, which are still checked and paid. Without this rule, a buyer
/// could cancel just before the end and get nearly all of the training for free.
pub(super) fn cut(state: &mut State, ctx: &mut Context, job: JobId, unpaid: Unpaid, text: &str) {
    let agreed = state.steps.next_checkpoint(job).saturating_sub(1);
    cut_at(state, ctx, (job, agreed), unpaid, text);
}

/// Cuts a job to the segments that are agreed or that a member has completed. Every member receives
/// the steps, so a buyer's accomplice could otherwise keep them free by withholding its reports.
pub(super) fn cut_to_reported(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    unpaid: Unpaid,
    text: &str,
) {
    match checkpoints::last_reported(state, job) {
        Some(reported) => cut_at(state, ctx, (job, reported), unpaid, text),
        None => cut(state, ctx, job, unpaid, text),
    }
}

/// Cuts a job that is cancelled. A job with the buyer's rewards first completes its current segment, if
/// its rental has room for that. A buyer could otherwise keep the machines waiting, and then cancel just
/// before the time limit at which they would be paid.
pub(super) fn cut_cancelled(state: &mut State, ctx: &mut Context, job: JobId, text: &str) {
    let (unpaid, next) =
        ((JobState::Cancelled, CloseReason::Buyer), state.steps.next_checkpoint(job));
    let current = state.step_rows(job).and_then(|(row, steps)| {
        let completes = language::reward_wait_ms(&row.spec) > 0
            && next > 0
            && (steps.closing_ms.is_some()
                || deadlines::has_time_for_segment(ctx.now_ms, row, steps));
        let current =
            checkpoints::last_reported(state, job).map_or(next, |of| of.saturating_add(1));
        completes.then_some(current.min(row.spec.rounds))
    });
    match current {
        Some(last) => cut_at(state, ctx, (job, last), unpaid, text),
        None => cut_to_reported(state, ctx, job, unpaid, text),
    }
}

/// Makes a checkpoint the last one of a job.
fn cut_at(
    state: &mut State,
    ctx: &mut Context,
    (job, last): (JobId, u32),
    unpaid: Unpaid,
    text: &str,
) {
    if last == 0 {
        return close_job(state, ctx, job, unpaid, text);
    }
    state.steps.remove_votes(job, |round, _, _| round > last);
    let Some((row, steps)) = state.step_rows_mut(job) else { return };
    let due_ms = ctx.now_ms.saturating_add(deadlines::closing_ms(row, steps));
    steps.closing_ms.get_or_insert(due_ms);
    let wanted = state.jobs.cut(job, last, text);
    if last < wanted {
        let text =
            format!("{text} The {last} complete segments of {wanted} will be proven and paid.");
        ctx.event("job.cut", job, text);
    }
    commit_if_verified(state, ctx, job);
}

/// Discards a job's unverified segments, and ends it with the verified ones.
pub(super) fn cut_to_verified(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    unpaid: Unpaid,
    text: &str,
) {
    discard_unverified(state, ctx, job);
    cut(state, ctx, job, unpaid, text);
}

/// Deletes everything that follows a job's last verified checkpoint. None of it has been billed.
pub(super) fn discard_unverified(state: &mut State, ctx: &mut Context, job: JobId) {
    turns::supersede_all(state, ctx, job);
    state.steps.remove_signed(job, 0..=u32::MAX);
    let Some(verified) = state.steps.get(&job).map(|steps| steps.verified) else { return };
    let next = state.steps.next_checkpoint(job);
    // Checkpoint 0 counts as verified even before it is agreed, but the votes on it are then void.
    state.steps.remove_votes(job, |round, _, _| round > verified || round >= next);
    for round in verified.saturating_add(1)..next {
        state.steps.agreed.remove(&(job, round));
    }
    let checks: Vec<_> =
        state.steps.unverified_checks(job).map(|(key, check)| (key, check.work)).collect();
    for (key, work) in checks {
        state.steps.checks.remove(&key);
        state.steps.rechecks.remove(&key);
        state.steps.objections.remove(&key);
        let row = state.jobs.get_mut_for_steps(&job);
        if let Some(member) = row.and_then(|row| row.member_mut(work.machine)) {
            member.tasks = member.tasks.saturating_sub(work.examples);
        }
    }
    state.jobs.truncate_chain(job, verified);
}

/// Commits the checkpoint chain once its last segment is verified. The members must then deliver
/// the model, which until now only they have.
pub(super) fn commit_if_verified(state: &mut State, ctx: &mut Context, job: JobId) {
    if state.training_step_rows(job).is_none_or(|(row, steps)| steps.verified < row.spec.rounds) {
        return;
    }
    let leaves: Vec<Hash> = state.rounds_of(job).map(|round| round.leaf).collect();
    let Some((row, steps)) = state.step_rows_mut(job) else { return };
    (row.state, row.root) = (JobState::Verifying, Some(merkle_root(&leaves)));
    row.reason.clear();
    steps.closing_ms = Some(ctx.now_ms.saturating_add(deadlines::delivery_ms(row)));
    let text = format!("Job {job} is trained; its chain of {} models is committed.", leaves.len());
    ctx.event("job.committed", job, text);
}

/// Settles a job once members of two owners, or of its only active one, have confirmed the delivery.
pub(super) fn settle_if_delivered(state: &mut State, ctx: &mut Context, job: JobId) {
    let active = state.jobs.get(&job).map_or(0, |row| members::active_owners(state, row));
    settle_if_confirmed(state, ctx, job, active.clamp(1, members::OWNERS_MIN));
}

/// Settles a job if members of at least `needed` owners have confirmed the delivery.
pub(super) fn settle_if_confirmed(state: &mut State, ctx: &mut Context, job: JobId, needed: u32) {
    let Some((row, steps)) = state.step_rows(job) else { return };
    let all = row.members.iter().zip(&steps.participants);
    let confirming = all.filter(|(_, participant)| participant.delivered).map(|(member, _)| member);
    if row.state != JobState::Verifying
        || state.disputes.delay(job)
        || members::owner_count(state, row.id, confirming) < needed
    {
        return;
    }
    let Some(row) = state.jobs.get_mut_for_steps(&job) else { return };
    row.accepted = Some(true);
    // A language model has no accuracy, which a settled job shows as a count of no rows.
    row.accuracy = Some(Accuracy { first_correct: 0, last_correct: 0, total: 0 });
    payments::pay(state, ctx, job);
    billing::credit(state, ctx, job);
    close_job(state, ctx, job, (JobState::Settled, CloseReason::Completed), "");
}
