//! The limits on the cores and GPUs that a member's jobs use at once.
//!
//! A task counts with what it has asked for, as in `throttle.rs`. A model and a training count with all
//! cores and GPUs of their machines.

use super::{
    member_shares, throttle,
    usage::{runs_model, task_resources},
};
use crate::{
    accounting::work::Resources,
    context::Context,
    ids::{AccountId, JobId, MachineId},
    outcome::{Detail, Refusal},
    rows::{
        access::{MemberNumber, OWN_KEY},
        arrays::ArrayRow,
    },
    state::State,
};
use std::collections::BTreeSet;

impl Resources {
    /// Returns how many times `each` fits into these resources, which is `u64::MAX` if it is nothing.
    pub(crate) fn fits(self, each: Self) -> u64 {
        let times = |room: u64, each: u64| room.checked_div(each).unwrap_or(u64::MAX);
        times(self.cores, each.cores).min(times(self.gpus_e2, each.gpus_e2))
    }

    pub(crate) const fn minus(self, other: Self) -> Self {
        Self {
            cores: self.cores.saturating_sub(other.cores),
            gpus_e2: self.gpus_e2.saturating_sub(other.gpus_e2),
        }
    }
}

/// Returns a member's limits, or `None` if it has none.
fn limits(state: &State, member: MemberNumber) -> Option<Resources> {
    let terms = &state.member(member)?.terms;
    let limit = |limit: u32, scale: u64| match limit {
        0 => u64::MAX,
        limit => u64::from(limit).saturating_mul(scale),
    };
    (terms.cores_max > 0 || terms.gpus_max > 0).then(|| Resources {
        cores: limit(terms.cores_max, 1),
        gpus_e2: limit(terms.gpus_max, 100),
    })
}

/// Returns what a member may still use beside its jobs other than `except`, or `None` if it has no limits.
pub(crate) fn room(
    state: &State,
    member: MemberNumber,
    except: Option<JobId>,
) -> Option<Resources> {
    let limits = limits(state, member)?;
    let active =
        state.arrays.active_jobs.range((member, JobId([0; 20]))..=(member, JobId([0xff; 20])));
    let others = active.map(|((_, job), ())| *job).filter(|job| Some(*job) != except);
    Some(others.fold(limits, |room, job| room.minus(used_by(state, job))))
}

fn used_by(state: &State, job: JobId) -> Resources {
    let whole = |machines: BTreeSet<MachineId>| {
        let each = machines.into_iter().map(|machine| Resources::of_machine(state, machine));
        each.fold(Resources::default(), Resources::plus)
    };
    if let Some(row) = state.jobs.get(&job) {
        // An order that waits may take all that was left when it was placed.
        let is_ordered = row.members.is_empty() && !state.is_in_house(job);
        let everything = limits(state, state.submitter(job)).filter(|_| is_ordered);
        return everything
            .unwrap_or_else(|| whole(row.members.iter().map(|of| of.machine).collect()));
    }
    if runs_model(state, job) {
        return whole(state.array_leases(job).map(|(_, lease)| lease.machine).collect());
    }
    let tasks = throttle::running(state, job).into_values().fold(0, u64::saturating_add);
    state.arrays.rows.get(&job).map(task_resources).unwrap_or_default().times(tasks)
}

/// Returns the number of a job's tasks that its member's limits allow at once, or `None` if they allow all.
pub(super) fn tasks_max(state: &State, job: JobId) -> Option<u32> {
    let room = room(state, state.submitter(job), Some(job)).filter(|_| !runs_model(state, job))?;
    let row = state.arrays.rows.get(&job)?;
    let tasks = room.fits(task_resources(row));
    if row.spec.gang { (tasks < row.spec.tasks).then_some(0) } else { u32::try_from(tasks).ok() }
}

