//! The network's built-in campaign, which issues work units whenever there are unmeasured machines
//! and no other campaign is open. A new machine therefore has a measured speed within two minutes,
//! without any action by an administrator.

use crate::{
    context::Context,
    ids::{CampaignId, MachineId},
    rows::{drilling::CampaignRow, machines::MachineRow},
    state::State,
};
use matrixai_protocol::drilling::{Kernel, Workload};

/// The workload: products of 512 × 512 matrices, which take one core a fifth of a second and are
/// small enough for coordinators to verify.
const PARAMS: [u32; 8] = [512, 512, 512, 34, 0, 0, 0, 0];
/// The number of units added at a time, which is enough to establish the speed of a machine that is
/// sampled for all of them.
const UNITS: u32 = 6;
const REDUNDANCY: u32 = 3;
/// The maximum number of machines without a measured speed that are examined for the built-in
/// benchmark campaign.
const SEEN_MAX: usize = 64;

/// Adds work units for machines without a measured speed to the built-in benchmark campaign, if no
/// campaign is open.
pub(super) fn renew(state: &mut State, ctx: &Context) {
    let drills = |machine: &MachineId| state.machines.get(machine).is_some_and(MachineRow::drills);
    let wanted =
        || state.drilling.newcomers.iter().take(SEEN_MAX).any(|(machine, ())| drills(machine));
    if !state.genesis.benchmarks_newcomers || !state.drilling.drawing.is_empty() || !wanted() {
        return;
    }
    let Ok(workload) = Workload::new(Kernel::Fgemm, PARAMS) else { return };
    let id = CampaignId::STANDING;
    let known = state.drilling.campaigns.get(&id).cloned();
    let mut row = known.unwrap_or_else(|| CampaignRow::new(id, workload, REDUNDANCY, ctx.now_ms));
    (row.units, row.first_beat) =
        (row.units.saturating_add(UNITS), state.beats.newest().after_now());
    state.drilling.campaigns.insert(id, row);
    state.drilling.drawing.insert(id, ());
}
