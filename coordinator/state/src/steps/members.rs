//! The members of a step-synchronous job and their leases. Each active member has exactly one
//! lease, which lasts until the member fails, training is rolled back or the job closes.
//!
//! Several members may have one owner. They are not independent, so every quorum counts owners. All
//! owners that are affiliated with one pool count as one (`State::party_of`).

use crate::{
    context::Context,
    drilling::unit_leases,
    ids::{AccountId, JobId, MachineId},
    jobs::FAILURES_MAX,
    leases,
    rows::{
        jobs::{JobRow, JobState, Member, MemberStatus, TrainLease},
        machines::Lease,
        time::Timer,
    },
    state::State,
};
use matrixai_protocol::steps::MACHINES_MAX;
use std::collections::BTreeSet;

/// The minimum number of owners whose members can agree on a checkpoint and check each other.
pub(crate) const OWNERS_MIN: u32 = 2;
/// The number of owners that can decide a dispute.
pub(super) const DISPUTE_OWNERS: u32 = 3;
/// The maximum number of active members: the largest order, and two that decide a dispute.
pub(super) const ACTIVE_MAX: u32 = MACHINES_MAX + 2;
/// The time by which a lease can outlast the rental, in ms. The remaining checks and the delivery
/// of the model are each limited to [`leases::LEASE_MS_MAX`].
const OVERTIME_MS: u64 = 2 * leases::LEASE_MS_MAX + leases::LEASE_MS_MIN;

/// Returns the number of a job's active members.
pub(super) fn active_count(row: &JobRow) -> u32 {
    row.active().count() as u32
}

/// Returns the number of distinct owners of these members.
pub(super) fn owner_count<'a>(
    state: &State,
    job: JobId,
    members: impl Iterator<Item = &'a Member>,
) -> u32 {
    members
        .map(|member| state.party_in(job, member.machine, member.owner))
        .collect::<BTreeSet<_>>()
        .len() as u32
}

/// Returns the number of owners that have an active member in a job.
pub(super) fn active_owners(state: &State, row: &JobRow) -> u32 {
    owner_count(state, row.id, row.active())
}

/// Returns whether a job must wait for a member of a second owner. An in-house job continues on one machine.
pub(super) fn lacks_second_owner(state: &State, row: &JobRow) -> bool {
    active_owners(state, row) < if state.is_in_house(row.id) { 1 } else { OWNERS_MIN }
}

/// Returns whether this many owners are a strict majority of those with an active member.
pub(super) fn is_majority(state: &State, row: &JobRow, owners: u32) -> bool {
    owners.saturating_mul(2) > active_owners(state, row)
}

/// Returns whether an owner has no active member in a job.
pub(super) fn is_new_owner(state: &State, row: &JobRow, owner: AccountId) -> bool {
    let party = state.party_of_owner(owner);
    // In an in-house job, every further machine counts as a new owner.
    state.is_in_house(row.id)
        || row.active().all(|member| state.party_of_owner(member.owner) != party)
}

/// Returns whether a job has room for another active member of this owner. Places are reserved for
/// the owners that a dispute needs, so that one owner's machines cannot keep all verifiers out.
pub(super) fn has_room_for(state: &State, row: &JobRow, owner: AccountId) -> bool {
    let missing = DISPUTE_OWNERS.saturating_sub(active_owners(state, row));
    let reserved = if is_new_owner(state, row, owner) { 0 } else { missing };
    active_count(row).saturating_add(reserved) < ACTIVE_MAX
}

/// Reactivates the lost members that are available again, and gives a lease to every active member
/// that has none.
pub(super) fn grant_leases(state: &mut State, ctx: &mut Context, job: JobId) {
    while let Some(machine) = state.jobs.get(&job).and_then(|row| returning(state, row)) {
        set_status(state, job, machine, MemberStatus::Active);
        ctx.event("job.rejoined", job, format!("Machine {machine} rejoined job {job}."));
    }
    let Some(row) = state.jobs.get(&job) else { return };
    let unleased = row.active().filter(|member| member.leases.is_empty());
    for machine in unleased.map(|member| member.machine).collect::<Vec<_>>() {
        let Some(row) = state.jobs.get_mut_for_steps(&job) else { return };
        let attempt = row.next_attempt();
        let Some(member) = row.member_mut(machine) else { continue };
        let left = Vec::new();
        member.leases =
            vec![TrainLease { attempt, left, granted_ms: 0, deadline_ms: 0, billed_to_ms: 0 }];
        // The slot will not be free again for hours, so other machines must take over the drilling
        // that is queued for it.
        unit_leases::withdraw_queued(state, ctx, machine);
        leases::enqueue(state, ctx, machine, Lease::Train { job, attempt });
    }
}

