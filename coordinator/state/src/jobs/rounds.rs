//! Training rounds. Starting from a model, the round's virtual workers are split among the members
//! by speed, leased, computed and reported.

use super::{failures, language, reduce};
use crate::{
    command::rounds::TaskDone,
    context::Context,
    effect::Cause,
    ids::{Hash, JobId, MachineId},
    leases,
    ledger::job_holds,
    money::Money,
    outcome::{Outcome, Refusal},
    plants::{InjectedBug, is_injected},
    power::speeds,
    rows::{
        jobs::{JobRow, JobState, MemberStatus, RoundShare, Stage, TaskRow, TrainLease},
        machines::Lease,
        time::Timer,
    },
    splitting,
    state::State,
};
use std::collections::BTreeSet;

/// Seeds a job with the beacon value that follows its match, and asks the members for the initial
/// model.
pub(super) fn seed(state: &mut State, ctx: &mut Context, job: JobId, r: Hash) {
    let Some(row) = state.jobs.rows.get_mut(&job) else { return };
    row.state = JobState::Training;
    row.beacon = Some(r);
    ctx.event("job.seeded", job, format!("The beacon has seeded job {job}."));
    reduce::open(state, ctx, job, 0);
}

/// Opens a round. All available members take part, including those that were lost in the previous
/// round.
pub(super) fn open(state: &mut State, ctx: &mut Context, job: JobId, round: u32) {
    failures::exclude_unresponsive(state, job);
    failures::rejoin(state, ctx, job);
    let Some(row) = state.jobs.rows.get_mut(&job) else { return };
    (row.stage, row.round, row.tasks_done) = (Stage::Computing, round, 0);
    let members: Vec<(MachineId, bool)> = row
        .members
        .iter()
        .map(|member| (member.machine, member.status == MemberStatus::Active))
        .collect();
    let shares = members
        .into_iter()
        .map(|(machine, active)| RoundShare {
            tasks: 0,
            speed: if active { speeds::fgemm(state, machine) } else { 0 },
        })
        .collect();
    if let Some(round_row) = state.jobs.rounds.get_mut(&(job, round)) {
        round_row.shares = shares;
    }
    failures::advance(state, ctx, job);
}

/// Reopens a round that was being reduced, and leases a member's segments to the others. The member
/// must have been excluded.
pub(super) fn reopen(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    round: u32,
    culprit: MachineId,
) {
    let removed = state.jobs.remove_segments(job, round, |machine| machine == culprit);
    update_share(state, job, round, culprit, |share| share.saturating_sub(removed));
    let Some(row) = state.jobs.rows.get_mut(&job) else { return };
    (row.stage, row.round, row.tasks_done) =
        (Stage::Computing, round, row.spec.virtual_workers.saturating_sub(removed));
    let text = format!(
        "Machine {culprit} reported a false delta in round {round} of job {job}; other machines \
         recompute its part."
    );
    ctx.event("job.false_delta", job, text);
    failures::advance(state, ctx, job);
}

/// Leases the open round's unassigned virtual workers to the active members, in proportion to their
/// current speed. Finished virtual workers stay valid whichever machine computed them, so losing a
/// machine does not change the result.
pub(super) fn assign(state: &mut State, ctx: &mut Context, job: JobId) {
    let Some(row) = state.jobs.rows.get(&job) else { return };
    let workers = unassigned(state, row);
    let active: Vec<MachineId> = row.active().map(|member| member.machine).collect();
    if workers.is_empty() || active.is_empty() {
        return;
    }
    let speeds: Vec<u64> = active.iter().map(|machine| speeds::fgemm(state, *machine)).collect();
    let runs = splitting::split(&workers, &speeds);
    let mut leased = Vec::new();
    let Some(row) = state.jobs.rows.get_mut(&job) else { return };
    let round = row.round;
    for (machine, run) in active.into_iter().zip(runs).filter(|(_, run)| !run.is_empty()) {
        let attempt = row.next_attempt();
        let Some(member) = row.member_mut(machine) else { continue };
        leased.push((machine, attempt, run.len()));
        member.leases.push(TrainLease {
            attempt,
            left: run,
            granted_ms: 0,
            deadline_ms: 0,
            billed_to_ms: 0,
        });
    }
    for (machine, attempt, tasks) in leased {
        update_share(state, job, round, machine, |share| share.saturating_add(tasks as u32));
        leases::enqueue(state, ctx, machine, Lease::Train { job, attempt });
    }
}

/// Returns the open round's virtual workers that are neither done nor leased.
fn unassigned(state: &State, row: &JobRow) -> Vec<u32> {
    let mut taken: BTreeSet<u32> =
        state.tasks_of(row.id, row.round).map(|(worker, _)| worker).collect();
    taken
        .extend(row.members.iter().flat_map(|member| &member.leases).flat_map(|lease| &lease.left));
    (0..row.spec.virtual_workers).filter(|worker| !taken.contains(worker)).collect()
}

/// Updates the number of tasks that a round's split records for a member.
pub(super) fn update_share(
    state: &mut State,
    job: JobId,
    round: u32,
    machine: MachineId,
    change: impl FnOnce(u32) -> u32,
) {
    let Some(at) = state
        .jobs
        .rows
        .get(&job)
        .and_then(|row| row.members.iter().position(|m| m.machine == machine))
    else {
        return;
    };
    if let Some(share) =
        state.jobs.rounds.get_mut(&(job, round)).and_then(|round_row| round_row.shares.get_mut(at))
    {
        share.tasks = change(share.tasks);
    }
}

