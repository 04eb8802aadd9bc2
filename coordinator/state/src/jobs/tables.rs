//! The tables of training jobs. Their rows are large, so each copy-on-write page of a table holds
//! only a few rows to keep copying cheap.

use crate::{
    ids::{AccountId, JobId, MachineId},
    part::subsystem,
    rows::jobs::{BorrowedMachine, CutRow, JobRow, RollbackRow, RoundRow, RoundShare, TaskRow},
    table::Table,
};
use matrixai_protocol::reading::CheckpointReading;
use std::ops::RangeBounds;

subsystem! {
    /// Training jobs with their rounds and tasks.
    Jobs {
        pub(super) rows: Table<JobId, JobRow, 4> = "jobs" => by_job,
        /// Jobs of all kinds, by the log index of their submission.
        pub(super) order: Table<(u64, JobId), ()> = "job_order",
        /// The jobs of all kinds that are open or whose results are not released, by owner and submission.
        open: Table<(AccountId, u64, JobId), (), 64> = "open_jobs",
        pub(super) rounds: Table<(JobId, u32), RoundRow, 8> = "rounds" => by_job,
        pub(super) tasks: Table<(JobId, u32, u32), TaskRow, 64> = "tasks" => by_job,
        /// The metrics of each checkpoint of a language model. `marks` has the public marks of each
        /// segment's trace.
        pub(super) readings: Table<(JobId, u32), CheckpointReading, 64> = "readings" => by_job,
        pub(super) marks: Table<(JobId, u32, u32), Vec<u64>, 64> = "marks" => by_job,
        /// One machine that plays and has reported each model of a training in rounds. It answers for
        /// the model if the buyer challenges it.
        pub(super) reducers: Table<(JobId, u32), MachineId, 64> = "reducers" => by_job,
        /// The jobs that have ended before their last round.
        pub(super) cuts: Table<JobId, CutRow, 16> = "job_cuts" => by_job,
        /// The trainings in rounds that have been rolled back.
        pub(super) rollbacks: Table<JobId, RollbackRow, 16> = "job_rollbacks" => by_job,
        /// The in-house trainings, each with its machines while it is open.
        pub(super) in_house: Table<JobId, Vec<BorrowedMachine>, 16> = "in_house" => by_job,
        /// The in-house trainings that wait for machines, by owner and submission.
        pub(super) waiting_in_house: Table<(AccountId, u64, JobId), (), 64> = "waiting_in_house",
    }
}

impl Jobs {
    pub(crate) const fn rows(&self) -> &Table<JobId, JobRow, 4> {
        &self.rows
    }

    pub(crate) const fn rounds(&self) -> &Table<(JobId, u32), RoundRow, 8> {
        &self.rounds
    }

    pub(crate) const fn tasks(&self) -> &Table<(JobId, u32, u32), TaskRow, 64> {
        &self.tasks
    }

