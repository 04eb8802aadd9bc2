//! Stored rows of training jobs, their rounds and their tasks.

use super::market::OrderTerms;
use crate::{
    closing::CloseReason,
    ids::{AccountId, Hash, JobId, Key, MachineId, OfferId},
    money::Money,
};
use matrixai_protocol::{reading::CheckpointReading, sha256, spec::TrainingSpec};
use serde::{Deserialize, Serialize};

/// The early end of a training job, whose `spec.rounds` now counts only the rounds that it has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CutRow {
    /// The number of rounds with which the job was submitted.
    pub rounds_ordered: u32,
    /// A sentence that gives the cause.
    pub reason: String,
}

/// The rollbacks of a training in rounds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RollbackRow {
    /// The round to whose start each rollback has returned.
    pub(crate) rounds: Vec<u32>,
    /// A sentence that gives the cause of the latest one.
    pub(crate) reason: String,
    /// Each member's training time at the latest one, in ms and in the job's order of members.
    pub(crate) checked_ms: Vec<u64>,
}

/// The state of a training job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobState {
    /// The job is waiting for machines.
    Waiting,
    /// The job is waiting for the beacon value that follows its match.
    Seeding,
    /// The job's machines are training the model.
    Training,
    /// The job is waiting for the beacon value that follows its commit, which samples the
    /// challenges.
    Challenging,
    /// Verifier machines are recomputing randomly chosen segments of the training to check them.
    Verifying,
    /// The job has been verified and paid.
    Settled,
    /// The job was cancelled by its owner.
    Cancelled,
    /// The job did not get its machines, or did not finish training, before its deadline.
    Expired,
    /// The job could not be completed.
    Failed,
    /// One of the job's results was proven wrong.
    Rejected,
}

impl JobState {
    /// Returns the name of this status of a machine in a training job as it appears in API
    /// messages.
    pub const fn as_str(self) -> &'static str {
        match self {
            JobState::Waiting => "waiting",
            JobState::Seeding => "seeding",
            JobState::Training => "training",
            JobState::Challenging => "challenging",
            JobState::Verifying => "verifying",
            JobState::Settled => "settled",
            JobState::Cancelled => "cancelled",
            JobState::Expired => "expired",
            JobState::Failed => "failed",
            JobState::Rejected => "rejected",
        }
    }

    /// Returns whether the job is in a final state.
    pub const fn closed(self) -> bool {
        match self {
            JobState::Waiting
            | JobState::Seeding
            | JobState::Training
            | JobState::Challenging
            | JobState::Verifying => false,
            JobState::Settled
            | JobState::Cancelled
            | JobState::Expired
            | JobState::Failed
            | JobState::Rejected => true,
        }
    }
}

/// The phase of a round that a training job's machines are in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// The job's machines are combining their weight updates into the model that results from
    /// `round` training rounds.
    Reducing,
    /// The members are computing the virtual workers of round `round`, counted from 0.
    Computing,
}

/// A machine's status in the training job that it takes part in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberStatus {
    /// The member's machine is available and is given work.
    Active,
    /// The member was lost or failed. It rejoins in the next round if its machine is available.
    Lost,
    /// The member gets no more work, because it failed too often or its machine was revoked or
    /// suspended for another reason.
    Left,
    /// The member has lost a dispute or a vote, and is paid nothing.
    Guilty,
}

impl MemberStatus {
    /// Returns the name of this status of a machine in a training job as it appears in API
    /// messages.
    pub const fn as_str(self) -> &'static str {
        match self {
            MemberStatus::Active => "active",
            MemberStatus::Lost => "lost",
            MemberStatus::Left => "left",
            MemberStatus::Guilty => "guilty",
        }
    }
}

/// A lease of some of a round's virtual workers to one machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrainLease {
    /// The fencing token, which is unique within the job.
    pub attempt: u32,
    /// The lease's virtual workers (fixed shares of the training data) that are not done yet, in
    /// ascending order.
    pub left: Vec<u32>,
    /// The ledger time at which the lease got the machine's slot, in ms, or 0 while it is queued.
    pub granted_ms: u64,
    /// The ledger time of the lease's deadline, in ms, or 0 while it is queued.
    pub deadline_ms: u64,
    /// The ledger time of the lease's last report, up to which it is billed, in ms.
    pub billed_to_ms: u64,
}

/// A machine's report on a reduction, the step that combines a training round's weight updates into
/// the next model.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Vote {
    /// The machine combined the round's weight updates and obtained this model.
    Made(Made),
    /// The machine cannot compute the next model, because the data are invalid.
    BadData(String),
    /// The member reduced this language model checkpoint, and measured these metrics on it.
    Read(Made, CheckpointReading),
    /// The member cannot reduce the model, because this virtual worker's delta is false.
    FalseDelta(u32, String),
}

impl Vote {
    /// Returns the model that the machine reported as the result of a training round, if it
    /// reported one.
    pub const fn model(&self) -> Option<(&Made, Option<&CheckpointReading>)> {
        match self {
            Vote::Made(made) => Some((made, None)),
            Vote::Read(made, reading) => Some((made, Some(reading))),
            Vote::BadData(_) | Vote::FalseDelta(..) => None,
        }
    }
}

