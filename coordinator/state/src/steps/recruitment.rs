//! The recruitment of further members from the market: replacements for computing members that are
//! gone, and members that only verify if the job has too few owners.

use super::members::{self, ACTIVE_MAX, ACTIVE_MIN};
use crate::{
    beacon,
    context::Context,
    ids::JobId,
    jobs,
    market::recruits,
    money::InMai,
    rows::{market::MatchedMachine, steps::Participant},
    state::State,
};
use matrixai_protocol::steps::MEMBERS_MAX;

/// The explanation for users of why a job with too few active members makes no progress.
const WAITING_REASON: &str =
    "It waits for machines of two owners that fit its order, so that they can check each other.";

/// The kind of member that a job lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Vacancy {
    Computing,
    Verifying,
}

/// Fills a job's vacancies from the market, or else with the members that only verify so far. If
/// a vacancy remains, the market is searched again in the next beacon round.
pub(super) fn fill_vacancies(state: &mut State, ctx: &mut Context, job: JobId) {
    if vacancy(state, job).is_some() {
        let mut offers = search(state, ctx.now_ms, job).into_iter();
        while let Some(vacancy) = vacancy(state, job) {
            match offers.find(|offer| may_join(state, job, offer)) {
                Some(offer) => recruit(state, ctx, job, &offer, vacancy),
                None if vacancy == Vacancy::Computing && promote(state, ctx, job) => {}
                None => {
                    retry_later(state, job);
                    break;
                }
            }
        }
    }
    let Some((row, _)) = state.training_step_rows(job) else { return };
    let reason = if members::active_count(row) < ACTIVE_MIN { WAITING_REASON } else { "" };
    if row.reason != reason
        && let Some(row) = state.jobs.get_mut_for_steps(&job)
    {
        reason.clone_into(&mut row.reason);
    }
}

fn vacancy(state: &State, job: JobId) -> Option<Vacancy> {
    let (row, steps) = state.training_step_rows(job)?;
    let computing = steps.active(row).filter(|(_, participant)| participant.computes).count();
    let has_steps_left = state.steps.next_checkpoint(job) <= row.spec.rounds;
    if has_steps_left && computing < row.order.machines as usize {
        return Some(Vacancy::Computing);
    }
    (members::active_count(row) < steps.members_wanted).then_some(Vacancy::Verifying)
}

/// Returns the offers that fit a job, cheapest first. A search that left a vacancy is not repeated
/// in the same beacon round. None is made while no active member has the checkpoint that a recruit
/// would start from.
fn search(state: &State, now_ms: u64, job: JobId) -> Vec<MatchedMachine> {
    let Some((row, steps)) = state.step_rows(job) else { return Vec::new() };
    let is_reported =
        |round| row.active().any(|of| state.steps.vote(job, round, of.machine).is_some());
    let has_checkpoint = steps.verified == 0
        || is_reported(steps.verified)
        || is_reported(steps.verified.saturating_add(1));
    if !has_checkpoint || state.beats.newest().number < steps.recruit_beat {
        return Vec::new();
    }
    recruits::offers_for(state, now_ms, row)
}

/// Returns whether a job has room for an offer's machine, and no active member of the same owner.
fn may_join(state: &State, job: JobId, offer: &MatchedMachine) -> bool {
    state.jobs.get(&job).is_some_and(|row| {
        row.members.len() < MEMBERS_MAX
            && members::active_count(row) < ACTIVE_MAX
            && row.active().all(|member| member.owner != offer.owner)
    })
}

fn recruit(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    offer: &MatchedMachine,
    vacancy: Vacancy,
) {
    recruits::rent(state, ctx, job, offer);
    jobs::members::add(state, job, offer);
    let (machine, computes) = (offer.machine, vacancy == Vacancy::Computing);
    if let Some(steps) = state.steps.rows.get_mut(&job) {
        steps.participants.push(Participant::new(machine, computes, ctx.now_ms));
    }
    let text = format!(
        "Job {job} has rented machine {machine} at {} MAI an hour to {}.",
        InMai(offer.price_per_hour),
        if computes { "replace a lost machine" } else { "verify its steps" }
    );
    ctx.event("job.recruited", job, text);
}

/// Lets the fastest active member that only verifies compute as well. Returns whether there is one.
fn promote(state: &mut State, ctx: &mut Context, job: JobId) -> bool {
    let Some((row, steps)) = state.step_rows(job) else { return false };
    let verifying = steps.active(row).filter(|(_, participant)| !participant.computes);
    let fastest = verifying.max_by_key(|(member, _)| member.speed_matched);
    let Some(machine) = fastest.map(|(member, _)| member.machine) else { return false };
    let Some(participant) = state.steps.participant_mut(job, machine) else { return false };
    participant.computes = true;
    let text = format!("Machine {machine}, which only verified job {job}, now computes it too.");
    ctx.event("job.promoted", job, text);
    true
}

fn retry_later(state: &mut State, job: JobId) {
    let next = state.beats.newest().number.saturating_add(1);
    if let Some(steps) = state.steps.rows.get_mut(&job) {
        steps.recruit_beat = next;
    }
    beacon::wait_for(state, job, next);
}
