//! Names the verifier whose fingerprints are false.
//!
//! If the fingerprints of a segment's shares do not add up to those of its totals, either a verifier
//! or the aggregator has lied. The members that play therefore repeat each check in turn, starting
//! with its prover, and challenge a verifier whose fingerprints differ. All of them do, because all
//! but one may be the verifier's accomplices. If none differs, the aggregator is blamed.

use super::{billing, deadlines, election, tables::CheckKey};
use crate::{
    context::Context,
    disputes::{claims, opening},
    ids::{JobId, MachineId},
    rows::{
        disputes::Subject,
        jobs::{JobRow, Member},
        steps::{Recheck, ShareCheck, StepFingerprints},
    },
    state::State,
};

/// Discards a segment's checks whose verifiers have left and so cannot be challenged, and returns
/// whether there are any. Other members are then elected for them.
fn discard_abandoned(state: &mut State, job: JobId, segment: u32) -> bool {
    let Some(row) = state.jobs.get(&job).filter(|_| state.is_refereed(job)) else { return false };
    let abandoned = state
        .steps
        .checks_in(job, segment..=segment)
        .filter(|(_, check)| row.active().all(|member| Some(member.machine) != check.verifier));
    let keys: Vec<CheckKey> = abandoned.map(|(key, _)| key).collect();
    for key in &keys {
        state.steps.rechecks.remove(key);
        if let Some(check) = state.steps.checks.get_mut(key) {
            (check.verifier, check.fingerprints) = (None, None);
        }
    }
    !keys.is_empty()
}

/// Returns the next member that repeats a check, or `None` if all that can have done so.
fn next_repeater<'a>(
    state: &State,
    row: &'a JobRow,
    key: CheckKey,
    check: &ShareCheck,
) -> Option<&'a Member> {
    let done = state.steps.rechecks.get(&key).map_or(&[][..], |recheck| &recheck.repeaters);
    let prover = row.active().filter(|member| member.machine == check.work.machine);
    prover.chain(election::eligible(state, row, key, check)).find(|member| {
        state.is_protected(row.id, member.machine)
            && Some(member.machine) != check.verifier
            && !done.contains(&member.machine)
    })
}

/// Has each check of a segment repeated by one more member. Returns whether any check is pending.
pub(super) fn begin(state: &mut State, ctx: &Context, job: JobId, segment: u32) -> bool {
    if discard_abandoned(state, job, segment) {
        return true;
    }
    let Some((row, steps)) = state.step_rows(job) else { return false };
    let repeated = state.steps.checks_in(job, segment..=segment).filter_map(|(key, check)| {
        let repeater = next_repeater(state, row, key, check)?;
        let tokens = billing::checked_tokens(&row.spec, segment, &check.work);
        let (verifier, fingerprints) = check.verifier.zip(check.fingerprints)?;
        let first = Recheck { verifier, fingerprints, repeaters: Vec::new() };
        Some((key, repeater.machine, first, deadlines::check_ms(row, steps, repeater, tokens)))
    });
    let repeated: Vec<_> = repeated.collect();
    let is_pending = !repeated.is_empty();
    for (key, repeater, first, allowed_ms) in repeated {
        let attempt = state.jobs.get_mut_for_steps(&job).map(JobRow::next_attempt);
        let Some((attempt, check)) = attempt.zip(state.steps.checks.get_mut(&key)) else {
            continue;
        };
        (check.verifier, check.fingerprints) = (Some(repeater), None);
        (check.attempt, check.due_ms) = (attempt, ctx.now_ms.saturating_add(allowed_ms));
        if !state.steps.rechecks.contains(&key) {
            state.steps.rechecks.insert(key, first);
        }
    }
    is_pending
}

/// Handles a report of a check that is being repeated, and returns whether it has. `own` is `None` if
/// the report does not open the commitment.
pub(super) fn compare(
    state: &mut State,
    ctx: &mut Context,
    key @ (job, segment, position): CheckKey,
    machine: MachineId,
    own: Option<StepFingerprints>,
) -> bool {
    let rows = state.steps.rechecks.get(&key).cloned().zip(state.steps.checks.get(&key));
    let Some((mut recheck, check)) = rows else { return false };
    let prover = check.work.machine;
    // This is an objection to the shares themselves, as in any check. A prover's is ignored, because
    // it would force a rollback at no cost.
    if own.is_none() && machine != prover {
        state.steps.rechecks.remove(&key);
        return false;
    }
    recheck.repeaters.push(machine);
    let objection = own.filter(|own| {
        *own != recheck.fingerprints && machine != recheck.verifier && state.plays_disputes(machine)
    });
    let challenges = objection.is_some() && state.plays_disputes(recheck.verifier);
    // An older worker cannot be challenged, so the repeater answers for the check from now on.
    if let Some(own) = objection.filter(|_| !challenges) {
        (recheck.verifier, recheck.fingerprints) = (machine, own);
    }
    let claimed = (recheck.verifier, recheck.fingerprints);
    state.steps.rechecks.insert(key, recheck);
    if let Some(check) = state.steps.checks.get_mut(&key) {
        (check.verifier, check.fingerprints) = (Some(claimed.0), Some(claimed.1));
    }
    if challenges {
        let agreed = state.steps.agreed.get(&(job, segment.saturating_add(1)));
        let claim = agreed.and_then(|agreed| {
            claims::shares(state, (job, segment), (prover, &agreed.record), Some(claimed))
        });
        opening::challenge(state, ctx, Subject::Fingerprints(segment, position), claim, machine);
    }
    true
}
