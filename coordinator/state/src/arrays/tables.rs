//! The tables of array jobs and of the machines that run them.

use crate::{
    command::verification::RerunFinding,
    ids::{AccountId, AgreementId, Hash, JobId, MachineId, NodeId},
    job_rows::RetiredRows,
    part::subsystem,
    rows::access::{MemberNumber, MemberShare},
    rows::arrays::{
        ArrayLease, ArrayMember, ArrayRow, CapacityRow, CheckpointRow, LoanRow, MemberQueueKey,
        PartialReportRow, ReportRow, RunQueueKey, ScheduleRow, TrialRow,
    },
    rows::reruns::{RerunProver, RerunRow},
    rows::verification::{AnswerCheck, ProverStanding, VerificationRow},
    table::Table,
};
use matrixai_protocol::{
    array::{GangNetwork, Program, Vault},
    reruns::TrackRecord,
    sha256,
    verification::AnswerCommitment,
};
use std::sync::Arc;

subsystem! {
    /// Array jobs, their leases and reports, and the machines that each account may use for them.
    Arrays {
        pub(super) rows: Table<JobId, ArrayRow, 16> = "arrays" => by_job,
        pub(super) programs: Table<JobId, Program, 4> = "programs" => by_job,
        /// The run queue: jobs with pending chunks, in the order in which their owner's machines
        /// consider them.
        pub(super) run_queue: Table<RunQueueKey, (), 64> = "array_turns",
        /// Live jobs without pending chunks, which are the candidates for work stealing.
        pub(super) tails: Table<RunQueueKey, (), 64> = "array_tails",
        /// Job dependencies, as `(dependency, dependent)` pairs.
        pub(super) after: Table<(JobId, JobId), (), 64> = "array_after" => by_job,
        /// The same pairs, indexed by dependent.
        dependencies: Table<(JobId, JobId), (), 64> = "array_dependencies",
        /// The length of each range of pending chunks, by job and first chunk.
        pub(super) waiting: Table<(JobId, u32), u32, 64> = "array_waiting" => by_job,
        pub(super) leases: Table<(JobId, u32), ArrayLease, 64> = "array_leases" => by_job,
        /// Leases, indexed by their expected end.
        pub(super) ends: Table<(JobId, u64, u32), (), 64> = "array_ends" => by_job,
        pub(super) members: Table<(JobId, MachineId), ArrayMember, 64> = "array_members" => by_job,
        pub(super) reports: Table<(JobId, u32), ReportRow, 64> = "array_reports" => by_job,
        /// The number of times that a machine was lost while running a lease that started at this
        /// chunk.
        pub(super) crashes: Table<(JobId, u32), u32, 64> = "array_crashes" => by_job,
        /// The reports on chunks of tasks in which only some tasks have finished.
        pub(super) partial_reports: Table<(JobId, u32), PartialReportRow, 64> = "array_parts" => by_job,
        /// Chunks that were given back from the middle of a lease, by job, fencing token and chunk.
        pub(super) gaps: Table<(JobId, u32, u32), (), 64> = "array_gaps" => by_job,
        /// Machines on which tasks of a job have ended, but none has succeeded.
        pub(super) trials: Table<(JobId, MachineId), TrialRow, 16> = "array_trials" => by_job,
        pub(super) capacities: Table<MachineId, CapacityRow, 64> = "capacities",
        /// Rental agreements that end with an array job.
        pub(super) rentals: Table<(JobId, AgreementId), (), 64> = "array_rents" => by_job,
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
        /// The terms on which each lender lends to all accounts of a closed network.
        pub(super) loans_to_all: Table<AccountId, LoanRow, 64> = "loans_to_all",
        /// The loans that follow those terms, by lender and borrower.
        pub(super) derived_loans: Table<(AccountId, AccountId), (), 64> = "derived_loans",
        /// The jobs in the run queue that belong to teams, by member.
        pub(super) member_queue: Table<MemberQueueKey, (), 64> = "member_turns",
        pub(super) member_shares: Table<(AccountId, MemberNumber), MemberShare, 64> = "member_shares",
        /// The members' array jobs that hold leases, and their open trainings.
        pub(super) active_jobs: Table<(MemberNumber, JobId), (), 64> = "member_jobs",
        /// The signed envelopes that are kept for workers to verify, by their hash, each with its number of uses.
        /// The bytes are shared, because a page is copied whenever one of its counts changes.
        pub(super) envelopes: Table<Hash, (u32, Arc<[u8]>), 8> = "kept_envelopes",
        /// The envelopes of each open job and each account, and whether they are a job's submission.
        pub(super) envelope_uses: Table<([u8; 20], Hash), bool, 64> = "envelope_uses",
        /// The schedules of recurring jobs.
        pub(super) schedules: Table<JobId, ScheduleRow, 4> = "schedules" => by_job,
        /// The checkpoint directory of each job that has one.
        pub(super) checkpoint_directories: Table<JobId, String, 16> = "checkpoint_folders" => by_job,
        /// The retained checkpoints of each task, with the newest last.
        pub(super) checkpoints: Table<(JobId, u64), Vec<CheckpointRow>, 16> = "checkpoints" => by_job,
        /// The time that unreachable machines keep a job's tasks, in seconds, where it is not the
        /// default.
        pub(super) away: Table<JobId, u32, 64> = "array_away" => by_job,
        /// The maximum number of tasks that run at once, for the jobs that have such a limit.
        pub(super) throttles: Table<JobId, u32, 64> = "array_throttles" => by_job,
        /// Leases of unreachable machines, with the ledger time at which each ends, ms.
        pub(super) suspended: Table<(JobId, u32), u64, 64> = "array_suspended" => by_job,
        /// Rented machines whose workers have announced that they are shutting down.
        pub(super) departed: Table<MachineId, (), 64> = "departed",
        /// The network of each gang that has asked for a particular one.
        pub(super) gang_networks: Table<JobId, GangNetwork, 64> = "gang_networks" => by_job,
        /// The jobs in whose only task their owner works through streams.
        pub(super) interactive: Table<JobId, (), 64> = "interactive" => by_job,
        /// The interactive jobs that have ordered a machine, and run on no other.
        pub(super) dedicated: Table<JobId, (), 64> = "dedicated" => by_job,
        /// The terms and totals of the checks of each inference job.
        pub(super) verifications: Table<JobId, VerificationRow, 16> = "verifications" => by_job,
        /// The reports that wait for their sample, by job, beacon round and first task.
        pub(super) unsampled: Table<(JobId, u64, u32), AnswerCommitment, 32> = "unsampled" => by_job,
        pub(super) checks: Table<(JobId, u32), AnswerCheck, 16> = "answer_checks" => by_job,
        /// The checks that have no verdict.
        pub(super) open_checks: Table<(JobId, u32), (), 64> = "open_checks" => by_job,
        /// The open checks that have a verifier, indexed by that machine.
        pub(super) elected: Table<(MachineId, JobId, u32), (), 64> = "elected",
        pub(super) provers: Table<(JobId, MachineId), ProverStanding, 64> = "provers" => by_job,
        /// The machines that have missed the deadline of a check in a job.
        pub(super) late_verifiers: Table<(JobId, MachineId), (), 64> = "late_verifiers" => by_job,
        /// The jobs that are verified programs.
        pub(super) reruns: Table<JobId, RerunRow, 64> = "reruns" => by_job,
        pub(super) rerun_provers: Table<(JobId, MachineId), RerunProver, 64> = "rerun_provers" => by_job,
        /// The reruns that wait for a coordinator's comparison, with their machines and records.
        pub(super) comparisons: Table<(JobId, u32), (MachineId, Hash), 64> = "comparisons" => by_job,
        /// Each coordinator's finding on those reruns, with the fuel of the rerun.
        pub(super) findings: Table<(JobId, u32), Vec<(NodeId, (RerunFinding, u64))>, 16> = "comparison_findings" => by_job,
        /// The job and the machine whose results each vault of withheld artifacts holds.
        pub(super) withheld: Table<Vault, (JobId, MachineId), 64> = "withheld",
        /// The track records of machines, by whether the machine was rented. Jobs of its own owner
        /// cost nothing, and so must not lower the share that is checked for renters.
        pub(super) track_records: Table<(MachineId, bool), TrackRecord, 64> = "track_records",
    }
}

