//! Advances a step-synchronous job as far as its rows allow. This runs after every report, timer
//! and awaited beacon round.

use super::{
    aggregator, checkpoints, checks,
    deadlines::{self, Overdue},
    election, ending, members, objections, recruitment,
    rollback::{self, RollbackCause},
};
use crate::{
    closing::CloseReason,
    context::Context,
    ids::{Hash, JobId},
    rows::{
        jobs::{JobState, Member, MemberStatus, Stage},
        steps::{Participant, StepRow},
        time::Beacon,
    },
    state::State,
};

/// Advances a step-synchronous job now that a beacon round that it was waiting for has arrived.
pub(crate) fn on_beat(state: &mut State, ctx: &mut Context, job: JobId, awaited: Beacon) {
    if state.jobs.get(&job).is_some_and(|row| row.state == JobState::Seeding) {
        seed(state, ctx, job, awaited.r);
    }
    election::record_beacon(state, job, awaited);
    advance(state, ctx, job);
}

/// Starts the training with the beacon value that follows the job's match.
fn seed(state: &mut State, ctx: &mut Context, job: JobId, r: Hash) {
    let Some(aggregator) = aggregator::sample(state, job, &r) else { return };
    let Some(row) = state.jobs.get_mut_for_steps(&job) else { return };
    // The stage never changes, so `round` is always the last agreed checkpoint.
    (row.state, row.stage, row.beacon) = (JobState::Training, Stage::Computing, Some(r));
    let participant = |member: &Member| Participant::new(member.machine, true, ctx.now_ms);
    let steps = StepRow {
        epoch: 0,
        undecided_rollbacks: 0,
        aggregator,
        aggregator_since_ms: ctx.now_ms,
        verified: 0,
        progress_ms: ctx.now_ms,
        closing_ms: None,
        members_wanted: members::OWNERS_MIN,
        recruit_beat: 0,
        tokens: 0,
        participants: row.members.iter().map(participant).collect(),
    };
    state.steps.rows.insert(job, steps);
    ctx.event("job.seeded", job, format!("The beacon has seeded job {job}."));
}

/// Draws all consequences of the reports so far and of the time that has passed.
pub(crate) fn advance(state: &mut State, ctx: &mut Context, job: JobId) {
    if !is_open(state, job) {
        return;
    }
    let has_stalled =
        state.steps.get(&job).is_some_and(|of| state.have_trainings_stalled_since(of.progress_ms));
    if has_stalled || objections::awaits_absent_defender(state, ctx.now_ms, job) {
        deadlines::restart(state, ctx.now_ms, job);
    }
    enforce_deadlines(state, ctx, job);
    aggregator::replace_if_lost(state, ctx, job);
    checkpoints::decide_bad_data(state, ctx, job);
    objections::review(state, ctx, job);
    // Decisions come before new members, who would have to catch up before they could report.
    while checkpoints::decide_next(state, ctx, job) || checks::decide_next(state, ctx, job) {}
    ending::settle_if_delivered(state, ctx, job);
    staff(state, ctx, job);
    while checks::roll_back_if_undecidable(state, ctx, job) {
        staff(state, ctx, job);
    }
    // A member that is left alone would check its own shares, and could contradict them to cause a rollback.
    if !objections::awaits_absent_defender(state, ctx.now_ms, job) {
        election::elect_verifiers(state, ctx.now_ms, job);
    }
    deadlines::arm(state, ctx.now_ms, job);
    for member in state.jobs.get(&job).into_iter().flat_map(|row| row.active()) {
        ctx.notify_machine(member.machine);
    }
}

fn is_open(state: &State, job: JobId) -> bool {
    state.step_rows(job).is_some_and(|(row, _)| !row.state.closed())
}

/// Handles the deadlines that have passed. Each handler removes or postpones its deadline.
fn enforce_deadlines(state: &mut State, ctx: &mut Context, job: JobId) {
    let (now_ms, undecided) = (ctx.now_ms, (JobState::Failed, CloseReason::Undecided));
    while let Some((_, overdue)) =
        deadlines::earliest(state, now_ms, job).filter(|(due_ms, _)| *due_ms <= now_ms)
    {
        match overdue {
            Overdue::Report(machine) => {
                members::fail(state, ctx, job, machine, "it did not report a checkpoint in time");
                deadlines::extend_closing(state, now_ms, job);
            }
            Overdue::Check(machine) => {
                members::fail(state, ctx, job, machine, "it did not report a check in time");
                deadlines::extend_closing(state, now_ms, job);
            }
            Overdue::Checkpoint => {
                let text = "No member reached the next checkpoint in time.";
                rollback::roll_back(state, ctx, job, RollbackCause::Stall, text);
            }
            Overdue::Rental => {
                let text = "Its rental ended before its training was complete.";
                let unpaid = (JobState::Expired, CloseReason::Expired);
                ending::cut_to_reported(state, ctx, job, unpaid, text);
            }
            Overdue::Verification => {
                let text = "Its last segments were not verified in time.";
                ending::cut_to_verified(state, ctx, job, undecided, text);
            }
            Overdue::Delivery => {
                // One confirmation now suffices. Otherwise a buyer's accomplice could withhold the
                // second one, and the buyer would have the uploaded model for free.
                ending::settle_if_confirmed(state, ctx, job, 1);
                ending::close_job(
                    state,
                    ctx,
                    job,
                    undecided,
                    "Its model was not delivered in time.",
                );
            }
        }
    }
}

/// Gives leases to the members that return or are recruited, and fails a job that has lost all of
/// its members for good.
fn staff(state: &mut State, ctx: &mut Context, job: JobId) {
    if !is_open(state, job) {
        return;
    }
    members::grant_leases(state, ctx, job);
    recruitment::fill_vacancies(state, ctx, job);
    members::grant_leases(state, ctx, job);
    let is_gone =
        |member: &Member| matches!(member.status, MemberStatus::Left | MemberStatus::Guilty);
    if state.jobs.get(&job).is_some_and(|row| row.members.iter().all(is_gone)) {
        let unpaid = (JobState::Failed, CloseReason::ProviderLost);
        ending::close_job(state, ctx, job, unpaid, "None of its machines is left.");
    }
}
