//! Decides about shares that their prover cannot defend.
//!
//! A rollback also discards the other members' work, so a buyer's accomplice would gladly lose a game
//! about correct shares. Shares therefore fall only once every member that plays has objected to them.
//! A member that confirms them instead defends its check against each objector in turn. One honest
//! member thus keeps correct shares, and also brings down false ones.

use super::{election, tables::CheckKey};
use crate::{
    context::Context,
    disputes::{claims, opening, vote},
    ids::{Hash, JobId, MachineId},
    rows::{
        disputes::Subject,
        jobs::{Member, MemberStatus},
        steps::ShareCheck,
    },
    state::State,
};

/// Records that a verifier's result, with this hash of its leaves, does not open a commitment.
pub(super) fn record(state: &mut State, key: CheckKey, objection: (MachineId, Hash)) {
    let mut all = state.steps.objections.get(&key).cloned().unwrap_or_default();
    all.push(objection);
    state.steps.objections.insert(key, all);
}

/// Removes the objections of some machines to a check. The newest one that remains is its dissent.
pub(super) fn withdraw(state: &mut State, key: CheckKey, machines: &[MachineId]) {
    let mut all = state.steps.objections.remove(&key).unwrap_or_default();
    all.retain(|(machine, _)| !machines.contains(machine));
    if let Some(check) = state.steps.checks.get_mut(&key) {
        check.dissent = all.last().copied();
    }
    if !all.is_empty() {
        state.steps.objections.insert(key, all);
    }
}

/// Returns the machines that object to a check's shares.
pub(super) fn objectors(state: &State, key: CheckKey) -> impl Iterator<Item = MachineId> {
    state.steps.objections.get(&key).into_iter().flatten().map(|(machine, _)| *machine)
}

/// Returns whether only an absent member could still defend contradicted shares of an eliminated prover.
/// The job waits for that member for as long after the latest verdict as a party may be offline.
pub(super) fn awaits_absent_defender(state: &State, now_ms: u64, job: JobId) -> bool {
    let Some((row, _)) = state.training_step_rows(job) else { return false };
    let lacks_defender = |(key, check): (CheckKey, &ShareCheck)| {
        let is_awaited = |member: &Member| {
            member.status == MemberStatus::Lost
                && election::could_defend(state, key, member)
                && objectors(state, key).all(|objector| objector != member.machine)
        };
        check.dissent.is_some()
            && check.verifier.is_none()
            && election::is_orphaned(state, job, check.work.machine)
            && row.members.iter().any(is_awaited)
            && election::eligible(state, row, key, check).is_empty()
    };
    let outage_ms = u64::from(state.disputes.outage_s()).saturating_mul(1_000);
    state.steps.unverified_checks(job).any(lacks_defender)
        && state.disputes.in_job(job).any(|of| now_ms < of.decided_ms.saturating_add(outage_ms))
}

/// Withdraws the objections of eliminated members, and has the others challenge any verifier that has
/// confirmed the shares.
pub(super) fn review(state: &mut State, ctx: &mut Context, job: JobId) {
    let keys = state.steps.unverified_checks(job).map(|(key, _)| key);
    for key in keys.filter(|key| state.steps.objections.contains(key)).collect::<Vec<_>>() {
        let Some((row, _)) = state.training_step_rows(job) else { return };
        let eliminated: Vec<_> = objectors(state, key).filter(|of| row.is_guilty(*of)).collect();
        if !eliminated.is_empty() {
            withdraw(state, key, &eliminated);
        }
        challenge_confirmation(state, ctx, key);
    }
}

fn challenge_confirmation(
    state: &mut State,
    ctx: &mut Context,
    key @ (job, segment, position): CheckKey,
) -> Option<()> {
    let (row, check) = state.jobs.get(&job).zip(state.steps.checks.get(&key))?;
    let confirmed @ (verifier, _) = check.verifier.zip(check.fingerprints)?;
    if row.is_guilty(verifier) && check.dissent.is_some() {
        state.steps.rechecks.remove(&key);
        let check = state.steps.checks.get_mut(&key)?;
        (check.verifier, check.fingerprints) = (None, None);
        return None;
    }
    if !vote::is_immune(state, job, Subject::Shares(segment, position), verifier) {
        return None;
    }
    let active =
        objectors(state, key).filter(|of| row.active().any(|member| member.machine == *of));
    let reports: Vec<_> =
        active.map(|machine| (machine, false)).chain([(verifier, true)]).collect();
    let subject = Subject::Fingerprints(segment, position);
    let (_, objector) =
        vote::next_game(state, (job, subject), &reports, |one, other| one && !other)?;
    let record = state.steps.agreed.get(&(job, segment.saturating_add(1)))?.record;
    let claimed =
        claims::shares(state, (job, segment), (check.work.machine, &record), Some(confirmed));
    opening::challenge(state, ctx, subject, claimed, objector);
    Some(())
}
