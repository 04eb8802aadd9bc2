//! The recruitment of further members from the market: replacements for computing members that are
//! gone, and members that only verify if the job has too few owners.

use super::members;
use crate::{
    beacon,
    context::Context,
    ids::JobId,
    jobs,
    market::recruits,
    money::InMai,
    rows::{jobs::JobRow, market::MatchedMachine, steps::Participant},
    state::State,
};
use matrixai_protocol::steps::MEMBERS_MAX;

/// The explanation for users of why a job with too few active owners makes no progress.
const WAITING_REASON: &str =
    "It waits for machines of two owners that fit its order, so that they can check each other.";

/// The kind of member that a job lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Vacancy {
    Computing,
    Verifying,
}

/// Fills a job's vacancies with machines of new owners. Failing that, a computing member is replaced
/// by one that only verifies so far, or else by a further machine of an active owner. If a vacancy
/// remains, the market is searched again in the next beacon round.
pub(super) fn fill_vacancies(state: &mut State, ctx: &mut Context, job: JobId) {
    if vacancy(state, job).is_some() {
        let offers = search(state, ctx.now_ms, job);
        while let Some((vacancy, row)) = vacancy(state, job).zip(state.jobs.get(&job)) {
            let computes = vacancy == Vacancy::Computing;
            let independent = offers.iter().find(|offer| {
                members::is_new_owner(state, row, offer.owner) && may_join(state, row, offer)
            });
            let offer = independent
                .or_else(|| offers.iter().find(|offer| computes && may_join(state, row, offer)));
            if computes && independent.is_none() && promote(state, ctx, job) {
                continue;
            }
            let Some(offer) = offer else {
                retry_later(state, job);
                break;
            };
            recruit(state, ctx, job, offer, vacancy);
        }
    }
    let Some((row, _)) = state.training_step_rows(job) else { return };
    let reason = match (members::lacks_second_owner(state, row), state.is_in_house(job)) {
        (false, _) => "",
        (true, false) => WAITING_REASON,
        (true, true) => "It has lost its machines, and waits for one of them or for a free one.",
    };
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
    (members::active_owners(state, row) < steps.members_wanted).then_some(Vacancy::Verifying)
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
    if state.is_in_house(job) {
        jobs::in_house::idle_machines(state, row)
    } else {
        recruits::offers_for(state, now_ms, row)
    }
}

/// Returns whether a job has room for an offer's machine, and has not rented it already.
fn may_join(state: &State, row: &JobRow, offer: &MatchedMachine) -> bool {
    row.members.len() < MEMBERS_MAX
        && row.member(offer.machine).is_none()
        && members::has_room_for(state, row, offer.owner)
}

fn recruit(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    offer: &MatchedMachine,
    vacancy: Vacancy,
) {
    if state.is_in_house(job) {
        jobs::in_house::take(state, ctx, job, offer.machine);
    } else {
        recruits::rent(state, ctx, job, offer);
    }
    jobs::members::add(state, job, offer);
    let (machine, computes) = (offer.machine, vacancy == Vacancy::Computing);
    if let Some(steps) = state.steps.rows.get_mut(&job) {
        steps.participants.push(Participant::new(machine, computes, ctx.now_ms));
    }
    let text = if state.is_in_house(job) {
        let role = if computes { "compute" } else { "check" };
        format!("Job {job} has taken machine {machine} to {role} its steps.")
    } else {
        format!(
            "Job {job} has rented machine {machine} at {} MAI an hour to {}.",
            InMai(offer.price_per_hour),
            if computes { "replace a lost machine" } else { "verify its steps" }
        )
    };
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
