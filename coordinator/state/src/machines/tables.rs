//! The tables of machines.

use crate::{
    command::{Features, Programs},
    ids::{AccountId, AgreementId, JobId, MachineId},
    part::room,
    rows::machines::{MachineRow, Slot},
    table::Table,
};

room! {
    /// What there is of machines, and which can be had for what.
    Machines {
        pub(super) rows: Table<MachineId, MachineRow, 64> = "machines",
        /// Those with a live session.
        pub(super) online: Table<MachineId, ()> = "online",
        /// Those neither revoked nor suspended, with their owners.
        pub(super) by_memory: Table<(u64, MachineId), AccountId> = "by_memory",
        /// Of those whose workers know private jobs.
        pub(super) features: Table<MachineId, Features, 64> = "features",
    }
}

impl Machines {
    pub(crate) const fn rows(&self) -> &Table<MachineId, MachineRow, 64> {
        &self.rows
    }

    pub(crate) const fn online(&self) -> &Table<MachineId, ()> {
        &self.online
    }

    pub(crate) const fn by_memory(&self) -> &Table<(u64, MachineId), AccountId> {
        &self.by_memory
    }

    pub(crate) fn get(&self, machine: &MachineId) -> Option<&MachineRow> {
        self.rows.get(machine)
    }

    pub(crate) const fn features(&self) -> &Table<MachineId, Features, 64> {
        &self.features
    }

    /// A worker says what it can do; answers whether that is news.
    pub(crate) fn set_features(&mut self, machine: MachineId, features: Option<&Features>) -> bool {
        if self.features.get(&machine) == features {
            return false;
        }
        self.features.remove(&machine);
        if let Some(features) = features {
            self.features.insert(machine, features.clone());
        }
        true
    }

    /// There is a machine now, which was not there before.
    pub(crate) fn add(&mut self, row: MachineRow) {
        self.by_memory.insert((row.inventory.ram_bytes, row.id), row.owner);
        if row.online {
            self.online.insert(row.id, ());
        }
        self.rows.insert(row.id, row);
    }

    /// What a machine's slot does from now on. `false` for a machine that there is not.
    pub(crate) fn set_slot(&mut self, machine: &MachineId, slot: Option<Slot>) -> bool {
        self.change(machine, |row| row.slot = slot)
    }

    /// The agreement under which a machine is rented.
    pub(crate) fn set_agreement(&mut self, machine: &MachineId, agreement: Option<AgreementId>) {
        self.change(machine, |row| row.agreement = agreement);
    }

    /// The job that a machine was rented for.
    pub(crate) fn set_job(&mut self, machine: &MachineId, job: Option<JobId>) {
        self.change(machine, |row| row.job = job);
    }

    /// Whose programs a machine runs.
    pub(crate) fn set_programs(&mut self, machine: &MachineId, programs: Programs) {
        self.change(machine, |row| row.programs = programs);
    }

    /// Whether a machine declines to drill.
    pub(crate) fn set_undrilled(&mut self, machine: &MachineId, undrilled: bool) {
        self.change(machine, |row| row.undrilled = undrilled);
    }

    /// A machine did, or did not, what was agreed on.
    pub(crate) fn count_kept(&mut self, machine: &MachineId, kept: bool) {
        self.change(machine, |row| row.reliability.count(kept));
    }

    fn change(&mut self, machine: &MachineId, change: impl FnOnce(&mut MachineRow)) -> bool {
        self.rows.get_mut(machine).map(change).is_some()
    }

    /// Any row, to be put as a test needs it.
    #[cfg(test)]
    pub(crate) fn rows_mut(&mut self) -> &mut Table<MachineId, MachineRow, 64> {
        &mut self.rows
    }
}
