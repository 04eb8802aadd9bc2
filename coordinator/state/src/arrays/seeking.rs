//! Whether a machine can run an array's tasks, how many at once, and whose arrays it works for.

use super::{CapacityRow, FAILURES_MAX, Needs, lending, notice};
use crate::{
    ids::{AccountId, JobId, MachineId},
    machines::MachineRow,
    market::{attributes::MachineRows, query::Preference},
    rows::arrays::Standing,
    state::State,
};
use matrixai_protocol::array::ArraySpec;
use std::{cell::OnceCell, cmp::Reverse};

/// What an array likes of machines without work, where there are several.
pub(super) struct Liking<'a> {
    /// Arrays whose files its tasks find: who made some has them.
    made_by: Vec<JobId>,
    prefer: Option<&'a Preference>,
}

impl<'a> Liking<'a> {
    /// None if it takes them as they come.
    pub(super) fn of(state: &'a State, job: JobId) -> Option<Self> {
        let prefer = state.arrays.rows.get(&job)?.prefer.as_ref();
        let program = state.arrays.programs.get(&job)?;
        let made_by: Vec<JobId> = program.files_of.iter().chain(&program.each_of).map(|of| JobId(of.job)).collect();
        (prefer.is_some() || !made_by.is_empty()).then_some(Self { made_by, prefer })
    }

    /// Puts what it likes best first.
    pub(super) fn sort(&self, state: &State, machines: &mut [MachineId]) {
        machines.sort_by_cached_key(|machine| {
            let made = self.made_by.iter().any(|job| state.arrays.members.contains(&(*job, *machine)));
            let row = state.machines.get(machine);
            let worth =
                self.prefer.zip(row).and_then(|(prefer, row)| prefer.numeric().value(&MachineRows::of(state, row)));
            Reverse((made, worth))
        });
    }
}

/// Whose arrays may have a machine's next tasks, in their turns.
pub(super) fn users(state: &State, machine: MachineId) -> Vec<AccountId> {
    let Some(row) = state.machines.get(&machine) else { return Vec::new() };
    match user(state, row) {
        Some(owner) if row.agreement.is_none() => {
            lending::in_turn(state, owner, state.arrays.capacities.get(&machine).map_or(0, |row| row.room.cores))
        }
        user => user.into_iter().collect(),
    }
}

/// Whether an account's tasks may stay on a machine, which need not be online.
pub(super) fn may_use(state: &State, row: &MachineRow, account: AccountId) -> bool {
    let lent = |user| row.agreement.is_none() && lending::is_lent(state, user, account);
    holder(state, row).is_some_and(|user| user == account || lent(user))
}

/// Who has a machine now, and may give it more.
pub(super) fn user(state: &State, row: &MachineRow) -> Option<AccountId> {
    // Who rents it has it to the end, also if it is to rest then.
    let takes_more = match row.agreement {
        Some(_) => row.available() && !row.is_silent() && !state.arrays.departed.contains(&row.id),
        None => row.takes_more(),
    };
    holder(state, row).filter(|_| takes_more)
}

/// Who has a machine now.
fn holder(state: &State, row: &MachineRow) -> Option<AccountId> {
    if row.revoked || row.proven_wrong() || row.job.is_some() {
        return None;
    }
    let Some(agreement) = row.agreement else { return Some(row.owner) };
    let begun = state.agreements.get(&agreement).filter(|row| row.started_ms.is_some() && row.closed.is_none());
    begun.map(|row| row.buyer)
}

/// Whether a machine of the array's crew can run its tasks.
pub(super) fn fits(state: &State, machine: MachineId, job: JobId) -> bool {
    Seeker::of(state, machine).is_some_and(|seeker| seeker.fits(job))
}

/// A machine that looks for work, with its rows, which are the same for every array that it looks at.
pub(super) struct Seeker<'a> {
    state: &'a State,
    pub(super) row: &'a MachineRow,
    capacity: &'a CapacityRow,
    /// What queries ask about: few arrays have one.
    described: OnceCell<MachineRows<'a>>,
}

impl<'a> Seeker<'a> {
    pub(super) fn of(state: &'a State, machine: MachineId) -> Option<Self> {
        let (row, capacity) = (state.machines.get(&machine)?, state.arrays.capacities.get(&machine)?);
        Some(Self { state, row, capacity, described: OnceCell::new() })
    }

    /// Whether it can run an array's tasks.
    pub(super) fn fits(&self, job: JobId) -> bool {
        let Self { state, row, capacity, described } = self;
        let Some(array) = state.arrays.rows.get(&job) else { return false };
        let needs = array.needs();
        let described = || described.get_or_init(|| MachineRows::of(state, row));
        allows(state, &needs, row)
            && is_large_enough(&needs, row, capacity)
            && notice::has_time(state, row, needs.spec)
            && (needs.query.accepts_all() || needs.query.accepts(described()))
            && !has_failed(state, job, row.id)
    }
}

/// Whether a machine is what the array's owner wants.
pub(super) fn is_wanted(state: &State, needs: &Needs<'_>, machine: &MachineRow) -> bool {
    needs.query.accepts_all() || needs.query.accepts(&MachineRows::of(state, machine))
}

/// Whether a machine's owner lets it run an array's program, and its worker can.
pub(super) fn allows(state: &State, needs: &Needs<'_>, machine: &MachineRow) -> bool {
    let own = needs.owner == machine.owner;
    let on_its_system = !needs.runs_program || machine.programs.has(own);
    let Some(custody) = state.custodies.get(&needs.job) else { return on_its_system };
    // A worker that says nothing of this would take a bundle for tasks that do nothing, and publish what they make.
    let Some(features) = state.machines.features().get(&machine.id) else { return false };
    if !custody.container {
        return on_its_system;
    }
    // The containers of a gang have the machine's network, as programs on its system do.
    let network = if needs.spec.gang { on_its_system } else { true };
    features.containers.has(own)
        && network
        && (features.gpus > 0 || needs.spec.variants().any(|form| form.gpus_e2 == 0))
        && (!custody.internet || features.internet.has(own))
        && (custody.arch.is_empty() || custody.arch == features.arch)
}

/// Whether a machine has what a task needs.
pub(super) fn is_large_enough(needs: &Needs<'_>, machine: &MachineRow, capacity: &CapacityRow) -> bool {
    at_once_on(needs.spec, machine, capacity) > 0
}

/// Whether a machine did not finish its leases of an array too often, or its program does not work there.
pub(super) fn has_failed(state: &State, job: JobId, machine: MachineId) -> bool {
    let often = state.arrays.members.get(&(job, machine)).is_some_and(|member| member.failures >= FAILURES_MAX);
    often || is_barred(state, job, machine)
}

/// Tasks that a machine runs at once of what it has; 0 if not even one.
pub(super) fn at_once_on(spec: &ArraySpec, machine: &MachineRow, has: &CapacityRow) -> u32 {
    spec.concurrency(&has.room, machine.inventory.ram_bytes)
}

/// Tasks of an array that a machine runs at once.
pub(super) fn at_once(state: &State, job: JobId, machine: MachineId) -> u32 {
    let tasks = || {
        let (capacity, array) = (state.arrays.capacities.get(&machine)?, state.arrays.rows.get(&job)?);
        Some(at_once_on(&array.spec, state.machines.get(&machine)?, capacity))
    };
    tasks().unwrap_or(1).max(1)
}

/// Whether a machine gets none of an array, since its program failed there.
pub(super) fn is_barred(state: &State, job: JobId, machine: MachineId) -> bool {
    state.arrays.trials.get(&(job, machine)).is_some_and(|row| row.standing == Standing::Barred)
}
