//! Reads of the online machines that do not visit all of them.

use crate::{ids::MachineId, state::State};
use std::ops::Bound;

impl State {
    /// Returns the online machines in a range of ids, in order of id.
    pub fn online_machines_in(
        &self,
        ids: (Bound<MachineId>, Bound<MachineId>),
    ) -> impl Iterator<Item = MachineId> + '_ {
        self.machines.online().range(ids).map(|(machine, ())| *machine)
    }

    /// Returns the number of online machines.
    pub fn online_count(&self) -> u64 {
        self.machines.online().len()
    }
}
