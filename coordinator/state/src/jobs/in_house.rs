//! In-house trainings, which run free of charge on their account's own and borrowed machines.
//!
//! Such a job has no order in the book. It takes the idle machines that fit it, up to the number that it
//! wants, and a busy machine stays idle for it once it is the account's turn. Each machine counts as a party
//! of its own, so the machines check each other as those of different owners would. They are not
//! independent, and so the job earns them no computing power, weight, reliability or subsidy.

use super::{close, members};
use crate::{
    accounting::work::Resources,
    arrays::{lending, member_limits, member_shares, parallel_leases, returns},
    beacon,
    closing::CloseReason,
    command::arrays::Abilities,
    context::Context,
    ids::{AccountId, JobId, MachineId, OfferId},
    market::{attributes::MachineRows, index_sync},
    money::Money,
    outcome::{Detail, Refusal},
    power::speeds,
    registry::RowPosition,
    rows::{
        jobs::{BorrowedMachine, JobRow, JobState},
        machines::MachineRow,
        market::{DURATION_S_MAX, MatchedMachine, ORDER_MACHINES_MAX, START_DEADLINE_DEFAULT_S},
    },
    state::State,
};
use std::iter;

/// The explanation for users of why an in-house job has not started.
const WAITING_REASON: &str =
    "It waits until one of the account's own and borrowed machines that fit it is free.";

/// The maximum number of machines that one search examines.
const SCANNED_MAX: usize = 4_096;
/// The maximum number of an account's waiting trainings for which a machine considers staying idle.
const WAITING_SCANNED_MAX: usize = 16;

impl State {
    /// Returns whether a training runs on its account's own and borrowed machines.
    pub fn is_in_house(&self, job: JobId) -> bool {
        self.jobs.in_house.contains(&job)
    }

    /// Returns the party of a machine in a training. Machines of one party never verify each other.
    pub(crate) fn party_in(&self, job: JobId, machine: MachineId, owner: AccountId) -> AccountId {
        if self.is_in_house(job) { AccountId(machine.0) } else { self.party_of_owner(owner) }
    }
}

/// Returns the fewest machines with which a job starts. Only other members check a step-synchronous job, so it waits
/// for a second machine if it could have one.
fn least(state: &State, row: &JobRow) -> usize {
    let wants_two = row.spec.sync.is_step() && row.order.machines > 1;
    if wants_two && within_limits(state, row, capable(state, row)).nth(1).is_some() { 2 } else { 1 }
}

/// Validates the terms of a new job, and checks that its account has machines for it.
///
/// # Errors
/// Refuses terms like those of an order, and with `no_own_machines`.
pub(super) fn check(state: &State, row: &JobRow) -> Result<(), Refusal> {
    let order = &row.order;
    if !order.price_limit.is_zero() || !order.total_limit.is_zero() {
        Err(Refusal::BadSpec(Detail::new("an in-house job has no price and no total limit")))
    } else if order.machines == 0 {
        Err(Refusal::ZeroMachines)
    } else if order.machines > ORDER_MACHINES_MAX {
        Err(Refusal::TooManyWanted)
    } else if order.duration_s == 0 {
        Err(Refusal::ZeroDuration)
    } else if order.duration_s > DURATION_S_MAX {
        Err(Refusal::BadDuration)
    } else if order.start_deadline_s > DURATION_S_MAX {
        Err(Refusal::BadStartDeadline)
    } else {
        let owners: Vec<AccountId> = lending::lenders(state, row.owner).collect();
        let large = state
            .machines
            .by_memory()
            .range((members::memory_bytes(&row.spec), MachineId([0; 20]))..);
        let mut own = large.map(|(_, owner)| owners.contains(owner)).enumerate();
        // In a large network the search gives up, and the job's deadline decides.
        own.any(|(scanned, is_own)| is_own || scanned >= SCANNED_MAX)
            .then_some(())
            .ok_or(Refusal::NoOwnMachines)
    }
}