/// Returns whether a job's member may give this machine to a model. Any other job is admitted.
pub(super) fn admits_model(state: &State, job: JobId, machine: MachineId) -> bool {
    let member = state.submitter(job);
    member == OWN_KEY
        || !runs_model(state, job)
        || state.array_leases(job).any(|(_, lease)| lease.machine == machine)
        || room(state, member, None)
            .is_none_or(|of| of.fits(Resources::of_machine(state, machine)) > 0)
}

/// Refuses a new job that the actor's limits would never let start. Otherwise it lowers the job's limit per
/// machine to what they allow, because one chunk of a large job could exceed them.
pub(super) fn adapt(
    state: &State,
    ctx: &Context,
    row: &mut ArrayRow,
    has_model: bool,
) -> Result<(), Refusal> {
    let limits = ctx.member_of(row.owner).and_then(|member| limits(state, member));
    let Some(limits) = limits.filter(|_| !has_model) else { return Ok(()) };
    let tasks = limits.fits(task_resources(row));
    if tasks < if row.spec.gang { row.spec.tasks } else { 1 } {
        let subject = if row.spec.gang { "its tasks need" } else { "one task needs" };
        let reason = format!("{subject} more than the {}", describe(limits));
        return Err(Refusal::MemberLimit(Detail::new(reason)));
    }
    if let Ok(tasks) = u32::try_from(tasks)
        && !(1..=tasks).contains(&row.spec.per_machine)
    {
        row.spec.per_machine = tasks.min(matrixai_protocol::array::RUNNING_LIMIT_MAX);
    }
    Ok(())
}

/// Returns the condition with which an order for a training's machines stays within the actor's limits.
///
/// # Errors
/// Refuses with `member_limit` if not even one core is left for each machine.
pub(crate) fn order_condition(
    state: &State,
    ctx: &Context,
    owner: AccountId,
    machines: u32,
) -> Result<Option<String>, Refusal> {
    let Some(member) = ctx.member_of(owner) else { return Ok(None) };
    let Some((limits, room)) = limits(state, member).zip(room(state, member, None)) else {
        return Ok(None);
    };
    let each = |room: u64| room.checked_div(machines.into()).unwrap_or(0);
    if each(room.cores) == 0 {
        let reason = format!("its other jobs leave too few of the {}", describe(limits));
        return Err(Refusal::MemberLimit(Detail::new(reason)));
    }
    let cores = (limits.cores < u64::MAX).then(|| format!("cores <= {}", each(room.cores)));
    let gpus = (limits.gpus_e2 < u64::MAX).then(|| format!("gpus <= {}", each(room.gpus_e2) / 100));
    Ok(Some(Vec::from_iter(cores.into_iter().chain(gpus)).join(" && ")))
}

fn describe(limits: Resources) -> String {
    let cores = (limits.cores < u64::MAX).then(|| format!("{} cores", limits.cores));
    let gpus = (limits.gpus_e2 < u64::MAX).then(|| format!("{} GPUs", limits.gpus_e2 / 100));
    format!(
        "{} that its member may use at once",
        Vec::from_iter(cores.into_iter().chain(gpus)).join(" and ")
    )
}

/// Explains to users which limits of its member apply to a job, if any do.
pub(crate) fn describe_wait(state: &State, job: JobId) -> Option<String> {
    let limits = limits(state, state.submitter(job))?;
    Some(format!("It waits for room within the {} (`access list`).", describe(limits)))
}

/// Records whether a job uses or has ordered any machine.
pub(crate) fn set_active(state: &mut State, job: JobId, is_active: bool) {
    let member = state.submitter(job);
    if member == OWN_KEY {
        return;
    }
    if is_active {
        state.arrays.active_jobs.insert((member, job), ());
    } else {
        state.arrays.active_jobs.remove(&(member, job));
    }
}

/// Offers a member's waiting jobs again, after one of its jobs has freed cores or GPUs.
pub(crate) fn on_freed(state: &mut State, job: JobId) {
    let member = state.submitter(job);
    if let Some(account) = limits(state, member).and(state.owner_of(job)) {
        member_shares::wake(state, account, member);
    }
}
