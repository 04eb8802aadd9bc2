//! The tables of machines.

use crate::{
    command::arrays::{Abilities, Features, Programs},
    ids::{AccountId, AgreementId, JobId, MachineId},
    job_rows::RetiredRows,
    part::subsystem,
    rows::machines::{MachineRow, Slot},
    table::Table,
};

subsystem! {
    /// All machines, with indexes by presence and by memory size.
    Machines {
        pub(super) rows: Table<MachineId, MachineRow, 64> = "machines",
        /// The machines that have a live session.
        pub(super) online: Table<MachineId, ()> = "online",
        /// The owner of each machine that is neither revoked nor suspended, indexed by the
        /// machine's memory size.
        pub(super) by_memory: Table<(u64, MachineId), AccountId> = "by_memory",
        /// The reports about each machine on which too few coordinators agree so far.
        pub(super) observations: Table<MachineId, Vec<crate::rows::machines::Observation>, 64> = "observations",
        /// The features of the machines whose workers support private jobs.
        pub(super) features: Table<MachineId, Features, 64> = "features",
        /// The machines whose workers can take part in step-synchronous training.
        pub(super) step_sync: Table<MachineId, (), 64> = "step_sync",
        /// The machines whose workers can train decoders with features, and GGUF base models.
        pub(super) decoder_features: Table<MachineId, (), 64> = "decoder_features",
        /// The abilities of the machines that have any.
        pub(super) abilities: Table<MachineId, Abilities, 64> = "abilities",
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

    /// Stores a worker's declared features, and returns whether they changed.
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

    pub(crate) const fn step_sync(&self) -> &Table<MachineId, (), 64> {
        &self.step_sync
    }

    /// Stores whether a worker supports step-synchronous training, and returns whether that
    /// changed.
    pub(crate) fn set_step_sync(&mut self, machine: MachineId, supported: bool) -> bool {
        set_membership(&mut self.step_sync, machine, supported)
    }

    pub(crate) const fn decoder_features(&self) -> &Table<MachineId, (), 64> {
        &self.decoder_features
    }

    /// Stores whether a worker supports decoder features, and returns whether that changed.
    pub(crate) fn set_decoder_features(&mut self, machine: MachineId, supported: bool) -> bool {
        set_membership(&mut self.decoder_features, machine, supported)
    }

    pub(crate) const fn abilities(&self) -> &Table<MachineId, Abilities, 64> {
        &self.abilities
    }

    /// Stores a worker's abilities, and returns whether they changed.
    pub(crate) fn set_abilities(&mut self, machine: MachineId, abilities: Abilities) -> bool {
        if self.abilities.get(&machine).copied().unwrap_or_default() == abilities {
            return false;
        }
        self.abilities.remove(&machine);
        if abilities != Abilities::default() {
            self.abilities.insert(machine, abilities);
        }
        true
    }

    /// Returns whether the state has any feature or ability that a machine's worker has declared.
    pub(crate) fn has_declarations(&self, machine: MachineId) -> bool {
        self.features.contains(&machine)
            || self.step_sync.contains(&machine)
            || self.decoder_features.contains(&machine)
            || self.abilities.contains(&machine)
    }

    /// Moves the features and abilities of a retiring machine into `out`.
    pub(crate) fn take_declarations(&mut self, machine: MachineId, out: &mut RetiredRows) {
        self.observations.remove(&machine);
        out.one("features", self.features.remove(&machine).map(|row| (machine, row)));
        out.one("step_sync", self.step_sync.remove(&machine).map(|()| (machine, ())));
        out.one("decoder_features", self.decoder_features.remove(&machine).map(|()| (machine, ())));
        out.one("abilities", self.abilities.remove(&machine).map(|row| (machine, row)));
    }

    /// Adds a new machine.
    pub(crate) fn add(&mut self, row: MachineRow) {
        self.by_memory.insert((row.inventory.ram_bytes, row.id), row.owner);
        if row.online {
            self.online.insert(row.id, ());
        }
        self.rows.insert(row.id, row);
    }

    /// Sets the lease in a machine's slot. Returns `false` if the machine does not exist.
    pub(crate) fn set_slot(&mut self, machine: &MachineId, slot: Option<Slot>) -> bool {
        self.change(machine, |row| row.slot = slot)
    }

    /// Sets the agreement under which a machine is rented.
    pub(crate) fn set_agreement(&mut self, machine: &MachineId, agreement: Option<AgreementId>) {
        self.change(machine, |row| row.agreement = agreement);
    }

    /// Sets the training job for which a machine is rented.
    pub(crate) fn set_job(&mut self, machine: &MachineId, job: Option<JobId>) {
        self.change(machine, |row| row.job = job);
    }

    /// Sets whose programs a machine runs.
    pub(crate) fn set_programs(&mut self, machine: &MachineId, programs: Programs) {
        self.change(machine, |row| row.programs = programs);
    }

    pub(crate) fn set_seen(&mut self, machine: &MachineId, now_ms: u64) {
        self.change(machine, |row| row.seen_ms = now_ms);
    }

    /// Sets whether a machine opts out of verified benchmarking (drilling).
    pub(crate) fn set_undrilled(&mut self, machine: &MachineId, undrilled: bool) {
        self.change(machine, |row| row.undrilled = undrilled);
    }

    /// Records in a machine's reliability whether it fulfilled an agreement.
    pub(crate) fn record_reliability(&mut self, machine: &MachineId, fulfilled: bool) {
        self.change(machine, |row| row.reliability.count(fulfilled));
    }

    fn change(&mut self, machine: &MachineId, change: impl FnOnce(&mut MachineRow)) -> bool {
        self.rows.get_mut(machine).map(change).is_some()
    }

    /// Returns all rows for modification by tests.
    #[cfg(test)]
    pub(crate) fn rows_mut(&mut self) -> &mut Table<MachineId, MachineRow, 64> {
        &mut self.rows
    }
}

/// Adds a machine to a set or removes it, and returns whether the set changed.
fn set_membership(set: &mut Table<MachineId, (), 64>, machine: MachineId, is_member: bool) -> bool {
    if set.contains(&machine) == is_member {
        return false;
    }
    if is_member {
        set.insert(machine, ());
    } else {
        set.remove(&machine);
    }
    true
}