/// Handles a training lease that takes its machine's slot, which starts billing. Returns the
/// lease's deadline, or `None` if the lease no longer exists.
pub(crate) fn on_slot_assigned(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    machine: MachineId,
    attempt: u32,
) -> Option<u64> {
    let speed = speeds::fgemm(state, machine);
    let row = state.jobs.rows.get_mut(&job)?;
    let (task_ops, transfer_ms) = (row.spec.deadline_ops(), language::transfer_ms(&row.spec));
    let lease =
        row.member_mut(machine)?.leases.iter_mut().find(|lease| lease.attempt == attempt)?;
    let ops = task_ops.saturating_mul(lease.left.len() as u128);
    lease.granted_ms = ctx.now_ms;
    lease.billed_to_ms = ctx.now_ms;
    lease.deadline_ms =
        ctx.now_ms.saturating_add(leases::lease_ms(ops, speed)).saturating_add(transfer_ms);
    let deadline_ms = lease.deadline_ms;
    state.timers.set(deadline_ms, Timer::Lease { job, attempt });
    Some(deadline_ms)
}

/// Handles a report that one virtual worker's round has been computed and its delta stored.
pub(crate) fn task_done(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    cmd: &TaskDone,
) -> Outcome {
    let Some(row) = state.jobs.rows.get(&cmd.job) else { return Refusal::UnknownJob.into() };
    if row.member(machine).is_none() {
        return Refusal::NotAMember.into();
    }
    if let Some(task) = state.jobs.tasks.get(&(cmd.job, cmd.round, cmd.virtual_worker)) {
        return match (task.machine == machine && task.attempt == cmd.attempt, task.delta, task.seal)
        {
            (true, delta, seal) if delta == cmd.delta && seal == cmd.sealed_trace => Outcome::DONE,
            (true, _, _) => Refusal::AlreadyDone.into(),
            (false, _, _) => Refusal::StaleAttempt.into(),
        };
    }
    if row.state.closed() {
        return Refusal::JobClosed.into();
    }
    if row.state != JobState::Training {
        return Refusal::WrongState.into();
    }
    if row.stage != Stage::Computing || row.round != cmd.round {
        return Refusal::WrongRound.into();
    }
    match record(state, ctx, machine, cmd) {
        Ok(finished) => {
            if is_injected(InjectedBug::PaidOnReport)
                && let Some(member) =
                    state.jobs.rows.get(&cmd.job).and_then(|row| row.member(machine))
            {
                let (owner, rent) =
                    (member.owner, member.price_per_hour.rent_paid(member.trained_ms));
                let cause = Cause::PayTraining;
                job_holds::pay_from_hold(
                    state,
                    ctx,
                    cmd.job,
                    owner,
                    rent.unwrap_or(Money::ZERO),
                    cause,
                );
            }
            if finished {
                leases::end(
                    state,
                    ctx,
                    machine,
                    Lease::Train { job: cmd.job, attempt: cmd.attempt },
                );
            }
            let all = |row: &JobRow| row.tasks_done >= row.spec.virtual_workers;
            if state.jobs.rows.get(&cmd.job).is_some_and(all) {
                reduce::open(state, ctx, cmd.job, cmd.round.saturating_add(1));
            }
            Outcome::DONE
        }
        Err(refusal) => refusal.into(),
    }
}

/// Records a task's report, and returns whether it was the last one of its lease.
fn record(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    cmd: &TaskDone,
) -> Result<bool, Refusal> {
    let row = state.jobs.rows.get_mut(&cmd.job).ok_or(Refusal::UnknownJob)?;
    let member = row.member_mut(machine).ok_or(Refusal::NotAMember)?;
    let at = member
        .leases
        .iter()
        .position(|lease| lease.attempt == cmd.attempt)
        .ok_or(Refusal::StaleAttempt)?;
    let lease = member.leases.get_mut(at).ok_or(Refusal::StaleAttempt)?;
    if !lease.left.contains(&cmd.virtual_worker) {
        return Err(Refusal::BadVirtualWorker);
    }
    if lease.granted_ms == 0 {
        return Err(Refusal::NotGranted);
    }
    let billed_ms = ctx.now_ms.saturating_sub(lease.billed_to_ms);
    let deadline_ms = lease.deadline_ms;
    lease.billed_to_ms = ctx.now_ms;
    lease.left.retain(|worker| *worker != cmd.virtual_worker);
    let finished = lease.left.is_empty();
    if finished {
        member.leases.remove(at);
    }
    member.tasks = member.tasks.saturating_add(1);
    member.cpu_us = member.cpu_us.saturating_add(cmd.cpu_us);
    member.trained_ms = member.trained_ms.saturating_add(billed_ms);
    row.tasks_done = row.tasks_done.saturating_add(1);
    if row.spec.language().is_some() {
        state.jobs.marks.insert((cmd.job, cmd.round, cmd.virtual_worker), cmd.marks.clone());
    }
    let task = TaskRow {
        machine,
        attempt: cmd.attempt,
        delta: cmd.delta,
        seal: cmd.sealed_trace,
        cpu_us: cmd.cpu_us,
        billed_ms,
    };
    state.jobs.tasks.insert((cmd.job, cmd.round, cmd.virtual_worker), task);
    if finished {
        state.timers.cancel(deadline_ms, Timer::Lease { job: cmd.job, attempt: cmd.attempt });
    }
    Ok(finished)
}
