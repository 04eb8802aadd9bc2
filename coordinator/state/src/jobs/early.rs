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
        jobs::{JobRow, JobState, Stage},
        time::Timer,
    },
    state::State,
    verdicts::draw,
};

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
            draw::commit(state, ctx, job);
        }
    }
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
