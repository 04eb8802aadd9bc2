//! Work units with fewer machines than their campaign's redundancy, in networks that have no more.
//! The coordinators recompute such a unit to confirm the revealed results (protocol.md §1.1), so
//! even a lone machine has a measured speed within two minutes.
//!
//! Every coordinator pays the full cost of the unit, so this is limited to small units, to machines
//! without a reliable speed, and to a few units at a time.

use crate::{
    ids::MachineId,
    rows::{
        drilling::CampaignRow,
        inquiries::is_recomputable,
        power::{PowerRow, SpeedRow},
    },
    state::State,
};
use matrixai_protocol::drilling::{Kernel, Workload};
use std::collections::BTreeSet;

/// The maximum number of benchmark work units in progress at once that have too few machines to
/// confirm each other's results.
const UNCONFIRMED_MAX: usize = 4;
/// The number of benchmark work units for which a new machine is given priority when machines are
/// sampled.
const NEWCOMERS_DRAWN_MAX: u32 = 8;

/// Whether a machine is online and has no reliable speed yet. A machine that has been sampled many
/// times without getting one no longer counts as new.
pub(super) fn is_newcomer(state: &State, machine: MachineId) -> bool {
    let new = |row: &PowerRow| {
        row.speeds.values().all(SpeedRow::provisional) && row.units_drawn < NEWCOMERS_DRAWN_MAX
    };
    state.machines.online().contains(&machine) && state.power.get(&machine).is_none_or(new)
}

/// Updates the index of machines that still need benchmarking, after a change to a machine's online
/// status, speeds or number of work units.
pub(crate) fn update_newcomer(state: &mut State, machine: MachineId) {
    if !is_newcomer(state, machine) {
        state.drilling.newcomers.remove(&machine);
    } else if !state.drilling.newcomers.contains(&machine) {
        state.drilling.newcomers.insert(machine, ());
    }
}

/// Whether a machine's measured speed for a benchmark kernel is missing or provisional.
pub(super) fn lacks_speed(state: &State, machine: MachineId, kernel: Kernel) -> bool {
    let speed = state.power.get(&machine).and_then(|row| row.speeds.get(&kernel));
    kernel != Kernel::Program && speed.is_none_or(SpeedRow::provisional)
}

/// Whether a campaign's next unit may have fewer machines than its redundancy. This is not allowed
/// if enough machines exist and are merely busy.
pub(super) fn is_allowed(state: &State, campaign: &CampaignRow) -> bool {
    let open = state.newest_units().take(UNCONFIRMED_MAX.saturating_mul(8));
    let open = open.filter(|unit| unit.unconfirmed && !unit.state.decided()).count();
    open < UNCONFIRMED_MAX
        && is_recomputable(&campaign.workload)
        && !has_enough_machines(state, campaign)
}

/// Whether enough machines with distinct owners and payees are online for a quorum, whether busy or
/// not.
fn has_enough_machines(state: &State, campaign: &CampaignRow) -> bool {
    let mut parties = BTreeSet::new();
    let independent = state
        .machines
        .online()
        .iter()
        .filter_map(|(machine, ())| state.machines.get(machine))
        .filter(|row| {
            let of_machine = state.beneficiaries(row.owner);
            let fits = row.drills()
                && has_memory_for(state, (row.id, row.inventory.ram_bytes), &campaign.workload);
            let independent = fits && of_machine.iter().all(|party| !parties.contains(party));
            if independent {
                parties.extend(of_machine);
            }
            independent
        });
    independent.take(campaign.redundancy as usize).count() >= campaign.redundancy as usize
}

/// Whether a machine has enough memory for a workload. A memory benchmark may use only memory that
/// no task has reserved.
pub(super) fn has_memory_for(
    state: &State,
    (machine, ram_bytes): (MachineId, u64),
    workload: &Workload,
) -> bool {
    let bytes = workload.memory_bytes();
    ram_bytes >= bytes
        && (!workload.measures_memory() || state.arrays.free_bytes(&machine) >= bytes)
}
