//! The dismissal of members, and the rollback of training to the last verified checkpoint.

use super::{aggregator, ending, members};
use crate::{
    closing::CloseReason,
    context::Context,
    disputes::vote,
    ids::{JobId, MachineId},
    rows::jobs::{JobState, MemberStatus},
    state::State,
};

/// The number of consecutive rollbacks without a conviction or a newly verified segment at which a
/// job ends with its verified segments.
pub const UNDECIDED_ROLLBACKS_MAX: u32 = 3;

/// The reason for a rollback, which determines what changes before training is repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RollbackCause {
    /// A member has lost a dispute or a vote about a result that the training relies on.
    Conviction,
    /// The aggregator may be at fault, and is replaced.
    Aggregator,
    /// A check cannot be decided, so the job recruits a member of a further owner.
    Dispute,
    /// No result has a majority. The aggregator is replaced, and a further owner breaks the tie.
    Disagreement,
    /// No member has reached the next checkpoint, so the aggregator is replaced.
    Stall,
}

/// Excludes a member that has lost a dispute or a vote. The job pays it nothing.
pub(crate) fn dismiss(state: &mut State, ctx: &mut Context, job: JobId, machine: MachineId) {
    if let Some(steps) = state.steps.rows.get_mut(&job) {
        (steps.undecided_rollbacks, steps.members_wanted) = (0, members::OWNERS_MIN);
    }
    members::exclude(state, ctx, job, machine, MemberStatus::Guilty);
}

/// Dismisses a member that has lost a vote.
pub(super) fn outvote(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    machine: MachineId,
    reason: &str,
) {
    vote::announce(ctx, job, machine, reason);
    dismiss(state, ctx, job, machine);
}

/// Discards everything after the last verified checkpoint and ends all leases, so that the members
/// start again from there. A job that was cut, or that keeps rolling back, ends there instead.
/// `text` is a sentence that explains the rollback.
pub(super) fn roll_back(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    cause: RollbackCause,
    text: &str,
) {
    use RollbackCause::{Aggregator, Conviction, Disagreement, Dispute, Stall};
    let owners = state.jobs.get(&job).map_or(0, |row| members::active_owners(state, row));
    let Some((row, steps)) = state.step_rows_mut(job) else { return };
    if cause != Conviction {
        steps.undecided_rollbacks = steps.undecided_rollbacks.saturating_add(1);
    }
    if steps.closing_ms.is_some() || steps.undecided_rollbacks >= UNDECIDED_ROLLBACKS_MAX {
        let unpaid = match cause {
            Conviction => (JobState::Rejected, CloseReason::ProofRejected),
            Aggregator | Dispute => (JobState::Rejected, CloseReason::Undecided),
            Disagreement | Stall => (JobState::Failed, CloseReason::Undecided),
        };
        if steps.verified == 0 && unpaid.0 == JobState::Rejected {
            row.accepted = Some(false);
        }
        return ending::cut_to_verified(state, ctx, job, unpaid, text);
    }
    if matches!(cause, Dispute | Disagreement) {
        let wanted = owners.saturating_add(1);
        steps.members_wanted = wanted.clamp(members::OWNERS_MIN, members::ACTIVE_MAX);
    }
    (steps.epoch, steps.progress_ms) = (steps.epoch.saturating_add(1), ctx.now_ms);
    let step = row.spec.steps_before(steps.verified);
    ctx.event("job.rolled_back", job, format!("{text} Job {job} returns to step {step}."));
    let active: Vec<MachineId> = row.active().map(|member| member.machine).collect();
    ending::discard_unverified(state, ctx, job);
    if cause == Conviction {
        discard_initial_checkpoint(state, job);
    }
    for machine in active {
        members::end_lease(state, ctx, job, machine);
    }
    if matches!(cause, Aggregator | Disagreement | Stall) {
        aggregator::replace(state, ctx, job);
    }
}

/// Discards checkpoint 0 if no segment has been verified. Accomplices may have agreed on a false one
/// while an honest member was absent, which would then fail whenever it reports the correct one.
fn discard_initial_checkpoint(state: &mut State, job: JobId) {
    if state.steps.get(&job).is_some_and(|steps| steps.verified == 0) {
        state.steps.agreed.remove(&(job, 0));
        state.steps.remove_votes(job, |_, _, _| true);
        state.jobs.remove_model(job, 0);
    }
}
