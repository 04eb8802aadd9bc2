//! The tables of trainings. Their rows are big: short pages keep the copy on a write small.

use crate::{
    ids::{JobId, MachineId},
    part::room,
    rows::jobs::{JobRow, RoundRow, TaskRow},
    table::Table,
};
use matrixai_protocol::reading::CheckpointReading;

room! {
    /// Trainings and what was made in them.
    Jobs {
        pub(super) rows: Table<JobId, JobRow, 4> = "jobs",
        /// Jobs of all kinds, by the index of their submission.
        pub(super) order: Table<(u64, JobId), ()> = "job_order",
        pub(super) rounds: Table<(JobId, u32), RoundRow, 8> = "rounds",
        pub(super) tasks: Table<(JobId, u32, u32), TaskRow, 64> = "tasks",
        /// Of language models: what was read off each checkpoint, and the marks of each segment's trace.
        pub(super) readings: Table<(JobId, u32), CheckpointReading, 64> = "readings",
        pub(super) marks: Table<(JobId, u32, u32), Vec<u64>, 64> = "marks",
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

    pub(crate) fn marks(&self, job: JobId, round: u32, virtual_worker: u32) -> &[u64] {
        self.marks.get(&(job, round, virtual_worker)).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn get(&self, job: &JobId) -> Option<&JobRow> {
        self.rows.get(job)
    }

    pub(crate) fn contains(&self, job: &JobId) -> bool {
        self.rows.contains(job)
    }

    /// For the verdicts on what a job's machines did.
    pub(crate) fn judged(&mut self, job: &JobId) -> Option<&mut JobRow> {
        self.rows.get_mut(job)
    }

    /// Takes some machines' segments out of a round that is no part of the chain, with the time billed for them; answers how many.
    pub(super) fn strike(&mut self, job: JobId, round: u32, of: impl Fn(MachineId) -> bool) -> u32 {
        let tasks = self.tasks.range((job, round, 0)..=(job, round, u32::MAX));
        let struck: Vec<_> = tasks
            .filter(|(_, task)| of(task.machine))
            .map(|(key, task)| (*key, task.machine, task.billed_ms))
            .collect();
        for (key, machine, billed_ms) in &struck {
            self.tasks.remove(key);
            self.marks.remove(key);
            if let Some(member) = self.rows.get_mut(&job).and_then(|row| row.member_mut(*machine)) {
                member.tasks = member.tasks.saturating_sub(1);
                member.trained_ms = member.trained_ms.saturating_sub(*billed_ms);
            }
        }
        struck.len() as u32
    }

    /// A job of any kind was submitted with the entry of this index.
    pub(crate) fn list(&mut self, index: u64, job: JobId) {
        self.order.insert((index, job), ());
    }
}
