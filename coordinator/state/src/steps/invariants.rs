//! The invariants of step-synchronous training jobs.

use super::{checkpoints::REPORTS_AHEAD_MAX, members};
use crate::{
    invariants::ensure,
    rows::{
        jobs::{JobRow, JobState},
        steps::StepRow,
        time::Timer,
    },
    state::State,
};
use matrixai_protocol::steps::MEMBERS_MAX;

/// Checks the invariants of every step-synchronous job that has been seeded.
pub(crate) fn check(state: &State) -> Result<(), String> {
    for (job, steps) in state.steps.rows.iter() {
        let row = state.jobs.get(job).ok_or("an unknown job has a step row")?;
        let rules =
            member_rules(state, row, steps).into_iter().chain(chain_rules(state, row, steps));
        for (holds, violation) in rules {
            ensure(holds, || format!("step-synchronous job {job} {violation}"))?;
        }
    }
    Ok(())
}

/// Returns whether each rule about a job's members holds, with a description of its violation.
fn member_rules(state: &State, row: &JobRow, steps: &StepRow) -> [(bool, &'static str); 6] {
    let (job, is_closed) = (row.id, row.state.closed());
    let machines = row.members.iter().map(|member| member.machine);
    let missing_owners = members::DISPUTE_OWNERS.saturating_sub(members::active_owners(state, row));
    let examples_of = |machine| {
        let own = state.share_checks(job).filter(|(_, check)| check.work.machine == machine);
        own.fold(0, |sum: u32, (_, check)| sum.saturating_add(check.work.examples))
    };
    let has_eligible_verifiers = state.steps.unverified_checks(job).all(|(_, check)| {
        let party =
            |machine| row.member(machine).map(|member| state.party_in(job, machine, member.owner));
        let is_independent = |verifier| {
            party(verifier) != party(check.work.machine)
                && check.dissent.is_none_or(|(dissenter, _)| party(verifier) != party(dissenter))
        };
        check.awaited().is_none_or(|verifier| {
            row.active().any(|member| member.machine == verifier)
                && (is_independent(verifier)
                    || verifier == check.work.machine
                        && (state.is_protected(job, verifier) || state.is_in_house(job)))
        })
    });
    [
        (
            machines.eq(steps.participants.iter().map(|participant| participant.machine)),
            "has other participants than members",
        ),
        (
            row.members.len() <= MEMBERS_MAX && members::active_count(row) <= members::ACTIVE_MAX,
            "has too many members",
        ),
        (
            members::active_count(row).saturating_add(missing_owners) <= members::ACTIVE_MAX,
            "has no room for the owners that a dispute needs",
        ),
        (
            is_closed || row.active().all(|member| member.leases.len() == 1),
            "has an active member without exactly one lease",
        ),
        (
            row.members.iter().all(|member| member.tasks == examples_of(member.machine)),
            "counts other examples than its members have contributed",
        ),
        (is_closed || has_eligible_verifiers, "waits for a verifier that is not eligible"),
    ]
}

/// Returns whether each rule about a job's checkpoints holds, with a description of its violation.
fn chain_rules(state: &State, row: &JobRow, steps: &StepRow) -> [(bool, &'static str); 7] {
    let (job, is_closed) = (row.id, row.state.closed());
    let next = state.steps.next_checkpoint(job);
    let window = steps.verified..=steps.verified.saturating_add(REPORTS_AHEAD_MAX);
    let tasks = (0..next).flat_map(|round| state.tasks_of(job, round)).map(|(_, task)| task.delta);
    let is_committed = matches!(row.state, JobState::Verifying | JobState::Settled);
    [
        (
            state.rounds_of(job).map(|round| round.round).eq(0..next)
                && row.round == next.saturating_sub(1),
            "has other rounds than agreed checkpoints",
        ),
        (
            window.contains(&row.round) && row.round <= row.spec.rounds,
            "has agreed on a checkpoint outside its window",
        ),
        (
            state
                .steps
                .vote_keys(job, |round, _, _| is_closed || !window.contains(&round))
                .is_empty(),
            "stores a report that it does not need",
        ),
        (
            tasks.eq(state.share_checks(job).map(|(_, check)| check.work.commitment)),
            "has other tasks than checks",
        ),
        (
            state
                .share_checks(job)
                .all(|(segment, check)| segment >= steps.verified || check.fingerprints.is_some()),
            "has a verified segment with a check that is not equal",
        ),
        (
            !is_committed || (steps.verified == row.spec.rounds && row.root.is_some()),
            "has committed segments that are not verified",
        ),
        (is_closed || state.timers.is_set(row.due_ms, Timer::Job(job)), "has no timer"),
    ]
}
