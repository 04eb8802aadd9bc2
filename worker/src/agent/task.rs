//! The worker's own types for the work that it can be assigned. `convert.rs` builds them from the
//! wire types.

use matrixai_proto::{catalog::GrantedListing, v1::DisputeCase};
use matrixai_protocol::array::Work;
use matrixai_protocol::{
    Hash,
    array::{ArraySpec, Custody, GangNetwork, Program, Vault},
    blocks::BlockHeader,
    drilling::Workload,
    verification::AnswerCommitment,
};
use matrixai_training::Context;
use prost::Message as _;
use std::{ops::Range, sync::Arc};

/// Work assigned to this machine. The key identifies it: the same key is the same work, however
/// often it is sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Assignment {
    pub key: String,
    /// The ledger time by which the result must be reported, or 0 for no deadline.
    pub deadline_ms: u64,
    pub task: Task,
    /// The encoded assignment, if its job is encrypted. The hashes in `task` are then still masked.
    pub encrypted: Option<Vec<u8>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Task {
    Drill(Drill),
    Train(Train),
    Reduce(Reduce),
    Replay(Replay),
    Steps(Steps),
    Check(Check),
    CheckAnswer(CheckAnswer),
    Rerun(Box<Rerun>),
    Dispute(Box<Dispute>),
    Deliver(Deliver),
    PublishArtifacts(PublishArtifacts),
    /// Reveal the result of a benchmark (drilling) work unit, which opens the machine's commitment
    /// to it.
    Reveal(Reveal),
    /// Answer a row challenge by publishing the rows behind a disputed digest.
    RowChallenge(RowChallenge),
    /// Open the sealed commitment to a training segment.
    Open(Open),
    /// Run the tasks of some chunks of an array job.
    Array(Array),
    /// Return the unstarted chunks of an array job's lease to the scheduler.
    ReturnChunks(ReturnChunks),
    /// Confirm that a rental agreement has started and that the machine's worker is online.
    BeginRental(BeginRental),
    Block(BlockWork),
}

/// The work that a machine does for block production.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BlockWork {
    /// Compute a benchmark work unit that no other machine receives, and commit to its result
    /// digest.
    OwnUnit { number: u64, size: u32, workload: Workload },
    /// Compute a lottery ticket for the block writer election, and submit it if it is likely to
    /// win.
    Ticket { block: u64, alpha: Hash, weight: u64, total_weight: u64 },
    /// Apply the log entries of this block, and sign the result.
    Write(Box<BlockHeader>),
}

/// An assignment to compute a benchmark (drilling) work unit and commit to its result digest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Drill {
    pub unit: [u8; 20],
    pub attempt: u32,
    pub workload: Workload,
    pub seed: [u8; 32],
    /// The artifact hash of the program, if the workload is a custom program.
    pub program: Option<[u8; 32]>,
}

/// An assignment to compute one training round for each of these virtual workers in order, and
/// report each.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Train {
    pub context: Arc<Context>,
    pub round: u32,
    pub attempt: u32,
    pub virtual_workers: Vec<u32>,
    /// The hash of the weights artifact from which the training round starts.
    pub weights: Hash,
}

/// An assignment to compute the model after `round` rounds: the initial model for round 0,
/// otherwise the previous state with all deltas applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reduce {
    pub context: Arc<Context>,
    pub round: u32,
    /// The previous training state, or `None` for round 0.
    pub before: Option<TrainingState>,
    /// The hashes of the training round's weight deltas, ordered by virtual worker.
    pub deltas: Vec<Hash>,
    /// The fencing token, which the report repeats.
    pub attempt: u32,
}

/// The artifact hashes of a training checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TrainingState {
    pub weights: Hash,
    /// The outer momentum or, in a step-synchronous job, AdamW's state.
    pub momentum: Hash,
}