/// Registers a new job, and starts it if machines are idle.
pub(super) fn open(state: &mut State, ctx: &mut Context, owner: AccountId, job: JobId) {
    if let Some(row) = state.jobs.rows.get_mut(&job) {
        WAITING_REASON.clone_into(&mut row.reason);
    }
    state.jobs.in_house.insert(job, Vec::new());
    state.jobs.waiting_in_house.insert((owner, ctx.index, job), ());
    try_start(state, ctx, job);
}

/// Returns whether a machine is unrented and measured, and could run or verify a job.
fn is_capable(
    state: &State,
    (job, needs): (&JobRow, members::MemberNeeds),
    machine: &MachineRow,
) -> bool {
    let is_gpu = state.abilities(machine.id).contains(Abilities::MODELS_ON_GPU);
    machine.may_be_hired()
        && speeds::has_fgemm(state, machine.id)
        && (job.spec.language().is_some() || !is_gpu)
        && needs.are_met_by(state, machine.id)
        && state.can_decrypt(machine.id, job.id)
        && MachineRows::of(state, machine).suits_tasks(&job.order.query)
}

/// Returns the account's own and borrowed machines that could run or verify a job, busy or not.
pub(crate) fn capable<'a>(
    state: &'a State,
    job: &'a JobRow,
) -> impl Iterator<Item = &'a MachineRow> {
    let machines = lending::usable_machines(state, job.owner).take(SCANNED_MAX);
    let needs = members::MemberNeeds::of(&job.spec);
    machines
        .filter_map(|id| state.machines.get(&id))
        .filter(move |row| is_capable(state, (job, needs), row))
}

/// Returns whether a machine has no tasks.
pub(crate) fn is_idle(state: &State, machine: MachineId) -> bool {
    parallel_leases::leases_of(state, machine).next().is_none()
}

/// Returns those of these machines that a job may take together within its loans and its member's limits.
fn within_limits<'a>(
    state: &'a State,
    job: &'a JobRow,
    machines: impl Iterator<Item = &'a MachineRow>,
) -> impl Iterator<Item = &'a MachineRow> {
    let mut room = member_limits::room(state, state.submitter(job.id), None);
    let mut borrowed = lending::BorrowedCores::default();
    machines.filter(move |row| {
        let size = Resources::of_machine(state, row.id);
        let fits = room.is_none_or(|room| room.fits(size) > 0)
            && borrowed.admits(state, job.owner, row.id, true);
        room = room.map(|room| if fits { room.minus(size) } else { room });
        fits
    })
}

/// Returns the idle machines that a job may take together, with the fastest first.
pub(crate) fn idle_machines(state: &State, job: &JobRow) -> Vec<MatchedMachine> {
    let mut idle: Vec<&MachineRow> =
        capable(state, job).filter(|row| is_idle(state, row.id)).collect();
    idle.sort_by_cached_key(|row| std::cmp::Reverse(speeds::fgemm(state, row.id)));
    let free = |row: &MachineRow| MatchedMachine {
        machine: row.id,
        owner: row.owner,
        offer: OfferId([0; 20]),
        place: RowPosition::default(),
        price_per_hour: Money::ZERO,
    };
    within_limits(state, job, idle.into_iter()).map(free).collect()
}

/// Returns whether an idle machine should wait for one of an account's trainings instead of taking tasks.
pub(crate) fn awaits(state: &State, account: AccountId, machine: &MachineRow) -> bool {
    let jobs = waiting(state, account).take(WAITING_SCANNED_MAX);
    // A job that may not take the machine must not keep it idle.
    jobs.filter_map(|job| state.jobs.get(&job)).any(|row| {
        is_capable(state, (row, members::MemberNeeds::of(&row.spec)), machine)
            && within_limits(state, row, iter::once(machine)).next().is_some()
    })
}

