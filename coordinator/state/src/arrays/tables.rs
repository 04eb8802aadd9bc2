//! The tables of arrays, and of the machines that work for them.

use crate::{
    ids::{AccountId, AgreementId, JobId, MachineId},
    part::room,
    rows::arrays::{
        ArrayLease, ArrayMember, ArrayRow, CapacityRow, CheckpointRow, LoanRow, PartRow, ReportRow, ScheduleRow,
        TrialRow, Turn,
    },
    table::Table,
};
use matrixai_protocol::array::Program;

room! {
    /// Arrays, what is leased and done of them, and who may use which machines for them.
    Arrays {
        pub(super) rows: Table<JobId, ArrayRow, 16> = "arrays",
        pub(super) programs: Table<JobId, Program, 4> = "programs",
        /// Arrays with blocks to lease, in the order of their owners' machines.
        pub(super) turns: Table<Turn, (), 64> = "array_turns",
        /// Those without.
        pub(super) tails: Table<Turn, (), 64> = "array_tails",
        /// Those that wait for another's completion, by that one.
        pub(super) after: Table<(JobId, JobId), (), 64> = "array_after",
        /// Runs of blocks that wait, by their first.
        pub(super) waiting: Table<(JobId, u32), u32, 64> = "array_waiting",
        pub(super) leases: Table<(JobId, u32), ArrayLease, 64> = "array_leases",
        /// Leases by when they should be done.
        pub(super) ends: Table<(JobId, u64, u32), (), 64> = "array_ends",
        pub(super) members: Table<(JobId, MachineId), ArrayMember, 64> = "array_members",
        pub(super) reports: Table<(JobId, u32), ReportRow, 64> = "array_reports",
        /// How often machines were lost with a lease that began with this block.
        pub(super) crashes: Table<(JobId, u32), u32, 64> = "array_crashes",
        /// What is done of blocks that are not whole.
        pub(super) parts: Table<(JobId, u32), PartRow, 64> = "array_parts",
        /// Blocks that were given back out of the middle of a lease.
        pub(super) gaps: Table<(JobId, u32, u32), (), 64> = "array_gaps",
        /// Machines where nothing of an array has succeeded that ended.
        pub(super) trials: Table<(JobId, MachineId), TrialRow, 16> = "array_trials",
        pub(super) capacities: Table<MachineId, CapacityRow, 64> = "capacities",
        /// Agreements that end with an array.
        pub(super) rents: Table<(JobId, AgreementId), (), 64> = "array_rents",
        /// Machines that are there and take arrays, by who has them.
        pub(super) crews: Table<(AccountId, MachineId), (), 64> = "crews",
        /// Those of them without work.
        pub(super) idle: Table<(AccountId, MachineId), (), 64> = "idle",
        /// Those whose tasks leave room for more.
        pub(super) roomy: Table<(AccountId, MachineId), (), 64> = "roomy",
        /// Whom an account lends its machines.
        pub(super) loans: Table<(AccountId, AccountId), LoanRow, 64> = "loans",
        /// The same, by who uses them.
        pub(super) borrowed: Table<(AccountId, AccountId), (), 64> = "borrowed",
        /// Arrays that are submitted again and again.
        pub(super) schedules: Table<JobId, ScheduleRow, 4> = "schedules",
        /// Where tasks leave files that outlive their machines.
        pub(super) checkpoint_folders: Table<JobId, String, 16> = "checkpoint_folders",
        /// Sets of them by task, the newest last.
        pub(super) checkpoints: Table<(JobId, u64), Vec<CheckpointRow>, 16> = "checkpoints",
        /// How long unreachable machines keep the tasks of a job, seconds, where that is not the default.
        pub(super) away: Table<JobId, u32, 64> = "array_away",
        /// Leases of unreachable machines, with the ledger time at which each ends, ms.
        pub(super) suspended: Table<(JobId, u32), u64, 64> = "array_suspended",
        /// Rented machines whose workers have said that they leave.
        pub(super) departed: Table<MachineId, (), 64> = "departed",
    }
}

impl Arrays {
    pub(crate) const fn has_leases(&self) -> bool {
        !self.leases.is_empty()
    }

    pub(crate) const fn rows(&self) -> &Table<JobId, ArrayRow, 16> {
        &self.rows
    }

    pub(crate) fn get(&self, job: &JobId) -> Option<&ArrayRow> {
        self.rows.get(job)
    }

    pub(crate) fn contains(&self, job: &JobId) -> bool {
        self.rows.contains(job)
    }

    /// Whether a lease of this number holds.
    pub(crate) fn has_lease(&self, job: JobId, attempt: u32) -> bool {
        self.leases.contains(&(job, attempt))
    }

    /// Memory that nobody uses on a machine, as it says, bytes.
    pub(crate) fn free_bytes(&self, machine: &MachineId) -> u64 {
        self.capacities.get(machine).map_or(0, |row| row.free_bytes)
    }

    /// An agreement that ends with an array has begun.
    pub(crate) fn rent(&mut self, job: JobId, agreement: AgreementId) {
        self.rents.insert((job, agreement), ());
    }
}
