//! The tables of array jobs and of the machines that run them.

use crate::{
    command::verification::RerunFinding,
    ids::{AccountId, AgreementId, Hash, JobId, MachineId, NodeId},
    part::subsystem,
    rows::arrays::{
        ArrayLease, ArrayMember, ArrayRow, CapacityRow, CheckpointRow, LoanRow, PartialReportRow,
        ReportRow, RunQueueKey, ScheduleRow, TrialRow,
    },
    rows::reruns::{RerunProver, RerunRow},
    rows::verification::{AnswerCheck, ProverStanding, VerificationRow},
    table::Table,
};
use matrixai_protocol::{
    array::{GangNetwork, Program, Vault},
    reruns::TrackRecord,
    verification::AnswerCommitment,
};
use std::sync::Arc;

subsystem! {
    /// Array jobs, their leases and reports, and the machines that each account may use for them.
    Arrays {
        pub(super) rows: Table<JobId, ArrayRow, 16> = "arrays",
        pub(super) programs: Table<JobId, Program, 4> = "programs",
        /// The run queue: jobs with pending chunks, in the order in which their owner's machines
        /// consider them.
        pub(super) run_queue: Table<RunQueueKey, (), 64> = "array_turns",
        /// Live jobs without pending chunks, which are the candidates for work stealing.
        pub(super) tails: Table<RunQueueKey, (), 64> = "array_tails",
        /// Job dependencies, as `(dependency, dependent)` pairs.
        pub(super) after: Table<(JobId, JobId), (), 64> = "array_after",
        /// The length of each range of pending chunks, by job and first chunk.
        pub(super) waiting: Table<(JobId, u32), u32, 64> = "array_waiting",
        pub(super) leases: Table<(JobId, u32), ArrayLease, 64> = "array_leases",
        /// Leases, indexed by their expected end.
        pub(super) ends: Table<(JobId, u64, u32), (), 64> = "array_ends",
        pub(super) members: Table<(JobId, MachineId), ArrayMember, 64> = "array_members",
        pub(super) reports: Table<(JobId, u32), ReportRow, 64> = "array_reports",
        /// The number of times that a machine was lost while running a lease that started at this
        /// chunk.
        pub(super) crashes: Table<(JobId, u32), u32, 64> = "array_crashes",
        /// The reports on chunks of tasks in which only some tasks have finished.
        pub(super) partial_reports: Table<(JobId, u32), PartialReportRow, 64> = "array_parts",
        /// Chunks that were given back from the middle of a lease, by job, fencing token and chunk.
        pub(super) gaps: Table<(JobId, u32, u32), (), 64> = "array_gaps",
        /// Machines on which tasks of a job have ended, but none has succeeded.
        pub(super) trials: Table<(JobId, MachineId), TrialRow, 16> = "array_trials",
        pub(super) capacities: Table<MachineId, CapacityRow, 64> = "capacities",
        /// Rental agreements that end with an array job.
        pub(super) rentals: Table<(JobId, AgreementId), (), 64> = "array_rents",
        /// The available machines that accept array jobs, indexed by the account that currently
        /// uses them.
        pub(super) pools: Table<(AccountId, MachineId), (), 64> = "crews",
        /// The available machines that are idle, indexed by the account that currently uses them.
        pub(super) idle: Table<(AccountId, MachineId), (), 64> = "idle",
        /// The busy machines that have spare capacity, indexed by the account that currently uses
        /// them.
        pub(super) with_spare: Table<(AccountId, MachineId), (), 64> = "roomy",
        /// Loans of machines, by lender and borrower.
        pub(super) loans: Table<(AccountId, AccountId), LoanRow, 64> = "loans",
        /// The accepted loans of machines, indexed by borrower and lender.
        pub(super) borrowed: Table<(AccountId, AccountId), (), 64> = "borrowed",
        /// The signed envelopes that are kept for workers to verify, by their hash, each with its number of uses.
        /// The bytes are shared, because a page is copied whenever one of its counts changes.
        pub(super) envelopes: Table<Hash, (u32, Arc<[u8]>), 8> = "kept_envelopes",
        /// The envelopes of each open job and each account, and whether they are a job's submission.
        pub(super) envelope_uses: Table<([u8; 20], Hash), bool, 64> = "envelope_uses",
        /// The schedules of recurring jobs.
        pub(super) schedules: Table<JobId, ScheduleRow, 4> = "schedules",
        /// The checkpoint directory of each job that has one.
        pub(super) checkpoint_directories: Table<JobId, String, 16> = "checkpoint_folders",
        /// The retained checkpoints of each task, with the newest last.
        pub(super) checkpoints: Table<(JobId, u64), Vec<CheckpointRow>, 16> = "checkpoints",
        /// The time that unreachable machines keep a job's tasks, in seconds, where it is not the
        /// default.
        pub(super) away: Table<JobId, u32, 64> = "array_away",
        /// The maximum number of tasks that run at once, for the jobs that have such a limit.
        pub(super) throttles: Table<JobId, u32, 64> = "array_throttles",
        /// Leases of unreachable machines, with the ledger time at which each ends, ms.
        pub(super) suspended: Table<(JobId, u32), u64, 64> = "array_suspended",
        /// Rented machines whose workers have announced that they are shutting down.
        pub(super) departed: Table<MachineId, (), 64> = "departed",
        /// The network of each gang that has asked for a particular one.
        pub(super) gang_networks: Table<JobId, GangNetwork, 64> = "gang_networks",
        /// The jobs in whose only task their owner works through streams.
        pub(super) interactive: Table<JobId, (), 64> = "interactive",
        /// The interactive jobs that have ordered a machine, and run on no other.
        pub(super) dedicated: Table<JobId, (), 64> = "dedicated",
        /// The terms and totals of the checks of each inference job.
        pub(super) verifications: Table<JobId, VerificationRow, 16> = "verifications",
        /// The reports that wait for their sample, by job, beacon round and first task.
        pub(super) unsampled: Table<(JobId, u64, u32), AnswerCommitment, 32> = "unsampled",
        pub(super) checks: Table<(JobId, u32), AnswerCheck, 16> = "answer_checks",
        /// The checks that have no verdict.
        pub(super) open_checks: Table<(JobId, u32), (), 64> = "open_checks",
        /// The open checks that have a verifier, indexed by that machine.
        pub(super) elected: Table<(MachineId, JobId, u32), (), 64> = "elected",
        pub(super) provers: Table<(JobId, MachineId), ProverStanding, 64> = "provers",
        /// The machines that have missed the deadline of a check in a job.
        pub(super) late_verifiers: Table<(JobId, MachineId), (), 64> = "late_verifiers",
        /// The jobs that are verified programs.
        pub(super) reruns: Table<JobId, RerunRow, 64> = "reruns",
        pub(super) rerun_provers: Table<(JobId, MachineId), RerunProver, 64> = "rerun_provers",
        /// The reruns that wait for a coordinator's comparison, with their machines and records.
        pub(super) comparisons: Table<(JobId, u32), (MachineId, Hash), 64> = "comparisons",
        /// Each coordinator's finding on those reruns, with the fuel of the rerun.
        pub(super) findings: Table<(JobId, u32), Vec<(NodeId, (RerunFinding, u64))>, 16> = "comparison_findings",
        /// The job and the machine whose results each vault of withheld artifacts holds.
        pub(super) withheld: Table<Vault, (JobId, MachineId), 64> = "withheld",
        /// The track records of machines, by whether the machine was rented. Jobs of its own owner
        /// cost nothing, and so must not lower the share that is checked for renters.
        pub(super) track_records: Table<(MachineId, bool), TrackRecord, 64> = "track_records",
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

    /// Returns whether the job has a lease with this fencing token.
    pub(crate) fn has_lease(&self, job: JobId, attempt: u32) -> bool {
        self.leases.contains(&(job, attempt))
    }

    /// Returns a machine's measured speed in a job, or 0 if it has none.
    pub(crate) fn speed(&self, job: JobId, machine: MachineId) -> u64 {
        self.members.get(&(job, machine)).map_or(0, |member| member.speed)
    }

    /// Returns the report that contains a task of a job whose chunks have one task each.
    pub(crate) fn commitment(&self, job: JobId, task: u32) -> Option<AnswerCommitment> {
        let (&(of, first), report) = self.reports.at_or_before(&(job, task))?;
        let ReportRow { machine, count, root, records, .. } = *report;
        let contains = of == job && task.saturating_sub(first) < count;
        contains.then_some(AnswerCommitment {
            prover: machine.0,
            first,
            count,
            root,
            evidence: records.unwrap_or_default(),
        })
    }

    /// Returns the free memory that a machine has reported, in bytes.
    pub(crate) fn free_bytes(&self, machine: &MachineId) -> u64 {
        self.capacities.get(machine).map_or(0, |row| row.free_bytes)
    }

    /// Returns the number of cores that a machine has declared.
    pub(crate) fn cores(&self, machine: &MachineId) -> u32 {
        self.capacities.get(machine).map_or(0, |row| row.room.cores)
    }

    /// Records that an agreement was made for an array job and ends with it.
    pub(crate) fn add_rental(&mut self, job: JobId, agreement: AgreementId) {
        self.rentals.insert((job, agreement), ());
    }
}