/// Returns a lost member that can become active again. While the model is being delivered, a member
/// returns only if no other is left to deliver it.
fn returning(state: &State, row: &JobRow) -> Option<MachineId> {
    let can_return = |member: &&Member| {
        let machine = state.machines.get(&member.machine);
        member.status == MemberStatus::Lost
            && machine.is_some_and(|machine| machine.available() && !machine.is_unresponsive())
            && has_room_for(state, row, member.owner)
    };
    let member = row.members.iter().find(can_return)?;
    (row.state == JobState::Training || active_count(row) == 0).then_some(member.machine)
}

/// Handles a member's lease that takes its machine's slot. Returns the lease's deadline, or `None`
/// if the lease no longer exists. The job's own deadlines always come first (`deadlines.rs`).
pub(crate) fn on_slot_assigned(
    state: &mut State,
    ctx: &Context,
    job: JobId,
    machine: MachineId,
    attempt: u32,
) -> Option<u64> {
    let (row, steps) = state.step_rows_mut(job)?;
    let deadline_ms = row.rental_end_ms().saturating_add(OVERTIME_MS);
    let lease =
        row.member_mut(machine)?.leases.iter_mut().find(|lease| lease.attempt == attempt)?;
    (lease.granted_ms, lease.deadline_ms) = (ctx.now_ms, deadline_ms);
    steps.participant_mut(machine)?.reported_ms = ctx.now_ms;
    Some(deadline_ms)
}

/// Ends a member's lease, and forgets what the member has complained of under it.
pub(super) fn end_lease(state: &mut State, ctx: &mut Context, job: JobId, machine: MachineId) {
    let Some((row, steps)) = state.step_rows_mut(job) else { return };
    if let Some((member, participant)) = row.member_mut(machine).zip(steps.participant_mut(machine))
    {
        member.leases.clear();
        (participant.lost_aggregator, participant.bad_data) = (false, None);
    }
    leases::end_all(state, ctx, machine, job);
}

/// Takes away a member's lease and its unfinished checks, and sets its status. Its reports no
/// longer count as votes, but still show which shares it has endorsed.
pub(super) fn exclude(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    machine: MachineId,
    status: MemberStatus,
) {
    set_status(state, job, machine, status);
    end_lease(state, ctx, job, machine);
    for key in state.steps.vote_keys(job, |_, voter, _| voter == machine) {
        if let Some(vote) = state.steps.votes.get_mut(&key) {
            vote.current = false;
        }
    }
    let checks = state.steps.unverified_checks(job);
    let unfinished = checks.filter(|(_, check)| check.awaited() == Some(machine));
    for key in unfinished.map(|(key, _)| key).collect::<Vec<_>>() {
        if let Some(check) = state.steps.checks.get_mut(&key) {
            check.verifier = None;
        }
    }
}

/// Records an active member's own failure. The member starts again from the last verified
/// checkpoint, unless it has failed [`FAILURES_MAX`] times.
pub(super) fn fail(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    machine: MachineId,
    reason: &str,
) {
    let member = state.jobs.get_mut_for_steps(&job).and_then(|row| row.member_mut(machine));
    let Some(member) = member else { return };
    member.failures = member.failures.saturating_add(1);
    let status =
        if member.failures >= FAILURES_MAX { MemberStatus::Left } else { MemberStatus::Lost };
    let text = format!("Machine {machine} failed in job {job}: {reason}.");
    ctx.event("job.machine_failed", job, text);
    exclude(state, ctx, job, machine, status);
}

/// Handles the loss, revocation or suspension of a member's machine.
pub(crate) fn machine_lost(state: &mut State, ctx: &mut Context, job: JobId, machine: MachineId) {
    let permanent =
        state.machines.get(&machine).is_none_or(|row| row.revoked || row.proven_wrong());
    let Some(member) = state.jobs.get(&job).and_then(|row| row.member(machine)) else { return };
    let status = match (member.status, permanent) {
        (MemberStatus::Guilty | MemberStatus::Left, _) => return,
        (MemberStatus::Active | MemberStatus::Lost, true) => MemberStatus::Left,
        (MemberStatus::Active | MemberStatus::Lost, false) => MemberStatus::Lost,
    };
    exclude(state, ctx, job, machine, status);
    wake(state, ctx, job);
}

/// Makes a job advance in the next log entry, because a member's machine has gone offline or come
/// online. Advancing at once could re-enter the code that is convicting a member.
pub(crate) fn wake(state: &mut State, ctx: &Context, job: JobId) {
    state.timers.set(ctx.now_ms, Timer::Job(job));
}

fn set_status(state: &mut State, job: JobId, machine: MachineId, status: MemberStatus) {
    let member = state.jobs.get_mut_for_steps(&job).and_then(|row| row.member_mut(machine));
    if let Some(member) = member.filter(|member| member.status != MemberStatus::Guilty) {
        member.status = status;
    }
}
