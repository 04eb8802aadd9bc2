//! A machine's `fgemm` speed, which determines whether it can train and how large its share of a
//! training job is.

use crate::{
    ids::MachineId,
    rows::power::{PowerRow, SpeedRow},
    state::State,
};
use matrixai_protocol::drilling::Kernel;

/// Returns the `fgemm` speed used to match and split training jobs, or `None` while it is
/// provisional.
pub(crate) fn measured_fgemm(state: &State, machine: MachineId) -> Option<u64> {
    let speed = state.power.rows.get(&machine)?.speeds.get(&Kernel::Fgemm)?;
    if speed.provisional() { None } else { Some(speed.median()) }
}

/// Whether a machine has a reliable speed measurement for the `fgemm` matrix multiplication
/// benchmark.
pub(crate) fn has_fgemm(state: &State, machine: MachineId) -> bool {
    state.power.rows.get(&machine).is_some_and(PowerRow::has_fgemm)
}

/// Returns the current `fgemm` speed in operations per second, even if provisional, or 0 without
/// any sample.
pub(crate) fn fgemm(state: &State, machine: MachineId) -> u64 {
    state
        .power
        .rows
        .get(&machine)
        .and_then(|row| row.speeds.get(&Kernel::Fgemm))
        .map_or(0, SpeedRow::median)
}