/// The model that results from combining a training round's weight updates, on which the job's
/// machines must agree.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Made {
    /// SHA-256 of the weights artifact.
    pub weights: Hash,
    /// The SHA-256 of the artifact that holds the momentum of the outer optimiser, which combines
    /// each round's weight updates.
    pub momentum: Hash,
    /// The number of correct predictions on the data set rows that are used to monitor training
    /// progress.
    pub watch_correct: u32,
    /// The number of data set rows that are used to monitor training progress.
    pub watch_total: u32,
}

/// A machine that is a member of a training job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The machine's id.
    pub machine: MachineId,
    /// The account that is paid for the machine.
    pub owner: AccountId,
    /// The machine's key.
    pub key: Key,
    /// The offer under which the machine was rented.
    pub offer: OfferId,
    /// The price, in minor units per hour.
    pub price_per_hour: Money,
    /// The machine's speed in the `fgemm` matrix multiplication benchmark when it was rented, in
    /// operations per second.
    pub speed_matched: u64,
    /// The member's status in the job.
    pub status: MemberStatus,
    /// The number of failures in this training job that were this machine's own fault.
    pub failures: u32,
    /// The number of tasks that the member has finished or, in a step-synchronous job, the number
    /// of its examples in the agreed segments.
    pub tasks: u32,
    /// The claimed CPU time of the member's tasks and reductions, in microseconds.
    pub cpu_us: u64,
    /// The time for which the machine has held leases on this job's training tasks, in ms.
    pub trained_ms: u64,
    /// The part of the training time that is not paid, in ms, because a sealed trace was not opened or
    /// because the job has ended without a proof after a rollback.
    pub unpaid_ms: u64,
    /// The time for which the machine has held leases to verify other machines' training steps by
    /// replaying them, in ms.
    pub verified_ms: u64,
    /// The amount paid for training, which is zero before the settlement.
    pub paid_training: Money,
    /// The amount paid for verification, which is zero before the settlement.
    pub paid_verification: Money,
    /// The machine's leases of training work in the current round.
    pub leases: Vec<TrainLease>,
    /// The machine's report of the model that it obtained by combining the current round's weight
    /// updates.
    pub vote: Option<Vote>,
}

impl Member {
    /// Returns the paid lease time for training and verification, in ms.
    pub fn billed_ms(&self) -> u64 {
        self.trained_ms.saturating_sub(self.unpaid_ms).saturating_add(self.verified_ms)
    }

    /// Returns the total amount that the member was paid.
    pub fn paid(&self) -> Money {
        self.paid_training.checked_add(self.paid_verification).unwrap_or(Money::MAX)
    }
}

/// A machine that verifies a training job without being one of its members.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExternalVerifier {
    /// The machine's id.
    pub machine: MachineId,
    /// The account that is paid for the machine.
    pub owner: AccountId,
    /// The price of the machine's offer when the machine was chosen as a verifier, in minor units
    /// per hour.
    pub price_per_hour: Money,
    /// The CPU time that the machine claims to have spent replaying training steps to verify them,
    /// in microseconds.
    pub cpu_us: u64,
    /// The time for which the machine has held leases to replay training steps for verification, in
    /// ms.
    pub verified_ms: u64,
    /// Whether the machine was proven to have reported a wrong result, in which case it is paid
    /// nothing.
    pub guilty: bool,
    /// The amount paid to the verifier machine's owner, which is zero until the job is settled.
    pub paid: Money,
}

/// The numbers of correct predictions on the validation set, as the verifiers counted them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Accuracy {
    /// The number of correct predictions of the initial model.
    pub first_correct: u32,
    /// The number of correct predictions of the final model.
    pub last_correct: u32,
    /// The number of rows in the validation set.
    pub total: u32,
}

/// A training job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRow {
    /// The job's id.
    pub id: JobId,
    /// The account that submitted the job and pays for it.
    pub owner: AccountId,
    /// The job's display name.
    pub name: String,
    /// The model and training parameters.
    pub spec: TrainingSpec,
    /// The terms on which machines may be rented for the job.
    pub order: OrderTerms,
    /// The fee on the job's payments, in basis points, as it was at submission.
    pub fee_bp: u32,
    /// The job's current state.
    pub state: JobState,
    /// The reason that the job closed, or `None` while it is open.
    pub closed: Option<CloseReason>,
    /// A sentence for users that explains why the job is waiting or closed without settling. It is
    /// empty otherwise.
    pub reason: String,
    /// The ledger time of the submission, in ms.
    pub submitted_ms: u64,
    /// The ledger time of the match, in ms, or 0 before it.
    pub matched_ms: u64,
    /// The ledger time of the close, in ms, or 0 before it.
    pub closed_ms: u64,
    /// The beacon value that followed the match, from which all randomness in the training derives.
    pub beacon: Option<Hash>,
    /// The job's members in order of machine id, followed by those that a step-synchronous job has
    /// recruited since. The list is empty before the match.
    pub members: Vec<Member>,
    /// The verifiers that are not members, in order of their first replay.
    pub external_verifiers: Vec<ExternalVerifier>,
    /// The current phase, while the job is training.
    pub stage: Stage,
    /// The current round, whose meaning depends on the [`Stage`].
    pub round: u32,
    /// The number of tasks done in the open round.
    pub tasks_done: u32,
    /// The ledger time by which the open stage or the verification must finish, in ms.
    pub due_ms: u64,
    /// The number of fencing tokens issued so far for the job's leases.
    pub attempts: u32,
    /// The Merkle root over the checkpoint chain's leaves, or `None` before the last round.
    pub root: Option<Hash>,
    /// The first value of the randomness beacon after the training results were committed, which
    /// chose the segments to verify.
    pub challenge_beacon: Option<Hash>,
    /// Whether the job's proof of training was accepted, or `None` before the verdict.
    pub accepted: Option<bool>,
    /// The accuracy that the verifiers measured, or `None` before the verdict.
    pub accuracy: Option<Accuracy>,
}

