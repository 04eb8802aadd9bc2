//! The table of machines' lease queues.

use crate::{ids::MachineId, part::subsystem, rows::machines::QueueRow, table::Table};

subsystem! {
    /// The leases that are queued until each machine has finished its current work.
    Queues {
        pub(super) rows: Table<MachineId, QueueRow, 64> = "queues",
    }
}

impl Queues {
    pub(crate) const fn rows(&self) -> &Table<MachineId, QueueRow, 64> {
        &self.rows
    }

    pub(crate) fn get(&self, machine: &MachineId) -> Option<&QueueRow> {
        self.rows.get(machine)
    }

    /// Returns a machine's queue of waiting leases for modification by the scheduler.
    pub(crate) fn get_mut(&mut self, machine: &MachineId) -> Option<&mut QueueRow> {
        self.rows.get_mut(machine)
    }
}
