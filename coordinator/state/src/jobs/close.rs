//! Closing a training job. A job closes exactly once, and afterwards holds no machines, leases or
//! money.

use super::in_house;
use crate::{
    accounting::work,
    arrays::member_limits,
    blocks::receipts,
    closing::CloseReason,
    context::Context,
    disputes::turns,
    earning,
    ids::{JobId, MachineId},
    leases,
    ledger::job_holds,
    limits,
    market::{book, release},
    records::queue,
    reliability,
    rows::jobs::{JobState, RollbackRow},
    state::State,
    verdicts::payments,
};
use std::collections::BTreeSet;

/// Closes a job: refunds the rest of its hold, releases its machines and ends its leases. Payments
/// must be made before this. `text` is the explanation for users, and is stored in the job's row.
///
/// A job that would end unpaid after a rollback is rejected instead, as it would have been without one.
pub(crate) fn close(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    to: JobState,
    reason: CloseReason,
    text: &str,
) {
    if !matches!(to, JobState::Settled | JobState::Rejected)
        && let Some(cause) = pay_checked_work(state, ctx, job)
    {
        let text = format!("{cause} {text}");
        return close(state, ctx, job, JobState::Rejected, CloseReason::ProofRejected, &text);
    }
    let Some(row) = state.jobs.rows.get_mut(&job).filter(|row| !row.state.closed()) else { return };
    row.state = to;
    row.closed = Some(reason);
    row.reason = text.to_owned();
    row.closed_ms = ctx.now_ms;
    let owner = row.owner;
    for member in &mut row.members {
        member.leases.clear();
        member.vote = None;
    }
    let members: Vec<MachineId> = row.members.iter().map(|member| member.machine).collect();
    let verifiers = state.replays_of(job).filter_map(|replay| replay.verifier);
    let busy: BTreeSet<MachineId> = members.iter().copied().chain(verifiers).collect();
    turns::drop_all(state, ctx, job);
    if !state.is_in_house(job) {
        reliability::job_closed(state, job);
    }
    let usage = state.jobs.get(&job).map(|row| work::of_training(state, row)).unwrap_or_default();
    work::record(state, usage);
    in_house::on_closed(state, ctx, job);
    member_limits::set_active(state, job, false);
    member_limits::on_freed(state, job);
    earning::job_closed(state, job);
    limits::closed(state, owner);
    book::end_order(state, job.into());
    job_holds::refund(state, ctx, job);
    receipts::job_closed(state, job);
    queue::job_closed(state, job);
    release::release_machines(state, ctx, job, &members);
    for machine in busy {
        leases::end_all(state, ctx, machine, job);
    }
    announce(ctx, job, to, text);
}

/// Pays the work that preceded a job's latest rollback, because the job is ending without a proof. Returns
/// the reason for that rollback, or `None` if the job has had none.
fn pay_checked_work(state: &mut State, ctx: &mut Context, job: JobId) -> Option<String> {
    let RollbackRow { reason, checked_ms, .. } = state.jobs.rollbacks.get(&job)?.clone();
    let row = state.jobs.rows.get_mut(&job).filter(|row| !row.state.closed())?;
    for (member, checked_ms) in row.members.iter_mut().zip(checked_ms) {
        member.unpaid_ms = member.trained_ms.saturating_sub(checked_ms);
    }
    row.accepted = Some(false);
    payments::pay(state, ctx, job);
    Some(reason)
}

fn announce(ctx: &mut Context, job: JobId, to: JobState, text: &str) {
    let kind = match to {
        JobState::Settled => "job.settled",
        JobState::Cancelled => "job.cancelled",
        JobState::Expired => "job.expired",
        JobState::Rejected => "job.rejected",
        JobState::Failed
        | JobState::Waiting
        | JobState::Seeding
        | JobState::Training
        | JobState::Challenging
        | JobState::Verifying => "job.failed",
    };
    let suffix = if text.is_empty() { String::new() } else { format!(" {text}") };
    ctx.event(kind, job, format!("Job {job} is {}.{suffix}", to.as_str()));
}

/// Expires a job whose order has left the order book without being matched.
pub(crate) fn order_lapsed(state: &mut State, ctx: &mut Context, job: JobId) {
    let text = "No machines that fit its order were offered in time.";
    close(state, ctx, job, JobState::Expired, CloseReason::Expired, text);
}
