//! Names the verifier whose fingerprints are false.
//!
//! If the fingerprints of a segment's shares do not add up to those of its totals, either a verifier
//! or the aggregator has lied. Each prover therefore repeats the check of its own shares, and
//! challenges a verifier whose fingerprints differ. Another member does so for a prover that has
//! left. An older worker cannot be challenged, so the repeated fingerprints replace its own. If none
//! differs, the aggregator is blamed.

use super::{billing, deadlines, election, tables::CheckKey};
use crate::{
    context::Context,
    disputes::{claims, opening},
    ids::{JobId, MachineId},
    rows::{disputes::Subject, jobs::JobRow, steps::StepFingerprints},
    state::State,
};

/// Discards a segment's checks whose verifiers have left and so cannot be challenged, and returns
/// whether there are any. Other members are then elected for them.
fn discard_abandoned(state: &mut State, job: JobId, segment: u32) -> bool {
    let Some(row) = state.jobs.get(&job).filter(|_| state.is_refereed(job)) else { return false };
    let abandoned = state.steps.checks_in(job, segment..=segment).filter(|(key, check)| {
        !state.steps.rechecks.contains(key)
            && row.active().all(|member| Some(member.machine) != check.verifier)
    });
    let keys: Vec<CheckKey> = abandoned.map(|(key, _)| key).collect();
    for key in &keys {
        if let Some(check) = state.steps.checks.get_mut(key) {
            (check.verifier, check.fingerprints) = (None, None);
        }
    }
    !keys.is_empty()
}

/// Has the checks of a segment repeated that were not repeated yet. Returns whether there are any.
pub(super) fn begin(state: &mut State, ctx: &Context, job: JobId, segment: u32) -> bool {
    if discard_abandoned(state, job, segment) {
        return true;
    }
    let Some((row, steps)) = state.step_rows(job) else { return false };
    let checks = state
        .steps
        .checks_in(job, segment..=segment)
        .filter(|(key, _)| !state.steps.rechecks.contains(key));
    let repeated = checks.filter_map(|(key, check)| {
        let verifier = check.verifier.filter(|verifier| *verifier != check.work.machine)?;
        let can_play = |machine| {
            state.is_protected(job, machine)
                && state.steps.has_reported(job, segment.saturating_add(1), machine)
        };
        let prover = row.active().find(|member| member.machine == check.work.machine);
        let repeater = prover.or_else(|| {
            let mut others = election::eligible(state, row, key, check).into_iter();
            others.find(|member| member.machine != verifier && can_play(member.machine))
        })?;
        let allowed_ms = deadlines::check_ms(
            row,
            steps,
            repeater,
            billing::checked_tokens(&row.spec, segment, &check.work),
        );
        let is_answerable = can_play(verifier) || !state.plays_disputes(verifier);
        (can_play(repeater.machine) && is_answerable).then_some((
            key,
            repeater.machine,
            (verifier, check.fingerprints?),
            allowed_ms,
        ))
    });
    let repeated: Vec<_> = repeated.collect();
    for &(key, repeater, first, allowed_ms) in &repeated {
        let attempt = state.jobs.get_mut_for_steps(&job).map(JobRow::next_attempt);
        let Some((attempt, check)) = attempt.zip(state.steps.checks.get_mut(&key)) else {
            continue;
        };
        (check.verifier, check.fingerprints) = (Some(repeater), None);
        (check.attempt, check.due_ms) = (attempt, ctx.now_ms.saturating_add(allowed_ms));
        state.steps.rechecks.insert(key, first);
    }
    !repeated.is_empty()
}

/// Handles a report of a check if the check is being repeated, and returns whether it is.
/// `fingerprints` is `None` if the report does not open the commitment.
pub(super) fn compare(
    state: &mut State,
    ctx: &mut Context,
    key @ (job, segment, position): CheckKey,
    machine: MachineId,
    fingerprints: Option<StepFingerprints>,
) -> bool {
    let is_older = |(verifier, _): &(MachineId, _)| !state.plays_disputes(*verifier);
    let overrules =
        state.steps.rechecks.get(&key).is_some_and(is_older) && state.plays_disputes(machine);
    let Some((&first, check)) =
        state.steps.rechecks.get(&key).zip(state.steps.checks.get_mut(&key))
    else {
        return false;
    };
    let ((verifier, claimed), prover) = (first, check.work.machine);
    (check.verifier, check.fingerprints) = (Some(verifier), Some(claimed));
    if overrules {
        check.fingerprints = fingerprints.or(Some(claimed));
    } else if fingerprints.is_some_and(|own| own != claimed)
        && machine != verifier
        && state.plays_disputes(machine)
    {
        let record =
            state.steps.agreed.get(&(job, segment.saturating_add(1))).map(|agreed| agreed.record);
        let claim = record.and_then(|record| {
            claims::shares(state, (job, segment), (prover, &record), Some(first))
        });
        opening::challenge(state, ctx, Subject::Fingerprints(segment, position), claim, machine);
    }
    true
}
