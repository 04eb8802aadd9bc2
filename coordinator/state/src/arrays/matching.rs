//! Matches machines to array jobs: whether a machine can run a job's tasks, how many at once, and
//! for which accounts it works.

use super::{gang_networks::NetworkKind, grace, lending, tenancy, verification};
use crate::{
    agreements::contingent,
    command::arrays::{Abilities, Programs},
    ids::{AccountId, JobId, MachineId},
    market::{attributes::MachineRows, query::preference::Preference},
    rows::access::OWN_KEY,
    rows::{
        arrays::{ArrayRow, CapacityRow, FAILURES_MAX, TaskRequirements, TrialStatus},
        machines::MachineRow,
    },
    state::State,
};
use matrixai_protocol::array::ArraySpec;
use std::{cell::OnceCell, cmp::Reverse};

/// An array job's ranking of idle machines.
pub(super) struct MachineRanking<'a> {
    /// The jobs whose outputs this job reads. A machine that ran one of them already has some of
    /// those files.
    input_jobs: Vec<JobId>,
    prefer: Option<&'a Preference>,
}

impl<'a> MachineRanking<'a> {
    /// Returns the job's ranking, or `None` if the job has no preference among machines.
    pub(super) fn of(state: &'a State, job: JobId) -> Option<Self> {
        let prefer = state.arrays.rows.get(&job)?.prefer.as_ref();
        let program = state.arrays.programs.get(&job)?;
        let input_jobs: Vec<JobId> =
            program.files_of.iter().chain(&program.each_of).map(|of| JobId(of.job)).collect();
        (prefer.is_some() || !input_jobs.is_empty()).then_some(Self { input_jobs, prefer })
    }

    /// Sorts machines from the most preferred to the least.
    pub(super) fn sort(&self, state: &State, machines: &mut [MachineId]) {
        machines.sort_by_cached_key(|machine| {
            let has_inputs =
                self.input_jobs.iter().any(|job| state.arrays.members.contains(&(*job, *machine)));
            let row = state.machines.get(machine);
            let score = self
                .prefer
                .zip(row)
                .and_then(|(prefer, row)| prefer.numeric().value(&MachineRows::of(state, row)));
            Reverse((has_inputs, score))
        });
    }
}

/// Returns the accounts whose jobs may run next on a machine, in fair-share order.
pub(super) fn users(state: &State, machine: MachineId) -> Vec<AccountId> {
    let Some(row) = state.machines.get(&machine) else { return Vec::new() };
    match user(state, row) {
        Some(owner) if row.agreement.is_none() => lending::fair_share_order(
            state,
            owner,
            state.arrays.capacities.get(&machine).map_or(0, |row| row.room.cores),
        ),
        user => user.into_iter().collect(),
    }
}

/// Returns whether an account's tasks may stay on a machine. The machine need not be online.
pub(super) fn may_use(state: &State, row: &MachineRow, account: AccountId) -> bool {
    let lent = |user| row.agreement.is_none() && lending::is_lent(state, user, account);
    holder(state, row).is_some_and(|user| user == account || lent(user))
}

/// Returns the account that holds a machine, provided that the machine accepts new work.
pub(super) fn user(state: &State, row: &MachineRow) -> Option<AccountId> {
    // A buyer keeps a machine until the rental ends, even if the machine is to pause afterwards.
    let takes_more = match row.agreement {
        Some(_) => {
            row.available() && !row.is_unresponsive() && !state.arrays.departed.contains(&row.id)
        }
        None => row.accepts_work(),
    };
    holder(state, row).filter(|_| takes_more)
}

/// Returns the account that holds a machine now: its buyer during a rental, and otherwise its
/// owner.
fn holder(state: &State, row: &MachineRow) -> Option<AccountId> {
    if row.revoked || row.proven_wrong() || row.job.is_some() {
        return None;
    }
    let Some(agreement) = row.agreement else { return Some(row.owner) };
    let started = state
        .agreements
        .get(&agreement)
        .filter(|row| row.started_ms.is_some() && row.closed.is_none());
    started.map(|row| row.buyer)
}

/// Returns whether a machine that the job's owner may use can run the job's tasks.
pub(super) fn fits(state: &State, machine: MachineId, job: JobId) -> bool {
    Matcher::of(state, machine).is_some_and(|matcher| matcher.fits(job))
}

/// A machine that is looking for work, with its rows cached across the jobs that it considers.
pub(super) struct Matcher<'a> {
    state: &'a State,
    pub(super) row: &'a MachineRow,
    capacity: &'a CapacityRow,
    /// The rows that queries read. They are loaded lazily, because few jobs have a query.
    described: OnceCell<MachineRows<'a>>,
}

impl<'a> Matcher<'a> {
    pub(super) fn of(state: &'a State, machine: MachineId) -> Option<Self> {
        let (row, capacity) =
            (state.machines.get(&machine)?, state.arrays.capacities.get(&machine)?);
        Some(Self { state, row, capacity, described: OnceCell::new() })
    }

    /// Returns whether the machine can run a job's tasks.
    pub(super) fn fits(&self, job: JobId) -> bool {
        let Self { state, row, described, .. } = self;
        let Some(array) = state.arrays.rows.get(&job) else { return false };
        let described = || described.get_or_init(|| MachineRows::of(state, row));
        self.is_capable(array)
            && (array.query.accepts_all() || described().suits_tasks(&array.query))
    }