impl JobRow {
    /// Returns the number of rounds completed so far.
    pub fn rounds_done(&self) -> u32 {
        match (self.beacon, self.stage) {
            (None, _) => 0,
            (Some(_), Stage::Reducing) if self.root.is_none() => self.round.saturating_sub(1),
            (Some(_), Stage::Reducing | Stage::Computing) => self.round,
        }
    }

    /// Returns the ledger time at which the job's rental ends, in ms.
    pub fn rental_end_ms(&self) -> u64 {
        self.matched_ms.saturating_add(self.order.duration_s.saturating_mul(1_000))
    }

    pub(crate) fn member_mut(&mut self, machine: MachineId) -> Option<&mut Member> {
        self.members.iter_mut().find(|member| member.machine == machine)
    }

    pub(crate) fn member(&self, machine: MachineId) -> Option<&Member> {
        self.members.iter().find(|member| member.machine == machine)
    }

    /// Returns whether a member or a verifier has forfeited its pay for the job.
    pub fn is_guilty(&self, machine: MachineId) -> bool {
        self.member(machine).is_some_and(|member| member.status == MemberStatus::Guilty)
            || self.external_verifiers.iter().any(|of| of.machine == machine && of.guilty)
    }

    /// Returns the training job's machines that are currently given work.
    pub(crate) fn active(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.status == MemberStatus::Active)
    }

    /// Allocates the next fencing token, starting at 1.
    pub(crate) fn next_attempt(&mut self) -> u32 {
        self.attempts = self.attempts.saturating_add(1);
        self.attempts
    }
}

/// One machine's portion of a training round's virtual workers, which are fixed shares of the
/// training data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoundShare {
    /// The number of virtual workers that the member was given or, once the round has closed, has
    /// computed.
    pub tasks: u32,
    /// The `fgemm` speed that the split used, in operations per second. It is 0 for a member that
    /// did not take part.
    pub speed: u64,
}

impl Made {
    /// Returns the model's fingerprint: the SHA-256 of the weights' hash and
    /// [`Made::auxiliary_hash`].
    pub(crate) fn fingerprint(&self, reading: Option<&CheckpointReading>) -> Hash {
        sha256(&[&self.weights, &self.auxiliary_hash(reading)])
    }

    /// Returns the hash of the outer momentum, which for a language model is bound to the
    /// checkpoint's metrics.
    pub(crate) fn auxiliary_hash(&self, reading: Option<&CheckpointReading>) -> Hash {
        reading.map_or(self.momentum, |reading| reading.bound_to(&self.momentum))
    }
}

/// A model in the checkpoint chain, and the split of the round that started from it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoundRow {
    /// The number of rounds that the model has been trained for; 0 is the initial model.
    pub round: u32,
    /// The model on which the job's machines agreed as the result of the training round.
    pub model: Made,
    /// The ledger time at which the job's machines agreed on the round's model, in ms.
    pub closed_ms: u64,
    /// The hash that links this round's model into the job's hash chain of model checkpoints.
    pub leaf: Hash,
    /// The only machine that reduced the model, if no other did. Verifiers then recompute it.
    pub sole_reducer: Option<MachineId>,
    /// The split of the round that starts from this model, in the job's order of members. It is
    /// empty for the final model.
    pub shares: Vec<RoundShare>,
}

/// A computed training segment: one round's steps for one virtual worker, which is a fixed share of
/// the training data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskRow {
    /// The machine that computed the segment.
    pub machine: MachineId,
    /// The lease's fencing token.
    pub attempt: u32,
    /// The SHA-256 of the artifact that holds the segment's weight update (delta).
    pub delta: Hash,
    /// The salted hash by which the machine commits to the trace of the segment's training steps
    /// without revealing it.
    pub seal: Hash,
    /// The claimed CPU time, in microseconds.
    pub cpu_us: u64,
    /// The machine time that is billed for computing this training segment, in ms.
    pub billed_ms: u64,
}

/// A machine that an open in-house training has taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BorrowedMachine {
    pub(crate) machine: MachineId,
    /// The number of cores that count against the loan of the job's owner.
    pub(crate) lent: u32,
    /// The ledger time at which the job took the machine, in ms.
    pub(crate) since_ms: u64,
}