/// An assignment to recompute one training segment and report the result, and to evaluate the first
/// and last models.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replay {
    pub context: Arc<Context>,
    pub segment: u64,
    pub round: u32,
    pub virtual_worker: u32,
    pub attempt: u32,
    pub weights: Hash,
    pub first: Hash,
    pub last: Hash,
    /// The reductions (the steps that combine a round's deltas into a checkpoint) that only one
    /// machine computed, which the verifier must recompute.
    pub remake: Vec<Reduce>,
}

/// A lease to follow the steps of a step-synchronous training job, to compute the examples that its
/// aggregator deals out, and to report each checkpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Steps {
    pub context: Arc<Context>,
    pub attempt: u32,
    /// The number of segments before the last verified checkpoint, from which the member starts.
    pub round: u32,
    /// That checkpoint, or `None` if it is the initial one.
    pub start: Option<TrainingState>,
}

/// An assignment to recompute another member's shares in the checked steps of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Check {
    pub job: [u8; 20],
    pub attempt: u32,
    /// The fencing token of the [`Steps`] lease alongside which the check runs.
    pub lease: u32,
    pub round: u32,
    pub prover: [u8; 20],
    /// The segment's challenge seed.
    pub rho: Hash,
}

/// An assignment to recompute one sampled answer of an inference job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CheckAnswer {
    pub job: [u8; 20],
    /// The job's owner, and the agreement under which it rents this machine.
    pub owner: [u8; 20],
    pub agreement: [u8; 20],
    pub bundle: Hash,
    /// The number of the check within the job, and the fencing token of this machine's election.
    pub check: u32,
    pub attempt: u32,
    pub commitment: AnswerCommitment,
    pub task: u32,
    /// Whether the answer was sent over a stream.
    pub streamed: bool,
    /// Whether another verifier has contradicted the answer, so that this one reveals its hashes
    /// whatever they are.
    pub decides: bool,
    /// The job's model, if it is a listing of the catalog.
    pub listing: Option<GrantedListing>,
    /// The number of tokens that the report bills, if the model is sold by use.
    pub tokens: Option<u64>,
}

/// An assignment to make a move in a dispute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dispute {
    pub id: [u8; 20],
    pub job: [u8; 20],
    /// The encoded `DisputeCase`.
    pub(crate) case: Vec<u8>,
    /// The job's context, if it is a training.
    pub training: Option<Arc<Context>>,
    /// The step that each earlier round has selected.
    pub path: Vec<u32>,
    /// The job's owner, and the agreement under which it rents this machine, if it still does.
    pub owner: [u8; 20],
    pub agreement: Option<[u8; 20]>,
    /// The job's model, if it is a listing of the catalog.
    pub listing: Option<GrantedListing>,
}

impl Dispute {
    /// Returns the disputed claim with its context.
    pub fn case(&self) -> DisputeCase {
        DisputeCase::decode(self.case.as_slice()).unwrap_or_default()
    }
}

/// A request to run one task of a verified program again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rerun {
    /// The number of the check within the job, and the fencing token of this machine's election.
    pub check: u32,
    pub attempt: u32,
    /// The task, described like a lease of one chunk.
    pub array: Array,
}

/// An assignment to make sure that a quorum stores the result of a step-synchronous training job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Deliver {
    pub job: [u8; 20],
    /// The fencing token of the member's [`Steps`] lease.
    pub attempt: u32,
    pub artifacts: Vec<Hash>,
}

/// An assignment to upload artifacts of a language model training job that other machines may need.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishArtifacts {
    pub job: [u8; 20],
    /// The artifacts to store with a quorum of coordinators. Those in `transient` go to a single
    /// coordinator.
    pub durable: Vec<Hash>,
    pub transient: Vec<Hash>,
    /// Whether this machine is a standby, because another member was also asked and goes first.
    pub standby: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reveal {
    pub unit: [u8; 20],
}

