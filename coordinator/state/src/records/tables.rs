//! The tables of retirement.

use super::tree::Peaks;
use crate::{
    ids::{AgreementId, Hash, JobId, MachineId},
    part::subsystem,
    rows::records::{Resident, RetiredMachine, RetiredTotals, Retiree, RetirementPolicy},
    table::Table,
};
use std::sync::Arc;

subsystem! {
    /// The queue for retirement, and the commitment to everything that has retired.
    Records {
        pub(super) policy: Table<(), RetirementPolicy, 4> = "retirement_policy",
        pub(super) residents: Table<JobId, Resident, 64> = "resident_jobs",
        /// The agreements that each array job has made, which determine its cost.
        pub(super) rentals: Table<(JobId, AgreementId), (), 64> = "job_rentals" => by_job,
        /// The ids that must stay, each with the id that needs it: a job whose outputs another job
        /// reads, an agreement with its job, an offer with its agreement, and a vault with its job.
        pub(super) pins: Table<([u8; 20], [u8; 20]), (), 64> = "pins",
        /// The estimated size in bytes of everything that waits to retire, by the time of its end.
        pub(super) queue: Table<(u64, Retiree), u64, 64> = "retirement_queue",
        pub(super) queued_bytes: Table<(), u64, 4> = "retirement_queue_bytes",
        /// The peaks over the sealed tiles, and the size of the open tile in bytes.
        pub(super) tree: Table<(), (Peaks, u64), 4> = "record_tree",
        /// The records of the open tile with their leaves, by position.
        pub(super) open: Table<u64, (Hash, Arc<[u8]>), 16> = "open_tile",
        /// The recent roots over all records with their ledger times in ms, by the position after the
        /// last record.
        pub(super) roots: Table<u64, (Hash, u64), 64> = "record_roots",
        pub(super) totals: Table<(), RetiredTotals, 4> = "retired_totals",
        /// The machines that have retired and have not returned.
        pub(super) machines: Table<MachineId, RetiredMachine, 64> = "retired_machines",
        /// The position of the record with the envelope that names a machine's owner, until a `Recall`
        /// restores that envelope or the owner signs another one.
        pub(super) envelopes: Table<MachineId, u64, 64> = "retired_envelopes",
        /// The last machine that the sweep for departed machines has examined, unless it starts again.
        pub(super) swept: Table<(), MachineId, 4> = "machine_sweep",
    }
}

impl Records {
    /// Returns whether anything has ever retired.
    pub(crate) const fn has_any(&self) -> bool {
        !self.tree.is_empty()
    }

    pub(crate) fn set_policy(&mut self, policy: RetirementPolicy) {
        self.policy.insert((), policy);
    }

    /// Returns every job in the state with the bytes that it takes from its owner's budget.
    pub(crate) fn charges(&self) -> impl Iterator<Item = (JobId, u64)> {
        self.residents.iter().map(|(job, row)| (*job, row.charged_bytes))
    }

    pub(crate) fn retired_machine(&self, machine: MachineId) -> Option<&RetiredMachine> {
        self.machines.get(&machine)
    }

    /// Notes that no `Recall` needs to restore a machine's envelope.
    pub(crate) fn forget_envelope(&mut self, machine: MachineId) {
        self.envelopes.remove(&machine);
    }

    pub(super) fn is_pinned(&self, id: [u8; 20]) -> bool {
        self.pins.range((id, [0; 20])..=(id, [0xff; 20])).next().is_some()
    }

    pub(super) fn rentals_of(&self, job: JobId) -> impl Iterator<Item = AgreementId> {
        let all = (job, AgreementId([0; 20]))..=(job, AgreementId([0xff; 20]));
        self.rentals.range(all).map(|((_, agreement), ())| *agreement)
    }

    pub(super) fn queued_bytes(&self) -> u64 {
        self.queued_bytes.get(&()).copied().unwrap_or(0)
    }
}