    /// Returns the machines of an open in-house training.
    pub(crate) fn borrowed_by(&self, job: JobId) -> &[BorrowedMachine] {
        self.in_house.get(&job).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn waiting_in_house(&self) -> impl Iterator<Item = JobId> {
        self.waiting_in_house.iter().map(|((.., job), ())| *job)
    }

    /// Returns the first account from `first` on that has a waiting in-house training.
    pub(crate) fn next_waiting_account(&self, first: AccountId) -> Option<AccountId> {
        self.waiting_in_house.range((first, 0, JobId([0; 20]))..).next().map(|((of, ..), ())| *of)
    }

    pub(crate) fn marks(&self, job: JobId, round: u32, virtual_worker: u32) -> &[u64] {
        self.marks.get(&(job, round, virtual_worker)).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn reducer(&self, job: JobId, round: u32) -> Option<MachineId> {
        self.reducers.get(&(job, round)).copied()
    }

    pub(crate) fn get(&self, job: &JobId) -> Option<&JobRow> {
        self.rows.get(job)
    }

    pub(crate) fn contains(&self, job: &JobId) -> bool {
        self.rows.contains(job)
    }

    /// Returns a job's row for modification by the verification subsystem.
    pub(crate) fn get_mut_for_verdicts(&mut self, job: &JobId) -> Option<&mut JobRow> {
        self.rows.get_mut(job)
    }

    /// Returns a job's row for modification by the rules of step-synchronous training.
    pub(crate) fn get_mut_for_steps(&mut self, job: &JobId) -> Option<&mut JobRow> {
        self.rows.get_mut(job)
    }

    /// Makes `last` the last round of a job, and returns its previous number of rounds. The first cut
    /// that shortens a job is recorded with its `reason`, because later ones follow from it.
    pub(crate) fn cut(&mut self, job: JobId, last: u32, reason: &str) -> u32 {
        let Some(row) = self.rows.get_mut(&job) else { return last };
        let rounds_ordered = std::mem::replace(&mut row.spec.rounds, last);
        if last < rounds_ordered && !self.cuts.contains(&job) {
            self.cuts.insert(job, CutRow { rounds_ordered, reason: reason.to_owned() });
        }
        rounds_ordered
    }

    /// Appends a checkpoint of a step-synchronous job to its chain.
    pub(crate) fn append_checkpoint(
        &mut self,
        job: JobId,
        checkpoint: RoundRow,
        reading: CheckpointReading,
    ) {
        self.readings.insert((job, checkpoint.round), reading);
        self.rounds.insert((job, checkpoint.round), checkpoint);
    }

    /// Stores how a segment of a step-synchronous job was divided among its members.
    pub(crate) fn record_segment(
        &mut self,
        job: JobId,
        segment: u32,
        shares: Vec<RoundShare>,
        tasks: impl Iterator<Item = TaskRow>,
    ) {
        if let Some(start) = self.rounds.get_mut(&(job, segment)) {
            start.shares = shares;
        }
        for (task, position) in tasks.zip(0u32..) {
            self.tasks.insert((job, segment, position), task);
        }
    }

    /// Removes the model after `round` rounds from a job's chain.
    pub(crate) fn remove_model(&mut self, job: JobId, round: u32) {
        self.rounds.remove(&(job, round));
        self.readings.remove(&(job, round));
        self.reducers.remove(&(job, round));
    }

    /// Removes the checkpoints and segments that follow checkpoint `last` of a job.
    pub(crate) fn truncate_chain(&mut self, job: JobId, last: u32) {
        let Some(row) = self.rows.get_mut(&job) else { return };
        for round in last.saturating_add(1)..=std::mem::replace(&mut row.round, last) {
            self.remove_model(job, round);
        }
        if let Some(checkpoint) = self.rounds.get_mut(&(job, last)) {
            checkpoint.shares.clear();
        }
        let tasks = self.tasks.range((job, last, 0)..=(job, u32::MAX, u32::MAX));
        for key in tasks.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.tasks.remove(&key);
            self.marks.remove(&key);
        }
    }

    /// Removes the selected machines' segments, and the time billed for them, from a round that is
    /// not part of the chain. Returns the number removed.
    pub(super) fn remove_segments(
        &mut self,
        job: JobId,
        round: u32,
        selected: impl Fn(MachineId) -> bool,
    ) -> u32 {
        let tasks = self.tasks.range((job, round, 0)..=(job, round, u32::MAX));
        let removed: Vec<_> = tasks
            .filter(|(_, task)| selected(task.machine))
            .map(|(key, task)| (*key, task.machine, task.billed_ms))
            .collect();
        for (key, machine, billed_ms) in &removed {
            self.tasks.remove(key);
            self.marks.remove(key);
            if let Some(member) = self.rows.get_mut(&job).and_then(|row| row.member_mut(*machine)) {
                member.tasks = member.tasks.saturating_sub(1);
                member.trained_ms = member.trained_ms.saturating_sub(*billed_ms);
            }
        }
        removed.len() as u32
    }

    /// Records that a job of any kind was submitted in the log entry at `index`.
    pub(crate) fn record_submission(&mut self, owner: AccountId, index: u64, job: JobId) {
        self.order.insert((index, job), ());
        self.open.insert((owner, index, job), ());
    }

    /// Removes a job from the index of its owner's open jobs.
    pub(crate) fn unlist(&mut self, owner: AccountId, index: u64, job: JobId) {
        self.open.remove(&(owner, index, job));
    }

    /// Removes a job that retires from the order of submissions.
    pub(crate) fn forget_submission(&mut self, owner: AccountId, index: u64, job: JobId) {
        self.unlist(owner, index, job);
        self.order.remove(&(index, job));
    }

    /// Returns the jobs of all kinds in a range of submissions, each with its log index.
    pub(crate) fn submissions(
        &self,
        range: impl RangeBounds<(u64, JobId)>,
    ) -> impl DoubleEndedIterator<Item = (u64, JobId)> {
        self.order.range(range).map(|(key, ())| *key)
    }

    /// Returns an account's open jobs up to a submission, each with its log index.
    pub(crate) fn listed(
        &self,
        owner: AccountId,
        (index, job): (u64, JobId),
    ) -> impl DoubleEndedIterator<Item = (u64, JobId)> {
        let range = (owner, 0, JobId([0; 20]))..=(owner, index, job);
        self.open.range(range).map(|((_, index, job), ())| (*index, *job))
    }

    /// Returns the open jobs of all accounts.
    pub(crate) fn all_listed(&self) -> impl Iterator<Item = JobId> {
        self.open.iter().map(|((.., job), ())| *job)
    }
}