/// Returns an account's in-house trainings that wait for machines, oldest first.
fn waiting(state: &State, account: AccountId) -> impl Iterator<Item = JobId> {
    let all = (account, 0, JobId([0; 20]))..=(account, u64::MAX, JobId([0xff; 20]));
    state.jobs.waiting_in_house.range(all).map(|((.., job), ())| *job)
}

/// Starts a waiting job if enough machines are idle. Otherwise it waits for the next beacon round, or expires.
pub(super) fn try_start(state: &mut State, ctx: &mut Context, job: JobId) {
    let Some(row) =
        state.jobs.get(&job).filter(|row| row.state == JobState::Waiting && state.is_in_house(job))
    else {
        return;
    };
    let mut machines = idle_machines(state, row);
    machines.truncate(row.order.machines as usize);
    if machines.len() >= least(state, row) {
        stop_waiting(state, ctx, job);
        machines.iter().for_each(|matched| take(state, ctx, job, matched.machine));
        ctx.event(
            "job.matched",
            job,
            format!("Job {job} has its machines, {} in all.", machines.len()),
        );
        return members::matched(state, ctx, job, machines);
    }
    let wait_s = Some(row.order.start_deadline_s).filter(|wait_s| *wait_s > 0);
    let wait_ms = wait_s.unwrap_or(START_DEADLINE_DEFAULT_S).saturating_mul(1_000);
    if ctx.now_ms.saturating_sub(row.submitted_ms) >= wait_ms {
        let text =
            "None of the account's own and borrowed machines that fit it became free in time.";
        return close::close(state, ctx, job, JobState::Expired, CloseReason::Expired, text);
    }
    // A machine that has stayed idle for the job takes other work if the job's limits no longer admit it.
    let idle = capable(state, row).filter(|machine| is_idle(state, machine.id));
    idle.for_each(|machine| ctx.schedule_machine(machine.id));
    let next = state.beats.newest().number.saturating_add(1);
    beacon::wait_for(state, job, next);
}

/// Removes a job from the waiting ones, and lets the machines that have stayed idle for it take other work.
fn stop_waiting(state: &mut State, ctx: &mut Context, job: JobId) {
    let Some((row, index)) = state.jobs.get(&job).zip(state.submission_index(job)) else { return };
    let key = (row.owner, index, job);
    if state.jobs.waiting_in_house.contains(&key) {
        capable(state, row).for_each(|machine| ctx.schedule_machine(machine.id));
        state.jobs.waiting_in_house.remove(&key);
    }
}

/// Gives a machine to a job until the job closes.
pub(crate) fn take(state: &mut State, ctx: &mut Context, job: JobId, machine: MachineId) {
    let Some(owner) = state.owner_of(job) else { return };
    let lent = lending::acquire_cores(state, machine, owner);
    if let Some(machines) = state.jobs.in_house.get_mut(&job) {
        machines.push(BorrowedMachine { machine, lent, since_ms: ctx.now_ms });
    }
    member_shares::acquire(state, job);
    state.machines.set_job(&machine, Some(job));
    returns::on_user_changed(state, ctx, machine);
    index_sync::machine_changed(state, ctx, machine);
}

/// Charges the machines of a job that closes to its loans and to its member's share.
pub(super) fn on_closed(state: &mut State, ctx: &mut Context, job: JobId) {
    let Some(owner) = state.owner_of(job).filter(|_| state.is_in_house(job)) else { return };
    stop_waiting(state, ctx, job);
    let machines = state.jobs.in_house.insert(job, Vec::new()).unwrap_or_default();
    for BorrowedMachine { machine, lent, since_ms } in machines {
        let ms = ctx.now_ms.saturating_sub(since_ms);
        lending::record_usage(state, machine, owner, lent, ms);
        lending::release_cores(state, machine, owner, lent);
        member_shares::record(state, job, machine, ms);
        member_shares::release(state, job);
    }
}
