//! A training that ends before its last round: its owner cancels it, or its rent is over.
//!
//! What its machines have done by then is a shorter training: as many rounds as are complete, which are proven and paid like any
//! other. Only a round that is not complete is lost to them, since nothing of it can be proven; and one without a complete round is
//! paid nothing. Otherwise a buyer who ends a training one round before its end would have nearly all of it for nothing.

use super::{JobRow, JobState, Stage, close};
use crate::{
    closing::CloseReason,
    context::Context,
    expiry::Timer,
    ids::{JobId, MachineId},
    leases,
    state::State,
    verdicts::draw,
};

impl JobRow {
    /// Whether its last round is computed and only the model is to be made of it.
    pub(crate) fn is_all_but_made(&self) -> bool {
        self.state == JobState::Training && self.stage == Stage::Reducing && self.round >= self.spec.rounds
    }
}

/// Ends a training that is not over: cut to the rounds that are complete, or closed with this state and reason.
pub(super) fn end(state: &mut State, ctx: &mut Context, job: JobId, to: JobState, reason: CloseReason, text: &str) {
    let Some(row) = state.jobs.rows.get_mut(&job) else { return };
    // A reduction makes the model of as many rounds as its number says; a round begins from one.
    let complete = if row.state == JobState::Training { row.round } else { 0 };
    if complete == 0 {
        return close::close(state, ctx, job, to, reason, text);
    }
    let wanted = std::mem::replace(&mut row.spec.rounds, complete);
    let stage = row.stage;
    ctx.event("job.cut", job, format!("{text} Its {complete} complete rounds of {wanted} are proven and paid."));
    match stage {
        // Its members go on to make the model.
        Stage::Reducing => {}
        Stage::Computing => {
            drop_round(state, ctx, job, complete);
            draw::commit(state, ctx, job);
        }
    }
}

/// Takes the open round away: its leases, and what was done of it, which is no part of the chain.
fn drop_round(state: &mut State, ctx: &mut Context, job: JobId, round: u32) {
    state.jobs.strike(job, round, |_| true);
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
