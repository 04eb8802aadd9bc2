//! The table of machines' lease queues.

use crate::{
    ids::MachineId, job_rows::RetiredRows, part::subsystem, rows::machines::QueueRow, table::Table,
};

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

    /// Moves the queue of a retiring machine into `out`, unless the machine still owes something, such as
    /// the answer to a row challenge.
    pub(crate) fn take_if_empty(&mut self, machine: MachineId, out: &mut RetiredRows) {
        let is_empty = |row: &QueueRow| {
            *row == QueueRow {
                drills_in_a_row: row.drills_in_a_row,
                run: row.run,
                ..QueueRow::default()
            }
        };
        if self.rows.get(&machine).is_some_and(is_empty) {
            out.one("queues", self.rows.remove(&machine).map(|row| (machine, row)));
        }
    }
}