impl Arrays {
    /// Moves the capacity of a retiring machine into `out`. An offline machine is in no index.
    pub(crate) fn take_capacity(&mut self, machine: MachineId, out: &mut RetiredRows) {
        self.departed.remove(&machine);
        out.one("capacities", self.capacities.remove(&machine).map(|row| (machine, row)));
    }

    /// Returns the lender of every loan.
    pub(crate) fn lenders(&self) -> impl Iterator<Item = AccountId> {
        self.loans.iter().map(|((owner, _), _)| *owner)
    }

    /// Returns every job that an index by member names.
    pub(crate) fn jobs_of_members(&self) -> impl Iterator<Item = JobId> {
        let queued = self.member_queue.iter().map(|((.., job), ())| *job);
        self.active_jobs.iter().map(|((_, job), ())| *job).chain(queued)
    }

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

    pub(crate) fn program(&self, job: JobId) -> Option<&Program> {
        self.programs.get(&job)
    }

    pub(super) fn add_dependency(&mut self, dependency: JobId, dependent: JobId) {
        self.after.insert((dependency, dependent), ());
        self.dependencies.insert((dependent, dependency), ());
    }

    pub(super) fn remove_dependency(&mut self, dependency: JobId, dependent: JobId) {
        self.after.remove(&(dependency, dependent));
        self.dependencies.remove(&(dependent, dependency));
    }

