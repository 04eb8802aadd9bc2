//! The tables of step-synchronous training jobs, and the queries that all their rules share.

use crate::{
    ids::{Hash, JobId, MachineId},
    part::subsystem,
    rows::steps::{AgreedCheckpoint, CheckpointVote, Participant, Recheck, ShareCheck, StepRow},
    table::Table,
};
use std::ops::RangeInclusive;

/// A job, a checkpoint and the member that reported it.
pub(super) type VoteKey = (JobId, u32, MachineId);
/// A job, a segment and the position of a contribution in that segment.
pub(super) type CheckKey = (JobId, u32, u32);

subsystem! {
    /// The rows that step-synchronous jobs have in addition to those of any training job.
    Steps {
        pub(super) rows: Table<JobId, StepRow, 4> = "step_jobs" => by_job,
        /// The members' reports of the last verified checkpoint and of later ones. Once a
        /// checkpoint is agreed, only the reports that match it remain.
        pub(super) votes: Table<VoteKey, CheckpointVote, 8> = "step_votes" => by_job,
        pub(super) agreed: Table<(JobId, u32), AgreedCheckpoint, 64> = "step_checkpoints" => by_job,
        pub(super) checks: Table<CheckKey, ShareCheck, 32> = "step_checks" => by_job,
        /// The hashes of records that an aggregator has signed, for checkpoints that are not agreed.
        pub(super) signed: Table<(JobId, u32, Hash), (), 64> = "signed_records" => by_job,
        pub(super) rechecks: Table<CheckKey, Recheck, 64> = "rechecks" => by_job,
        /// The verifiers whose results did not open a check's commitment, each with the hash of its leaves.
        pub(super) objections: Table<CheckKey, Vec<(MachineId, Hash)>, 64> = "objections" => by_job,
    }
}

impl Steps {
    /// Returns whether a job is step-synchronous and has been seeded.
    pub(crate) fn contains(&self, job: &JobId) -> bool {
        self.rows.contains(job)
    }

    pub(crate) fn get(&self, job: &JobId) -> Option<&StepRow> {
        self.rows.get(job)
    }

    pub(crate) fn vote(&self, job: JobId, round: u32, of: MachineId) -> Option<&CheckpointVote> {
        self.votes.get(&(job, round, of))
    }

    /// Returns whether a member has reported a checkpoint, and has stayed active since.
    pub(crate) fn has_reported(&self, job: JobId, round: u32, machine: MachineId) -> bool {
        self.vote(job, round, machine).is_some_and(|vote| vote.current)
    }

    /// Returns the first checkpoint that is not agreed yet.
    pub(super) fn next_checkpoint(&self, job: JobId) -> u32 {
        let last = self.agreed.range((job, 0)..=(job, u32::MAX)).next_back();
        last.map_or(0, |((_, round), _)| round.saturating_add(1))
    }

    /// Returns the checks of a range of segments, in order.
    pub(crate) fn checks_in(
        &self,
        job: JobId,
        segments: RangeInclusive<u32>,
    ) -> impl Iterator<Item = (CheckKey, &ShareCheck)> {
        let keys = (job, *segments.start(), 0)..=(job, *segments.end(), u32::MAX);
        self.checks.range(keys).map(|(key, check)| (*key, check))
    }

    /// Returns the checks of the segments that are agreed but not verified, in order.
    pub(crate) fn unverified_checks(
        &self,
        job: JobId,
    ) -> impl Iterator<Item = (CheckKey, &ShareCheck)> {
        let verified = self.rows.get(&job).map_or(0, |steps| steps.verified);
        self.checks_in(job, verified..=u32::MAX)
    }

    pub(super) fn participant_mut(
        &mut self,
        job: JobId,
        machine: MachineId,
    ) -> Option<&mut Participant> {
        self.rows.get_mut(&job)?.participant_mut(machine)
    }

    /// Returns the keys of the selected reports of a job.
    pub(super) fn vote_keys(
        &self,
        job: JobId,
        selected: impl Fn(u32, MachineId, &CheckpointVote) -> bool,
    ) -> Vec<VoteKey> {
        let all = (job, 0, MachineId([0; 20]))..=(job, u32::MAX, MachineId([0xff; 20]));
        self.votes
            .range(all)
            .filter(|((_, round, machine), vote)| selected(*round, *machine, vote))
            .map(|(key, _)| *key)
            .collect()
    }

    /// Forgets which of a job's records were signed, for these checkpoints.
    pub(super) fn remove_signed(&mut self, job: JobId, rounds: RangeInclusive<u32>) {
        let all =
            self.signed.range((job, *rounds.start(), [0; 32])..=(job, *rounds.end(), [0xff; 32]));
        for key in all.map(|(key, ())| *key).collect::<Vec<_>>() {
            self.signed.remove(&key);
        }
    }

    /// Removes the selected reports of a job.
    pub(super) fn remove_votes(
        &mut self,
        job: JobId,
        selected: impl Fn(u32, MachineId, &CheckpointVote) -> bool,
    ) {
        for key in self.vote_keys(job, selected) {
            self.votes.remove(&key);
        }
    }
}
