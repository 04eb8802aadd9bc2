//! The election of the members that check each other's shares.
//!
//! A check delays the verification until its verifier has found time for it, so checks are spread
//! over the members by speed. The beacon chooses among those that would finish nearly as early as
//! the best, so that a prover cannot count on one verifier.

use super::{billing, deadlines, objections, tables::CheckKey};
use crate::{
    beacon::ranking::Ranking,
    disputes::vote,
    ids::{Hash, JobId, MachineId},
    rows::{
        disputes::{Subject, Verdict},
        jobs::{JobRow, Member, MemberStatus},
        steps::ShareCheck,
        time::Beacon,
    },
    state::State,
};
use matrixai_protocol::training::verifier_draw;
use std::{cmp::Reverse, collections::BTreeMap};

/// The expected number of tokens that each verifier still has to recompute.
type Backlogs = BTreeMap<MachineId, u64>;

/// Returns whether a prover answers for its shares in a game. It must have endorsed them, and must
/// still be able to follow the steps.
pub(super) fn can_defend(state: &State, (job, segment, _): CheckKey, prover: MachineId) -> bool {
    let member = state.jobs.get(&job).and_then(|row| row.member(prover));
    state.steps.vote(job, segment.saturating_add(1), prover).is_some_and(|vote| vote.endorses)
        && member.is_some_and(|member| {
            matches!(member.status, MemberStatus::Active | MemberStatus::Lost)
        })
}

/// Returns whether a prover is eliminated, so that other members decide about its shares in games.
pub(super) fn is_orphaned(state: &State, job: JobId, prover: MachineId) -> bool {
    state.jobs.get(&job).is_some_and(|row| row.is_guilty(prover)) && state.is_refereed(job)
}

/// Returns whether a member plays, and has followed the steps of a check.
pub(super) fn could_defend(state: &State, (job, segment, _): CheckKey, member: &Member) -> bool {
    state.is_protected(job, member.machine)
        && state.steps.vote(job, segment.saturating_add(1), member.machine).is_some()
}

/// Returns the active members that may verify a check: those whose party is not that of the prover
/// or of an earlier verifier that contradicted it. The market never rents a buyer's own machines.
///
/// A prover that plays verifies itself if all other owners are gone, and the job is ending or one of
/// them has lost a challenge. Otherwise a buyer's accomplices could leave with the model unpaid. The only
/// machine of an in-house job also checks itself.
pub(super) fn eligible<'a>(
    state: &State,
    row: &'a JobRow,
    key: CheckKey,
    check: &ShareCheck,
) -> Vec<&'a Member> {
    let ((job, segment, position), prover) = (key, check.work.machine);
    let dissenters = objections::objectors(state, key).chain(check.dissent.map(|(of, _)| of));
    let parties = dissenters.chain([prover]).filter_map(|machine| row.member(machine));
    let barred: Vec<_> =
        parties.map(|member| state.party_in(job, member.machine, member.owner)).collect();
    let needs_player = check.dissent.is_some()
        && can_defend(state, key, prover)
        && vote::is_immune(state, job, Subject::Shares(segment, position), prover);
    let needs_defender = check.dissent.is_some() && is_orphaned(state, job, prover);
    let others = row.active().filter(|member| {
        !barred.contains(&state.party_in(job, member.machine, member.owner))
            && (!needs_defender || could_defend(state, key, member))
    });
    let others: Vec<_> =
        others.filter(|member| !needs_player || state.plays_disputes(member.machine)).collect();
    let is_deserted = || {
        let is_ending = state.steps.get(&job).is_some_and(|steps| steps.closing_ms.is_some());
        let has_loser = state
            .disputes
            .in_job(job)
            .any(|of| matches!(of.verdict, Some(Verdict::ChallengerLost | Verdict::DefenderLost)));
        check.dissent.is_none()
            && (state.is_in_house(job)
                || state.is_protected(job, prover) && (is_ending || has_loser))
    };
    if others.is_empty() && is_deserted() {
        row.active().filter(|member| member.machine == prover).collect()
    } else {
        others
    }
}

