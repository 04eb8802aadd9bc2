//! Training jobs that end before their last round, because the owner cancels them or their rental
//! ends.
//!
//! The job is truncated to its complete rounds, which are proven and paid as usual. The machines
//! lose only the incomplete round, because none of it can be proven, and a job without a complete
//! round pays nothing. Without this rule, a buyer could cancel one round before the end and get
//! nearly all of the training for free.

use super::close;
use crate::{
    closing::CloseReason,
    context::Context,
    ids::{JobId, MachineId},
    leases,
    rows::{
        jobs::{JobRow, JobState, MemberStatus, Stage},
        time::Timer,
    },
    state::State,
    verdicts::commitment,
};

/// The time for which a job that is ending waits for a member to return and finish its last
/// reduction, in ms.
const RETURN_MS_MAX: u64 = 3_600_000;

impl JobRow {
    /// Returns whether the last round has been computed and only its reduction remains.
    pub(crate) fn is_in_final_reduction(&self) -> bool {
        self.state == JobState::Training
            && self.stage == Stage::Reducing
            && self.round >= self.spec.rounds
    }
}

/// Ends an unfinished training job. The job is truncated to its complete rounds or, if there are
/// none, closed with the given state and reason.
pub(super) fn end(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    to: JobState,
    reason: CloseReason,
    text: &str,
) {
    let Some(row) = state.jobs.rows.get(&job) else { return };
    // In both stages, the current round number equals the number of complete rounds.
    let complete = if row.state == JobState::Training { row.round } else { 0 };
    if complete == 0 {
        return close::close(state, ctx, job, to, reason, text);
    }
    let stage = row.stage;
    let wanted = state.jobs.cut(job, complete, text);
    ctx.event(
        "job.cut",
        job,
        format!("{text} The {complete} complete rounds of {wanted} will be proven and paid."),
    );
    match stage {
        // The job's machines finish combining the current round's weight updates, which produces
        // the final model.
        Stage::Reducing => {}
        Stage::Computing => {
            drop_round(state, ctx, job, complete);
            commitment::commit(state, ctx, job);
        }
    }
}

/// Returns whether a job that was cancelled, or whose rental has ended, has waited long enough for
/// any member to finish its last reduction. The wait begins anew with each verdict, because a paused
/// member may have had to play until then.
pub(super) fn is_abandoned(state: &State, row: &JobRow, now_ms: u64) -> bool {
    let is_ending = now_ms > row.rental_end_ms() || state.jobs.cuts.contains(&row.id);
    if !is_ending || !row.is_in_final_reduction() || row.active().next().is_some() {
        return false;
    }
    let absent = row.members.iter().filter(|member| member.status == MemberStatus::Lost);
    let seen_ms = absent.filter_map(|member| Some(state.machines.get(&member.machine)?.seen_ms));
    // A member must not prolong the wait forever by reconnecting.
    let left_ms = seen_ms.max().unwrap_or(0).min(row.rental_end_ms());
    let since_ms = state.disputes.in_job(row.id).map(|of| of.decided_ms).fold(left_ms, u64::max);
    !state.disputes.delay(row.id) && now_ms > since_ms.saturating_add(RETURN_MS_MAX)
}

/// Truncates a job to the newest model in its chain, because no member is left to reduce the round
/// that follows it. A job that has only its initial model fails unpaid.
pub(super) fn abandon_reduction(state: &mut State, ctx: &mut Context, job: JobId) {
    let text = "None of its machines returned to complete its last round.";
    let Some(row) = state.jobs.rows.get_mut(&job) else { return };
    (row.stage, row.round) = (Stage::Computing, row.round.saturating_sub(1));
    end(state, ctx, job, JobState::Failed, CloseReason::ProviderLost, text);
}

/// Discards the open round's leases and results, which are not part of the checkpoint chain.
fn drop_round(state: &mut State, ctx: &mut Context, job: JobId, round: u32) {
    state.jobs.remove_segments(job, round, |_| true);
    if let Some(last) = state.jobs.rounds.get_mut(&(job, round)) {
        last.shares.clear();
    }
    let Some(row) = state.jobs.rows.get_mut(&job) else { return };
    row.tasks_done = 0;
    let mut due = Vec::new();
    for member in &mut row.members {
        due.extend(member.leases.drain(..).map(|lease| (lease.deadline_ms, lease.attempt)));
    }
    let members: Vec<MachineId> = row.members.iter().map(|member| member.machine).collect();
    for (deadline_ms, attempt) in due {
        state.timers.cancel(deadline_ms, Timer::Lease { job, attempt });
    }
    for machine in members {
        leases::end_all(state, ctx, machine, job);
    }
}
