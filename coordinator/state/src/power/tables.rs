//! The tables of computing power.

use crate::{
    ids::MachineId,
    job_rows::RetiredRows,
    part::subsystem,
    rows::power::{DailyPower, PowerRow},
    table::Table,
};

subsystem! {
    /// The measured speeds and earned credit of all machines.
    Power {
        pub(super) rows: Table<MachineId, PowerRow, 64> = "power",
        /// Each machine's effective power at the end of each day, oldest first.
        pub(super) days: Table<MachineId, Vec<DailyPower>, 16> = "power_days",
    }
}

impl Power {
    pub(crate) const fn rows(&self) -> &Table<MachineId, PowerRow, 64> {
        &self.rows
    }

    pub(crate) fn get(&self, machine: &MachineId) -> Option<&PowerRow> {
        self.rows.get(machine)
    }

    /// Moves the daily power of a retiring machine into `out`.
    pub(crate) fn take_days(&mut self, machine: MachineId, out: &mut RetiredRows) {
        out.one("power_days", self.days.remove(&machine).map(|days| (machine, days)));
    }

    /// Sets a machine's speeds and power directly, for tests and benchmarks.
    #[cfg(any(test, feature = "measure"))]
    pub(crate) fn put(&mut self, machine: MachineId, row: PowerRow) {
        self.rows.insert(machine, row);
    }

    /// Returns the table for direct modification by tests.
    #[cfg(test)]
    pub(crate) fn rows_mut(&mut self) -> &mut Table<MachineId, PowerRow, 64> {
        &mut self.rows
    }
}