    /// Removes the dependencies of a job that retires. It has some if it ended before they did.
    pub(crate) fn forget_dependencies(&mut self, job: JobId) {
        let all = self.dependencies.range((job, JobId([0; 20]))..=(job, JobId([0xff; 20])));
        for dependency in all.map(|((_, dependency), ())| *dependency).collect::<Vec<_>>() {
            self.remove_dependency(dependency, job);
        }
    }

    /// Builds the index of dependencies, which the previous rules did not have.
    pub(crate) fn index_dependencies(&mut self) {
        for ((dependency, dependent), ()) in self.after.iter() {
            self.dependencies.insert((*dependent, *dependency), ());
        }
    }

    /// Returns every job that one of the two tables of dependencies names as a dependent.
    pub(crate) fn dependents(&self) -> impl Iterator<Item = JobId> {
        let indexed = self.dependencies.iter().map(|((dependent, _), ())| *dependent);
        self.after.iter().map(|((_, dependent), ())| *dependent).chain(indexed)
    }

    /// Returns the number of a job's reports and members.
    pub(crate) fn detail_rows(&self, job: JobId) -> usize {
        let members = self.rows.get(&job).map_or(0, |row| row.members as usize);
        self.reports.range((job, 0)..=(job, u32::MAX)).count().saturating_add(members)
    }

    /// Returns whether a job is a verified program whose results are not released yet.
    pub(crate) fn awaits_release(&self, job: JobId) -> bool {
        self.reruns.get(&job).is_some_and(|row| !row.is_released)
    }

    /// Returns whether a closed job still has a lease, a rental or a dependent to notify.
    pub(crate) fn is_in_use(&self, job: JobId) -> bool {
        let rentals = (job, AgreementId([0; 20]))..=(job, AgreementId([0xff; 20]));
        self.leases.range((job, 0)..=(job, u32::MAX)).next().is_some()
            || self.rentals.range(rentals).next().is_some()
            || self.after.range((job, JobId([0; 20]))..=(job, JobId([0xff; 20]))).next().is_some()
    }

    /// Moves the vaults of a verified program's machines into a record.
    pub(crate) fn take_withheld(&mut self, job: JobId, out: &mut RetiredRows) {
        if self.reruns.contains(&job) {
            let members =
                self.members.range((job, MachineId([0; 20]))..=(job, MachineId([0xff; 20])));
            let vaults = members.map(|((_, machine), _)| withheld_vault(job, *machine));
            out.many("withheld", vaults.filter_map(|of| Some((of, self.withheld.remove(&of)?))));
        }
    }

    pub(crate) fn jobs_with_withheld_results(&self) -> impl Iterator<Item = JobId> {
        self.withheld.iter().map(|(_, (job, _))| *job)
    }

    /// Records that an agreement was made for an array job and ends with it.
    pub(crate) fn add_rental(&mut self, job: JobId, agreement: AgreementId) {
        self.rentals.insert((job, agreement), ());
    }
}

/// Returns the vault of the results that one machine stores for a verified program.
pub(crate) fn withheld_vault(job: JobId, machine: MachineId) -> Vault {
    let hash = sha256(&[b"MatrixAI/rerun/vault/v1", &job.0, &machine.0]);
    hash.first_chunk().copied().unwrap_or_default()
}