    /// Returns whether the machine could run a job's tasks if the job had no query.
    pub(super) fn is_capable(&self, array: &ArrayRow) -> bool {
        let Self { state, row, capacity, .. } = self;
        let needs = array.requirements();
        allows(state, &needs, row)
            && is_large_enough(&needs, row, capacity)
            && tenancy::admits(state, row, array.id)
            && grace::has_time(state, row, needs.spec)
            && !has_failed(state, array.id, row.id)
    }
}

/// Returns whether a machine satisfies the job's query.
pub(super) fn matches_query(
    state: &State,
    needs: &TaskRequirements<'_>,
    machine: &MachineRow,
) -> bool {
    needs.query.accepts_all() || MachineRows::of(state, machine).suits_tasks(needs.query)
}

/// Returns whether a machine's owner permits the job's program and its worker supports it.
pub(super) fn allows(state: &State, needs: &TaskRequirements<'_>, machine: &MachineRow) -> bool {
    if contingent::excludes(state, machine, needs.job) {
        return false;
    }
    let own = needs.owner == machine.owner;
    if state.submitter(needs.job) != OWN_KEY
        && !state.abilities(machine.id).contains(Abilities::DELEGATED_KEYS)
    {
        // An older worker would refuse the member's signature, or leave a revoked key's streams open.
        let checks_signature = own && needs.runs_program && machine.programs == Programs::Owner;
        if checks_signature
            || state.is_interactive(needs.job)
            || state.verification(needs.job).is_some_and(|of| of.is_serving)
        {
            return false;
        }
    }
    let allowed_on_host = !needs.runs_program || machine.programs.allows(own);
    let Some(custody) = state.custodies.get(&needs.job) else { return allowed_on_host };
    // A worker that declares no features would treat a bundle as no-op tasks, and would publish
    // their outputs.
    let Some(features) = state.machines.features().get(&machine.id) else { return false };
    if !state.can_decrypt(machine.id, needs.job) {
        return false;
    }
    if !state.mounts(needs.job).is_empty()
        && !state.abilities(machine.id).contains(Abilities::STORAGE)
    {
        return false;
    }
    if state.verification(needs.job).is_some() {
        let is_program = state.reruns(needs.job).is_some();
        let needed = if is_program { Abilities::VERIFIED_PROGRAMS } else { Abilities::INFERENCE };
        if !state.abilities(machine.id).contains(needed)
            || verification::is_rejected(state, needs.job, machine.id)
            || !state.may_host(machine, needs.job)
        {
            return false;
        }
    }
    if !custody.container {
        return allowed_on_host;
    }
    let network = !needs.spec.gang
        || NetworkKind::ALL.iter().any(|kind| kind.is_provided(state, needs, machine));
    features.containers.allows(own)
        && network
        && (features.gpus > 0 || needs.spec.variants().any(|form| form.gpus_e2 == 0))
        && (!custody.internet || features.internet.allows(own))
        && (custody.arch.is_empty() || custody.arch == features.arch)
}

/// Returns whether a machine has the resources for at least one task.
pub(super) fn is_large_enough(
    needs: &TaskRequirements<'_>,
    machine: &MachineRow,
    capacity: &CapacityRow,
) -> bool {
    concurrency_on(needs.spec, machine, capacity) > 0
}

/// Returns whether a machine that has leased a job now declares that it cannot run it, for example
/// because its containers have stopped working. The job's query is ignored, since the buyer chooses it.
pub(super) fn has_withdrawn(state: &State, machine: &MachineRow, array: &ArrayRow) -> bool {
    let needs = array.requirements();
    state.arrays.capacities.get(&machine.id).is_some_and(|capacity| {
        !allows(state, &needs, machine) || !is_large_enough(&needs, machine, capacity)
    })
}

/// Returns whether a machine has failed a job's leases too often, or the job's program does not
/// work there.
pub(super) fn has_failed(state: &State, job: JobId, machine: MachineId) -> bool {
    let too_often = state
        .arrays
        .members
        .get(&(job, machine))
        .is_some_and(|member| member.failures >= FAILURES_MAX);
    too_often || is_barred(state, job, machine)
}

/// Returns how many tasks a machine's declared capacity allows it to run concurrently, which may
/// be 0.
pub(super) fn concurrency_on(
    spec: &ArraySpec,
    machine: &MachineRow,
    capacity: &CapacityRow,
) -> u32 {
    spec.concurrency(&capacity.room, machine.inventory.ram_bytes)
}

/// Returns how many tasks of a job a machine runs concurrently, at least 1.
pub(super) fn concurrency(state: &State, job: JobId, machine: MachineId) -> u32 {
    if let Some(row) = state.verification(job).filter(|_| state.reruns(job).is_none()) {
        return row.terms.at_once;
    }
    let tasks = || {
        let (capacity, array) =
            (state.arrays.capacities.get(&machine)?, state.arrays.rows.get(&job)?);
        Some(concurrency_on(&array.spec, state.machines.get(&machine)?, capacity))
    };
    tasks().unwrap_or(1).max(1)
}

/// Returns whether a machine is barred from a job because the job's program failed there.
pub(super) fn is_barred(state: &State, job: JobId, machine: MachineId) -> bool {
    state.arrays.trials.get(&(job, machine)).is_some_and(|row| row.status == TrialStatus::Barred)
}
