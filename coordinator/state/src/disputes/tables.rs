//! The tables of disputes.

use crate::{
    ids::{AccountId, DisputeId, JobId, MachineId, NodeId},
    job_rows::RetiredRows,
    keyed::Keyed,
    money::Money,
    part::subsystem,
    rows::disputes::{DisputeRow, EscrowRow, Subject},
    table::Table,
};

/// The time for which a party may be offline unless the administrators decide otherwise, in seconds.
const OUTAGE_S_DEFAULT: u32 = 3_600;

subsystem! {
    /// All disputes, and their indexes.
    Disputes {
        pub(super) rows: Keyed<DisputeRow> = "disputes",
        pub(super) of_job: Table<(JobId, DisputeId), (), 64> = "job_disputes" => by_job,
        /// The disputes without a verdict.
        pub(super) pending: Table<(JobId, Subject), DisputeId, 64> = "pending_disputes",
        /// The disputes in which a machine still has something at stake.
        pub(super) of_machine: Table<(MachineId, DisputeId), (), 64> = "machine_disputes",
        /// The disputes that wait for the coordinators' findings.
        pub(super) hearings: Table<DisputeId, (), 64> = "hearings",
        /// The jobs that were open when the cluster switched to rules with disputes.
        pub(super) voting_jobs: Table<JobId, (), 64> = "voting_jobs" => by_job,
        /// The outage that the administrators allow, in seconds.
        outage_s: Table<(), u32, 4> = "dispute_outage",
        pub(super) escrows: Table<DisputeId, EscrowRow, 64> = "dispute_escrows",
        /// The coordinators that have reported that they cannot store evidence.
        pub(super) full_stores: Table<NodeId, (), 64> = "full_evidence_stores",
        /// The ledger time until which each coordinator has refused the checkpoints of trainings, in ms.
        /// The time is `u64::MAX` for a coordinator that still refuses them.
        pub(super) full_checkpoint_stores: Table<NodeId, u64, 64> = "full_checkpoint_stores",
        /// The ledger times at which the latest stalls began and ended, in ms.
        pub(super) stalls: Table<u64, Option<u64>, 64> = "dispute_stalls",
        /// The unpaid costs of games in a backed network, by debtor, convicted machine and creditor.
        pub(super) debts: Table<(AccountId, MachineId, AccountId), Money, 64> = "dispute_debts",
    }
}

impl Disputes {
    pub(crate) fn outage_s(&self) -> u32 {
        self.outage_s.get(&()).copied().unwrap_or(OUTAGE_S_DEFAULT)
    }

    pub(crate) fn set_outage_s(&mut self, outage_s: u32) {
        self.outage_s.insert((), outage_s);
    }

    /// Makes votes decide all disagreements in a job.
    pub(crate) fn keep_votes(&mut self, job: JobId) {
        self.voting_jobs.insert(job, ());
    }

    /// Returns whether a job began under rules without disputes.
    pub(crate) fn keeps_votes(&self, job: JobId) -> bool {
        self.voting_jobs.contains(&job)
    }

    /// Returns a job's disputes without a verdict.
    pub(crate) fn pending_in(&self, job: JobId) -> impl Iterator<Item = (Subject, DisputeId)> {
        let all =
            self.pending.range((job, Subject::Accuracy)..=(job, Subject::Challenge([0xff; 32])));
        all.map(|((_, subject), id)| (*subject, *id))
    }

    /// Returns whether a job has to wait for a verdict. It does not wait for its buyer's challenges.
    pub(crate) fn delay(&self, job: JobId) -> bool {
        self.pending_in(job).any(|(subject, _)| !matches!(subject, Subject::Challenge(_)))
    }

    pub(crate) fn is_pending(&self, job: JobId, subject: Subject) -> bool {
        self.pending.contains(&(job, subject))
    }

    /// Returns all disputes of a job, in order of id.
    pub(crate) fn in_job(&self, job: JobId) -> impl Iterator<Item = &DisputeRow> {
        let all = self.of_job.range((job, DisputeId([0; 20]))..=(job, DisputeId([0xff; 20])));
        all.filter_map(|((_, id), ())| self.rows.get(id))
    }

    /// Moves the closed disputes of a job into a record.
    pub(crate) fn take_disputes(&mut self, job: JobId, out: &mut RetiredRows) {
        let ids: Vec<DisputeId> = self.in_job(job).map(|row| row.id).collect();
        out.many("disputes", ids.iter().filter_map(|id| self.rows.remove(id)));
    }

    /// Returns all disputes about a subject's current result.
    pub(crate) fn about(&self, job: JobId, subject: Subject) -> impl Iterator<Item = &DisputeRow> {
        self.in_job(job).filter(move |row| row.subject == subject && !row.is_superseded)
    }

    /// Returns the disputes in which a machine still has something at stake.
    pub(crate) fn involving(&self, machine: MachineId) -> impl Iterator<Item = &DisputeRow> {
        let all = (machine, DisputeId([0; 20]))..=(machine, DisputeId([0xff; 20]));
        self.of_machine.range(all).filter_map(|((_, id), ())| self.rows.get(id))
    }
}