/// A row challenge for a drilling work unit. The unit is recomputed if its rows are no longer
/// stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RowChallenge {
    pub unit: [u8; 20],
    pub workload: Workload,
    pub seed: [u8; 32],
    /// The artifact hash of the program, if the workload is a custom program.
    pub program: Option<[u8; 32]>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Open {
    pub job: [u8; 20],
    pub segment: u64,
    pub round: u32,
    pub virtual_worker: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BeginRental {
    pub agreement: [u8; 20],
}

/// A lease to run the tasks of a range of chunks of an array job and report them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Array {
    pub job: [u8; 20],
    /// The account that owns the job.
    pub owner: [u8; 20],
    pub attempt: u32,
    /// The lease's first chunk of tasks that has not been reported. `end` is one past its last
    /// chunk.
    pub first: u32,
    pub end: u32,
    /// The ranges of chunks between `first` and `end` that are already reported.
    pub reported: Vec<Range<u32>>,
    /// The progress of the lease's partially completed chunks of tasks.
    pub parts: Vec<PartialChunk>,
    /// Whether failed tasks are returned to the scheduler, because no task of the job has succeeded
    /// on this machine and other machines can run it.
    pub unproven: bool,
    /// Whether chunks are reported in completion order. Otherwise they are reported in index order.
    pub any_order: bool,
    pub spec: ArraySpec,
    pub program: Arc<Program>,
    /// Whether this is a speculative copy of chunks that another machine also runs. Each chunk is
    /// then reported separately.
    pub speculative: bool,
    /// Whether the machine with the original lease is unreachable, so that this speculative copy
    /// stores checkpoints in its place.
    pub replaces: bool,
    /// Whether the cluster's version accepts "cannot_start" as the reason for a failed lease.
    pub accepts_cannot_start: bool,
    /// Whether the job is a verified program, whose results must stay hidden from its owner.
    pub verified: bool,
    /// The listings of the catalog that the job uses.
    pub listings: Vec<GrantedListing>,
    /// The volumes that the tasks mount.
    pub volumes: Vec<matrixai_proto::v1::VolumeGrant>,
    /// For a gang, the host name or address of each task, by task index.
    pub hosts: Vec<String>,
    /// For a gang whose machines connect to each other first, the network that it asks for and the
    /// exclusive end of each machine's range of tasks, in ascending order.
    pub mesh: Option<Box<(GangNetwork, Vec<u32>)>>,
    /// Whether the job's owner is a different account from the machine's owner.
    pub guest: bool,
    /// The ledger time in ms at which the lease was assigned or last reported.
    pub since_ms: u64,
    /// The job's checkpoint directory and saved checkpoints, if it uses checkpoints.
    pub checkpoint: Option<Checkpoint>,
    /// The access control for the job's files and its bundle, or `None` for a public job whose
    /// program is stored in the ledger.
    pub custody: Option<Box<Custody>>,
    /// Whether this machine has opened a key for the job.
    pub is_encrypted: bool,
    /// The agreement under which the job's owner rents this machine, if any.
    pub agreement: Option<[u8; 20]>,
}

/// The directory in which tasks leave files for their next attempt, and the checkpoints from which
/// some tasks resume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Checkpoint {
    /// The path of the checkpoint directory, relative to a task's working directory.
    pub dir: String,
    /// The checkpoint manifests to restore, by task position in the array.
    pub sets: Vec<(u64, Hash)>,
}

/// The progress of a partially completed chunk of an array job's tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartialChunk {
    pub chunk: u32,
    /// The number of the chunk's tasks that are completed.
    pub tasks: u32,
    /// The hash of the artifact with the records of the chunk's completed tasks.
    pub records: Hash,
}

/// A request to return the unstarted chunks of a lease, starting at chunk `from`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReturnChunks {
    pub job: [u8; 20],
    pub attempt: u32,
    pub from: u32,
    /// Whether running tasks are also asked to exit, and are returned once they have.
    pub stop: bool,
    /// Whether the stopped tasks are reported with whatever outcome they have, instead of being
    /// returned.
    pub keep: bool,
    /// The grace period in seconds for running tasks. A value of 0 without `keep` means until the
    /// lease is revoked.
    pub grace_s: u32,
}

