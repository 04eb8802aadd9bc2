//! Member failures in a training job. A failed member's unfinished virtual workers move to other
//! members, and it rejoins in the next round. A member that has lost a dispute or a vote is excluded
//! permanently.

use super::{close::close, member_status, reduce, rounds};
use crate::{
    closing::CloseReason,
    context::Context,
    disputes::vote,
    ids::{JobId, MachineId},
    leases,
    rows::{
        jobs::{JobRow, JobState, MemberStatus, Stage},
        machines::Lease,
        time::Timer,
    },
    state::State,
    verdicts::replay_leases,
};

/// Advances a training job as far as possible: reactivates lost members if no active one is left,
/// and then assigns leases or decides the reduction.
pub(super) fn advance(state: &mut State, ctx: &mut Context, job: JobId) {
    let Some(row) = state.jobs.rows.get(&job).filter(|row| row.state == JobState::Training) else {
        return;
    };
    if row
        .members
        .iter()
        .all(|member| matches!(member.status, MemberStatus::Left | MemberStatus::Guilty))
    {
        let text = "None of its machines is left.";
        return close(state, ctx, job, JobState::Failed, CloseReason::ProviderLost, text);
    }
    if row.active().next().is_none() {
        rejoin(state, ctx, job);
    }
    match state.jobs.rows.get(&job).map(|row| row.stage) {
        Some(Stage::Reducing) => reduce::decide(state, ctx, job),
        Some(Stage::Computing) => rounds::assign(state, ctx, job),
        None => {}
    }
}

/// Excludes from a new round the members that have an unanswered row challenge.
pub(super) fn exclude_unresponsive(state: &mut State, job: JobId) {
    let Some(row) = state.jobs.rows.get(&job) else { return };
    let unresponsive = |machine: &MachineId| {
        state.machines.get(machine).is_some_and(|machine| machine.is_unresponsive())
    };
    let unresponsive: Vec<MachineId> =
        row.active().map(|member| member.machine).filter(unresponsive).collect();
    unresponsive
        .into_iter()
        .for_each(|machine| member_status::set_status(state, job, machine, MemberStatus::Lost));
}

/// Reactivates the machines that dropped out of a training job and are available again.
pub(super) fn rejoin(state: &mut State, ctx: &mut Context, job: JobId) {
    let Some(row) = state.jobs.rows.get(&job) else { return };
    let returning: Vec<MachineId> = row
        .members
        .iter()
        .filter(|member| member.status == MemberStatus::Lost)
        .filter(|member| {
            state
                .machines
                .get(&member.machine)
                .is_some_and(|machine| machine.available() && !machine.is_unresponsive())
        })
        .map(|member| member.machine)
        .collect();
    for machine in returning {
        member_status::set_status(state, job, machine, MemberStatus::Active);
        ctx.event("job.rejoined", job, format!("Machine {machine} rejoined job {job}."));
        ctx.notify_machine(machine);
    }
}

/// Handles a member's machine coming online. The member waits for the next round, unless no other
/// member is active.
pub(crate) fn machine_online(state: &mut State, ctx: &mut Context, job: JobId, machine: MachineId) {
    let idle = |row: &JobRow| row.member(machine).is_some() && row.active().next().is_none();
    if state.jobs.rows.get(&job).is_some_and(idle) {
        advance(state, ctx, job);
    }
}

/// Handles the loss, revocation or suspension of a machine that takes part in a training job.
pub(crate) fn machine_lost(state: &mut State, ctx: &mut Context, job: JobId, machine: MachineId) {
    let permanent =
        state.machines.get(&machine).is_none_or(|row| row.revoked || row.proven_wrong());
    let Some(member) = state.jobs.rows.get(&job).and_then(|row| row.member(machine)) else {
        return;
    };
    let status = match (member.status, permanent) {
        (MemberStatus::Guilty | MemberStatus::Left, _) => return,
        (MemberStatus::Active | MemberStatus::Lost, true) => MemberStatus::Left,
        (MemberStatus::Active | MemberStatus::Lost, false) => MemberStatus::Lost,
    };
    exclude(state, ctx, job, machine, status);
    advance(state, ctx, job);
}

/// Takes away a member's leases and sets its status. Its finished work stays valid and billed. The
/// caller must advance the job.
pub(super) fn exclude(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    machine: MachineId,
    status: MemberStatus,
) {
    let Some(row) = state.jobs.rows.get_mut(&job) else { return };
    let round = row.round;
    let Some(member) = row.member_mut(machine) else { return };
    member.status = status;
    let leases = std::mem::take(&mut member.leases);
    for lease in leases {
        let tasks = lease.left.len() as u32;
        rounds::update_share(state, job, round, machine, |share| share.saturating_sub(tasks));
        state.timers.cancel(lease.deadline_ms, Timer::Lease { job, attempt: lease.attempt });
        leases::end(state, ctx, machine, Lease::Train { job, attempt: lease.attempt });
    }
    ctx.notify_machine(machine);
    ctx.schedule_machine(machine);
}

/// Takes away a machine's pay for a job, and its leases in it. The caller must advance the job.
pub(crate) fn dismiss(state: &mut State, ctx: &mut Context, job: JobId, machine: MachineId) {
    member_status::mark_guilty(state, job, machine);
    exclude(state, ctx, job, machine, MemberStatus::Guilty);
    let leased = state.replays_of(job).filter(|replay| replay.verifier == Some(machine));
    for (segment, attempt) in
        leased.map(|replay| (replay.segment, replay.attempt)).collect::<Vec<_>>()
    {
        replay_leases::verifier_gone(state, ctx, job, segment, attempt);
    }
}

/// Dismisses a machine that has lost a vote.
pub(crate) fn outvote(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    machine: MachineId,
    reason: &str,
) {
    vote::announce(ctx, job, machine, reason);
    dismiss(state, ctx, job, machine);
}