/// Records a beacon round's value for the agreed segments that have been waiting for it.
pub(super) fn record_beacon(state: &mut State, job: JobId, awaited: Beacon) {
    let Some((_, steps)) = state.training_step_rows(job) else { return };
    for round in steps.verified.saturating_add(1)..state.steps.next_checkpoint(job) {
        let agreed = state.steps.agreed.get_mut(&(job, round));
        if let Some(agreed) = agreed.filter(|agreed| agreed.beat <= awaited.number) {
            agreed.beacon.get_or_insert(awaited.r);
        }
    }
}

/// Elects a verifier for each check that has none, in each segment starting with the largest.
pub(super) fn elect_verifiers(state: &mut State, now_ms: u64, job: JobId) {
    let Some((row, _)) = state.training_step_rows(job) else { return };
    let (mut backlogs, mut vacant) = (Backlogs::new(), Vec::new());
    for (key @ (_, segment, _), check) in state.steps.unverified_checks(job) {
        let tokens = billing::checked_tokens(&row.spec, segment, &check.work);
        if let Some(verifier) = check.awaited() {
            add(&mut backlogs, verifier, tokens);
        } else if check.verifier.is_none() && !state.disputes.delay(job) {
            vacant.extend(state.segment_rho(job, segment).map(|rho| (key, tokens, rho)));
        }
    }
    vacant.sort_by_key(|((_, segment, _), tokens, _)| (*segment, Reverse(*tokens)));
    for (key, tokens, rho) in vacant {
        let Some((row, steps)) = state.step_rows(job) else { return };
        let Some(verifier) = choose(state, row, &backlogs, (key, tokens), &rho) else { continue };
        let machine = verifier.machine;
        let backlog = add(&mut backlogs, machine, tokens);
        let due_ms = now_ms.saturating_add(deadlines::check_ms(row, steps, verifier, backlog));
        let attempt = state.jobs.get_mut_for_steps(&job).map(JobRow::next_attempt);
        let Some((attempt, check)) = attempt.zip(state.steps.checks.get_mut(&key)) else { return };
        (check.verifier, check.attempt, check.due_ms) = (Some(machine), attempt, due_ms);
        check.elections = check.elections.saturating_add(1);
    }
}

/// Adds tokens to a verifier's backlog, and returns the new backlog.
fn add(backlogs: &mut Backlogs, verifier: MachineId, tokens: u64) -> u64 {
    let backlog = backlogs.entry(verifier).or_default();
    *backlog = backlog.saturating_add(tokens);
    *backlog
}

/// Samples a check's verifier from the eligible members that would finish it within 1.5 times the
/// shortest time. A member must first have confirmed the segment's checkpoint: otherwise it could
/// be convicted for checking against steps with which the aggregator has deceived it.
fn choose<'a>(
    state: &'a State,
    row: &'a JobRow,
    backlogs: &Backlogs,
    (key, tokens): (CheckKey, u64),
    rho: &Hash,
) -> Option<&'a Member> {
    let (job, segment, position) = key;
    let check = state.steps.checks.get(&key)?;
    let finish = |member: &Member| {
        let backlog = backlogs.get(&member.machine).copied().unwrap_or(0).saturating_add(tokens);
        let scaled = u128::from(backlog).saturating_mul(1 << 64);
        scaled.checked_div(member.speed_matched.into()).unwrap_or(u128::MAX)
    };
    let mut candidates: Vec<&Member> = eligible(state, row, key, check)
        .into_iter()
        .filter(|member| state.steps.has_reported(job, segment.saturating_add(1), member.machine))
        .collect();
    if candidates.iter().any(|member| state.is_protected(job, member.machine)) {
        candidates.retain(|member| state.plays_disputes(member.machine));
    }
    let first = state.steps.rechecks.get(&key).map(|recheck| recheck.verifier);
    if candidates.iter().any(|member| Some(member.machine) != first) {
        candidates.retain(|member| Some(member.machine) != first);
    }
    let best = candidates.iter().map(|member| finish(member)).min()?;
    candidates.retain(|member| finish(member) <= best.saturating_add(best / 2));
    let mut draw = verifier_draw(rho, position.into(), check.elections);
    if let Some(ranking) = Ranking::draw(state, &mut draw) {
        return candidates.into_iter().min_by_key(|member| ranking.of(member.machine));
    }
    candidates.get(draw.below(candidates.len() as u64) as usize).copied()
}