impl Array {
    /// Returns the job's vault (the id that groups its artifacts for access control) if the job is
    /// private.
    pub(crate) fn private_vault(&self) -> Option<Vault> {
        self.custody.as_ref().filter(|custody| !custody.public).map(|custody| custody.vault)
    }

    /// Returns the ranges of the lease's task chunks that have not been reported to the ledger yet.
    pub fn unreported(&self) -> Vec<Range<u32>> {
        let mut reported = self.reported.clone();
        reported.sort_unstable_by_key(|run| run.start);
        let (mut remaining, mut from) = (Vec::new(), self.first);
        for run in reported.into_iter().chain(std::iter::once(self.end..self.end)) {
            if from < run.start.min(self.end) {
                remaining.push(from..run.start.min(self.end));
            }
            from = from.max(run.end);
        }
        remaining
    }
}

/// The scheduling priority of a task. Smaller values run first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TaskPriority {
    /// The task needs no computation, at most a journal lookup.
    Immediate,
    /// The task runs concurrently with the holder of the compute slot, because its deadline cannot
    /// wait for a program to finish.
    Concurrent,
    /// The task combines a training round's deltas into the next checkpoint, for which other
    /// machines are waiting.
    Reduce,
    /// The task is a benchmark (drilling) work unit, whose duration is measured.
    Drill,
    /// Long-running work: training, replay or array tasks.
    Segment,
    /// Work that runs only when the machine is otherwise idle.
    Idle,
}

impl Task {
    /// Returns the job whose data this task reads or stores.
    pub(crate) fn job(&self) -> Option<[u8; 20]> {
        match self {
            Self::Train(Train { context, .. })
            | Self::Reduce(Reduce { context, .. })
            | Self::Replay(Replay { context, .. })
            | Self::Steps(Steps { context, .. }) => Some(context.job),
            Self::Check(Check { job, .. })
            | Self::CheckAnswer(CheckAnswer { job, .. })
            | Self::Deliver(Deliver { job, .. })
            | Self::PublishArtifacts(PublishArtifacts { job, .. })
            | Self::Array(Array { job, .. }) => Some(*job),
            Self::Rerun(rerun) => Some(rerun.array.job),
            Self::Dispute(dispute) => Some(dispute.job),
            Self::Drill(_)
            | Self::Reveal(_)
            | Self::RowChallenge(_)
            | Self::Open(_)
            | Self::ReturnChunks(_)
            | Self::BeginRental(_)
            | Self::Block(_) => None,
        }
    }

    /// Returns whether this task of a job trains or runs a model, as opposed to a program.
    pub(crate) fn has_model(&self) -> bool {
        match self {
            Self::Array(array) => matches!(array.program.work, Work::Inference | Work::Serving),
            task => !matches!(task, Self::Rerun(_)),
        }
    }

    /// Returns the lease of an array job that this task runs or reruns.
    pub(crate) fn array_mut(&mut self) -> Option<&mut Array> {
        match self {
            Self::Array(array) => Some(array),
            Self::Rerun(rerun) => Some(&mut rerun.array),
            _ => None,
        }
    }

    pub fn priority(&self) -> TaskPriority {
        match self {
            Self::Reveal(_) | Self::Open(_) | Self::ReturnChunks(_) | Self::BeginRental(_) => {
                TaskPriority::Immediate
            }
            Self::RowChallenge(_)
            | Self::PublishArtifacts(_)
            | Self::Check(_)
            | Self::CheckAnswer(_)
            | Self::Rerun(_)
            | Self::Dispute(_)
            | Self::Deliver(_) => TaskPriority::Concurrent,
            Self::Block(BlockWork::Ticket { .. } | BlockWork::Write(_)) => TaskPriority::Concurrent,
            Self::Block(BlockWork::OwnUnit { .. }) => TaskPriority::Idle,
            Self::Reduce(_) => TaskPriority::Reduce,
            Self::Drill(_) => TaskPriority::Drill,
            Self::Train(_) | Self::Replay(_) | Self::Steps(_) | Self::Array(_) => {
                TaskPriority::Segment
            }
        }
    }
}
