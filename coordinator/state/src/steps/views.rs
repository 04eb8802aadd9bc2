//! Read-only views of step-synchronous training jobs.

use crate::{
    ids::{Hash, JobId, Key, MachineId},
    power::speeds,
    rows::{
        jobs::{JobRow, JobState, Member, MemberStatus},
        machines::MachineRow,
        steps::{Participant, ShareCheck, StepRow},
    },
    state::State,
};
use matrixai_protocol::{spec::TrainingSpec, training::challenge};

/// The aggregator's view of a step-synchronous job that is training.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StepJob {
    /// The model and training parameters. `rounds` shrinks if the job is cut short.
    pub spec: TrainingSpec,
    /// The number of rollbacks so far. Each one replaces the fencing tokens of all leases.
    pub epoch: u32,
    /// The node number of the coordinator that sums the gradients.
    pub aggregator: u64,
    /// The last verified checkpoint.
    pub verified: u32,
    /// The active members, in the order in which they joined the job.
    pub members: Vec<StepMember>,
    /// The id of the cluster, which the signatures on steps cover.
    pub cluster_id: Hash,
    /// The node number and the key of each coordinator that may sign steps.
    pub signers: Vec<(u64, Key)>,
    /// Whether an active member keeps the signatures on steps, so that only signed steps are restored.
    pub is_signed: bool,
    /// Whether the shares are encrypted, so that the aggregator relays them and each member adds them up.
    pub is_encrypted: bool,
}

/// An active member of a step-synchronous job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StepMember {
    /// The member's machine.
    pub machine: MachineId,
    /// The fencing token of the member's lease.
    pub attempt: u32,
    /// Whether the member is dealt examples. Otherwise it only follows the steps and verifies.
    pub computes: bool,
    /// The machine's `fgemm` speed, in operations per second.
    pub speed: u64,
}

/// The progress of a step-synchronous job's verification, in any state of the job.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StepSummary {
    /// The number of verified segments.
    pub verified: u32,
    /// The node number of the coordinator that sums the gradients, or 0 before the job is seeded.
    pub aggregator: u64,
    /// The number of times that training has returned to the last verified checkpoint.
    pub rollbacks: u32,
    /// The number of input tokens in the verified segments.
    pub tokens: u64,
    /// The expected number of those tokens that verifiers have recomputed.
    pub checked_tokens: u64,
}

impl State {
    /// Returns the aggregator's view of a job, or `None` unless the job is step-synchronous and
    /// training.
    pub fn step_job(&self, job: JobId) -> Option<StepJob> {
        let (row, steps) = self.training_step_rows(job)?;
        let member = |(member, participant): (&Member, &Participant)| {
            Some(StepMember {
                machine: member.machine,
                attempt: member.leases.first()?.attempt,
                computes: participant.computes,
                speed: speeds::fgemm(self, member.machine),
            })
        };
        Some(StepJob {
            spec: row.spec.clone(),
            epoch: steps.epoch,
            aggregator: steps.aggregator.0,
            verified: steps.verified,
            members: steps.active(row).filter_map(member).collect(),
            cluster_id: self.cluster_id,
            signers: self.voters().map(|node| (node.id.0, node.key)).collect(),
            is_encrypted: self.trust_terms(job).is_some(),
            is_signed: row.active().any(|member| self.is_protected(job, member.machine)),
        })
    }

    /// Returns the progress of a job's verification, or `None` unless the job is step-synchronous.
    pub fn step_summary(&self, job: JobId) -> Option<StepSummary> {
        self.jobs.get(&job).filter(|row| row.spec.sync.is_step())?;
        let summary = |steps: &StepRow| StepSummary {
            verified: steps.verified,
            aggregator: steps.aggregator.0,
            rollbacks: steps.epoch,
            tokens: steps.tokens,
            checked_tokens: steps
                .participants
                .iter()
                .fold(0, |sum, one| sum.saturating_add(one.work.checked_tokens)),
        };
        Some(self.steps.get(&job).map(summary).unwrap_or_default())
    }

    /// Returns the checks of all agreed segments of a job in order, each with its segment.
    pub fn share_checks(&self, job: JobId) -> impl Iterator<Item = (u32, &ShareCheck)> {
        self.steps.checks_in(job, 0..=u32::MAX).map(|((_, segment, _), check)| (segment, check))
    }

    /// Returns the beacon value that samples the checked steps of the segment before a checkpoint.
    pub fn checkpoint_beacon(&self, job: JobId, round: u32) -> Option<Hash> {
        self.steps.agreed.get(&(job, round))?.beacon
    }

    /// Returns whether a machine's worker can take part in step-synchronous training.
    pub fn supports_step_sync(&self, machine: MachineId) -> bool {
        self.machines.step_sync().contains(&machine)
    }

    /// Returns whether a machine's worker can train decoders with features, and GGUF base models.
    pub fn supports_decoder_features(&self, machine: MachineId) -> bool {
        self.machines.decoder_features().contains(&machine)
    }

    /// Returns a segment's challenge seed, once the beacon has provided it.
    pub(crate) fn segment_rho(&self, job: JobId, segment: u32) -> Option<Hash> {
        let end = segment.checked_add(1)?;
        let leaf = self.jobs.rounds().get(&(job, end))?.leaf;
        Some(challenge(&self.cluster_id, &job.0, &leaf, &self.checkpoint_beacon(job, end)?))
    }

    /// Returns whether a machine is an active member of a step-synchronous job, whose lease keeps
    /// the machine's slot until the job ends.
    pub(crate) fn is_step_member(&self, machine: &MachineRow) -> bool {
        let rows = machine.job.and_then(|job| self.step_rows(job));
        rows.is_some_and(|(row, _)| row.active().any(|member| member.machine == machine.id))
    }

    /// Returns both rows of a step-synchronous job that has been seeded.
    pub(crate) fn step_rows(&self, job: JobId) -> Option<(&JobRow, &StepRow)> {
        let steps = self.steps.get(&job)?;
        Some((self.jobs.get(&job)?, steps))
    }

    /// Returns both rows of a step-synchronous job that is training.
    pub(super) fn training_step_rows(&self, job: JobId) -> Option<(&JobRow, &StepRow)> {
        self.step_rows(job).filter(|(row, _)| row.state == JobState::Training)
    }

    /// Returns both rows of a step-synchronous job for modification.
    pub(super) fn step_rows_mut(&mut self, job: JobId) -> Option<(&mut JobRow, &mut StepRow)> {
        let steps = self.steps.rows.get_mut(&job)?;
        Some((self.jobs.get_mut_for_steps(&job)?, steps))
    }
}

impl StepRow {
    /// Returns the active members of this job, whose other row is `row`.
    pub(super) fn active<'a>(
        &'a self,
        row: &'a JobRow,
    ) -> impl Iterator<Item = (&'a Member, &'a Participant)> {
        let all = row.members.iter().zip(&self.participants);
        all.filter(|(member, _)| member.status == MemberStatus::Active)
    }
}
