//! Stored rows that a step-synchronous training job has in addition to those of any training job.

use crate::{
    ids::{Hash, MachineId, NodeId},
    part,
};
use matrixai_protocol::{reading::CheckpointReading, sha256};
use serde::{Deserialize, Serialize};

/// The state of a step-synchronous job from its seeding onwards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StepRow {
    /// The number of rollbacks so far.
    pub(crate) epoch: u32,
    /// The number of rollbacks since the last conviction or verified segment.
    pub(crate) undecided_rollbacks: u32,
    /// The coordinator that sums the gradients.
    pub(crate) aggregator: NodeId,
    /// The ledger time at which the aggregator was chosen, in ms.
    pub(crate) aggregator_since_ms: u64,
    /// The last verified checkpoint. Checkpoint 0 follows from the spec and needs no checks.
    pub(crate) verified: u32,
    /// The ledger time from which the deadline of the next checkpoint is counted, in ms.
    pub(crate) progress_ms: u64,
    /// The ledger time by which the checks of a job that was cut, or later the delivery of the
    /// model, must finish, in ms.
    pub(crate) closing_ms: Option<u64>,
    /// The number of active owners below which the job recruits a member that only verifies.
    pub(crate) members_wanted: u32,
    /// The beacon round before which the market is not searched again.
    pub(crate) recruit_beat: u64,
    /// The number of input tokens in the verified segments.
    pub(crate) tokens: u64,
    /// One entry for each of the job's members, in the same order.
    pub(crate) participants: Vec<Participant>,
}

/// The state that a member of a step-synchronous job has in addition to that of any member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Participant {
    pub(crate) machine: MachineId,
    /// Whether the member is dealt examples. Otherwise it only follows the steps and verifies.
    pub(crate) computes: bool,
    /// The ledger time at which the job was seeded or the member was recruited, in ms.
    pub(crate) joined_ms: u64,
    /// The ledger time at which the member's lease started or last reported a checkpoint, in ms.
    pub(crate) reported_ms: u64,
    /// Whether the member has reported that it cannot reach the current aggregator.
    pub(crate) lost_aggregator: bool,
    /// The member's description of what is wrong with the job's data, if it has reported that.
    pub(crate) bad_data: Option<String>,
    /// Whether the member has reported that the final artifacts are stored.
    pub(crate) delivered: bool,
    /// The work for which the member is paid.
    pub(crate) work: BilledWork,
}

/// The input tokens that a member has processed in verified segments.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BilledWork {
    /// The tokens of the contributions that the member has endorsed.
    pub(crate) trained_tokens: u64,
    /// The expected number of tokens that the member has recomputed in checks.
    pub(crate) checked_tokens: u64,
}

impl Participant {
    pub(crate) fn new(machine: MachineId, computes: bool, now_ms: u64) -> Self {
        Self {
            machine,
            computes,
            joined_ms: now_ms,
            reported_ms: now_ms,
            lost_aggregator: false,
            bad_data: None,
            delivered: false,
            work: BilledWork::default(),
        }
    }
}

impl StepRow {
    pub(crate) fn participant(&self, machine: MachineId) -> Option<&Participant> {
        self.participants.iter().find(|participant| participant.machine == machine)
    }

    pub(crate) fn participant_mut(&mut self, machine: MachineId) -> Option<&mut Participant> {
        self.participants.iter_mut().find(|participant| participant.machine == machine)
    }
}

/// One machine's work in a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentWork {
    /// The machine that computed the shares.
    pub machine: MachineId,
    /// The Merkle root over the machine's shares in each step of the segment.
    pub commitment: Hash,
    /// The number of examples in those shares.
    pub examples: u32,
    /// The number of input tokens in those examples.
    pub tokens: u64,
}

/// A checkpoint and the segment that led to it. A majority of the members must agree on all of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentResult {
    /// The SHA-256 of the weights artifact.
    pub weights: Hash,
    /// The SHA-256 of the artifact with the optimiser's state.
    pub optimiser: Hash,
    /// The checkpoint's metrics.
    pub reading: CheckpointReading,
    /// The hash of the segment's step records.
    pub record: Hash,
    /// The work of each machine that has shares in the segment, in order of machine id.
    pub contributions: Vec<SegmentWork>,
}

impl SegmentResult {
    /// Returns a hash of the whole result.
    pub(crate) fn digest(&self) -> Hash {
        let mut bytes = Vec::new();
        part::encode(self, &mut bytes);
        sha256(&[&bytes])
    }
}

/// A member's report of a checkpoint that is not older than the last verified one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CheckpointVote {
    pub(crate) result: SegmentResult,
    /// Whether the member sent every share that the segment's records attribute to it.
    pub(crate) endorses: bool,
    /// Whether the member has stayed active since this report.
    pub(crate) current: bool,
}

/// The data of an agreed checkpoint that its `RoundRow` does not have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AgreedCheckpoint {
    /// The [`SegmentResult::digest`] of the majority's result.
    pub(crate) digest: Hash,
    /// The hash of the step records of the segment before the checkpoint.
    pub(crate) record: Hash,
    /// The aggregator at the time of the agreement.
    pub(crate) aggregator: NodeId,
    /// The beacon round that samples the checked steps of the segment before the checkpoint.
    pub(crate) beat: u64,
    /// The value of that beacon round, once it is known. Checkpoint 0 never has one.
    pub(crate) beacon: Option<Hash>,
}

/// The check of one machine's shares in one segment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareCheck {
    /// The work that is checked.
    pub work: SegmentWork,
    /// The member that recomputes the shares, or `None` until one is elected.
    pub verifier: Option<MachineId>,
    /// The verifier's fencing token, or 0 before the first election.
    pub attempt: u32,
    /// The number of verifiers that have been elected so far.
    pub elections: u32,
    /// The ledger time by which the verifier must report, in ms.
    pub due_ms: u64,
    /// An earlier verifier whose result did not open the commitment, and the hash of its leaves.
    pub dissent: Option<(MachineId, Hash)>,
    /// The verifier's fingerprints, once its result has opened the commitment.
    pub fingerprints: Option<StepFingerprints>,
}

impl ShareCheck {
    /// Returns the verifier whose report is outstanding, if there is one.
    pub(crate) fn awaited(&self) -> Option<MachineId> {
        self.verifier.filter(|_| self.fingerprints.is_none())
    }
}

/// A check that other members repeat, because the fingerprints of its segment do not add up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Recheck {
    /// The member that answers for the check.
    pub(crate) verifier: MachineId,
    /// The fingerprints that it has reported.
    pub(crate) fingerprints: StepFingerprints,
    /// The members that have repeated the check.
    pub(crate) repeaters: Vec<MachineId>,
}

/// A verifier's linear fingerprints, each summed over the checked steps of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepFingerprints {
    /// The fingerprint of the shares that the verifier recomputed.
    pub shares: u64,
    /// The fingerprint of the totals that the verifier received from the aggregator.
    pub totals: u64,
}
