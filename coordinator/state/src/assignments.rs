//! Each machine's current assignments, derived from the state. This is the coordinators' only
//! source of assignments.
//!
//! Everything in an assignment follows from stored rows, and nothing records what was sent. A new
//! leader, or a coordinator that a worker has just connected to, therefore produces the same
//! assignments, and the worker recognises them by their keys.

mod blocks;
mod of_machine;
mod steps;
mod uploads;

use crate::{
    ids::{AccountId, AgreementId, DisputeId, Hash, JobId, MachineId, UnitId},
    rows::{arrays::PartialReportRow, jobs::JobRow},
    state::State,
};
use matrixai_proto::catalog::GrantedListing;
use matrixai_protocol::{
    array::{ArraySpec, Program},
    blocks::BlockHeader,
    drilling::Workload,
    spec::TrainingSpec,
    verification::AnswerCommitment,
};

/// A piece of work that a machine must do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Assignment {
    /// The idempotency key, which identifies the task and the attempt. Delivering an assignment
    /// twice is harmless.
    pub key: String,
    /// The ledger time by which the assignment must be reported, in ms.
    pub deadline_ms: u64,
    /// The work to do.
    pub task: Task,
    /// The key and the terms of an encrypted job, which [`State::assignments`](crate::State::assignments) adds.
    pub encryption: Option<Box<matrixai_proto::v1::JobEncryption>>,
}

/// The information about a training job that each of its tasks needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TrainingContext {
    /// The training job's id.
    pub job: JobId,
    /// The model and training parameters.
    pub spec: TrainingSpec,
    /// The beacon value that followed the job's match, which seeds the training.
    pub beacon: Hash,
}

/// The inputs of a reduction, which combines a training round's weight updates (deltas) into the
/// next model.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reduction {
    /// The number of rounds that the resulting model has been trained for; 0 is the initial model.
    pub round: u32,
    /// The previous weights and outer momentum, or `None` for the initial model.
    pub before: Option<(Hash, Hash)>,
    /// The weight updates (deltas) of the training round, ordered by the virtual worker that
    /// computed them.
    pub deltas: Vec<Hash>,
}

/// The kinds of assignments.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(
    clippy::large_enum_variant,
    reason = "a machine has few assignments at a time, and they are boxed where they are queued"
)]
pub enum Task {
    /// The machine computes a benchmark (drilling) work unit and commits to the digest of its
    /// result. This occupies the machine's slot for work.
    Drill {
        /// The benchmark work unit to compute.
        unit: UnitId,
        /// The lease's fencing token.
        attempt: u32,
        /// The benchmark kernel that the work unit ran, and its parameters.
        workload: Workload,
        /// The seed from which the benchmark work unit's inputs are generated.
        seed: Hash,
        /// The artifact that contains the program, if the benchmark work unit runs one.
        program: Option<Hash>,
    },
    /// The machine reveals the digest of its result for a benchmark work unit, now that all
    /// machines have committed to theirs.
    Reveal {
        /// The benchmark work unit whose result digest must be revealed.
        unit: UnitId,
    },
    /// Answer a row challenge by submitting the rows from which the machine's digest was computed.
    ShowRows {
        /// The benchmark work unit for which the machine must provide the per-row digests of its
        /// result.
        unit: UnitId,
        /// The benchmark kernel that the work unit ran, and its parameters.
        workload: Workload,
        /// The seed from which the benchmark work unit's inputs were generated.
        seed: Hash,
        /// The artifact that contains the program, if the benchmark work unit runs one.
        program: Option<Hash>,
    },
    /// Compute one round for each of these virtual workers, in order, and report each. This
    /// occupies the machine's slot.
    Train {
        /// The training job.
        context: TrainingContext,
        /// The training round, counted from 0.
        round: u32,
        /// The lease's fencing token.
        attempt: u32,
        /// The virtual workers (fixed shares of the training data) whose results for this round
        /// have not been reported yet.
        virtual_workers: Vec<u32>,
        /// The artifact with the weights from which the round starts.
        weights: Hash,
    },
    /// Reduce a round's deltas, in order, to the next model, and report it.
    Reduce {
        /// The training job.
        context: TrainingContext,
        /// The number of rounds that the resulting model has been trained for; 0 asks for the
        /// initial model.
        round: u32,
        /// The previous weights and outer momentum, or `None` for the initial model.
        before: Option<(Hash, Hash)>,
        /// The weight updates (deltas) of the training round, ordered by the virtual worker that
        /// computed them.
        deltas: Vec<Hash>,
        /// The fencing token, which changes whenever one of the deltas is replaced.
        attempt: u32,
    },
    /// Replay one training segment and report the resulting trace root. This occupies the machine's
    /// slot.
    Replay {
        /// The training job.
        context: TrainingContext,
        /// The index of the training segment, which is one virtual worker's steps in one round.
        segment: u64,
        /// The training round to which the segment of steps belongs, counted from 0.
        round: u32,
        /// The virtual worker (a fixed share of the training data) whose steps make up the segment.
        virtual_worker: u32,
        /// The lease's fencing token.
        attempt: u32,
        /// The artifact with the model weights at the start of the training round that is replayed.
        weights: Hash,
        /// The initial model, which the verifier evaluates on the validation set.
        first: Hash,
        /// The final model, which the verifier evaluates on the validation set.
        last: Hash,
        /// The models next to the segment that only one machine reduced, and that the verifier must
        /// recompute.
        remake: Vec<Reduction>,
    },
    /// Upload artifacts of a language model's training job that other machines may need. No report
    /// is sent.
    Show {
        /// The training job.
        job: JobId,
        /// The artifacts to store on a quorum of coordinators.
        kept: Vec<Hash>,
        /// The artifacts to store on one coordinator, for as long as the job needs them.
        passing: Vec<Hash>,
        /// Whether another machine of the training job was also asked to upload the artifacts and
        /// should do so first.
        standby: bool,
    },
    /// Open the sealed trace of a segment, now that a verifier has reported its replay.
    Open {
        /// The training job.
        job: JobId,
        /// The index of the training segment, which is one virtual worker's steps in one round.
        segment: u64,
        /// The training round to which the segment of steps belongs, counted from 0.
        round: u32,
        /// The virtual worker (a fixed share of the training data) whose steps make up the segment.
        virtual_worker: u32,
    },
    /// Run the tasks in a range of an array job's chunks, and report each chunk when it is done.
    /// This occupies the machine's slot or runs alongside the lease that does.
    Array {
        /// The array job.
        job: JobId,
        /// The job's owner.
        owner: AccountId,
        /// Whether the job's owner is not the machine's owner.
        guest: bool,
        /// The lease's fencing token.
        attempt: u32,
        /// The first chunk of tasks in the lease whose results have not been reported.
        first: u32,
        /// The exclusive end of the range of task chunks that the lease covers.
        end: u32,
        /// The chunks in the range that need not run, as `(first, count)` ranges.
        reported: Vec<(u32, u32)>,
        /// The reports on those chunks in the leased range in which only some tasks have finished.
        parts: Vec<(u32, PartialReportRow)>,
        /// Whether failed tasks must be returned, because none of the job's tasks has succeeded on
        /// this machine and other machines can run them.
        unproven: bool,
        /// The division of the job's tasks into chunks, and the resources that each task needs.
        spec: ArraySpec,
        /// The program that each task runs.
        program: Program,
        /// Whether this lease is a speculative copy, in which case each chunk is reported
        /// separately.
        copy: bool,
        /// Whether the original lease's machine is unreachable, so that this copy stores
        /// checkpoints in its place.
        replaces: bool,
        /// For a gang, the host name or address of each task, by index.
        hosts: Vec<String>,
        /// For a gang, the machines that connect to each other before its tasks start.
        mesh: Option<crate::rows::arrays::GangMesh>,
        /// The ledger time at which the lease was assigned or last reported, in ms. A worker that
        /// started later knows that it has not run the lease itself.
        since_ms: u64,
        /// The checkpoint directory, relative to a task's working directory. It is empty if the job
        /// has no checkpoints.
        checkpoint: String,
        /// The checkpoint manifests from which tasks in these chunks resume.
        checkpoints: Vec<(u64, Hash)>,
        /// The job's privacy settings and its bundle, the private artifact with its command,
        /// environment and list of files.
        custody: Option<matrixai_protocol::array::Custody>,
        /// The agreement under which the job's owner rents the machine, if any.
        agreement: Option<AgreementId>,
        /// Whether the job is a verified program.
        verified: bool,
        /// The listings of the catalog that the job uses.
        listings: Vec<GrantedListing>,
        /// The volumes that the tasks mount, each with its current manifest.
        volumes: Vec<(crate::rows::storage::VolumeUse, Option<Hash>)>,
    },
    /// Return the unstarted chunks of an array lease, from a given chunk onwards.
    ReturnBlocks {
        /// The array job.
        job: JobId,
        /// The lease's fencing token.
        attempt: u32,
        /// The first chunk of leased tasks that the machine may give back.
        from: u32,
        /// Whether running tasks must also be stopped, and returned once they have exited.
        stop: bool,
        /// Whether stopped tasks are reported as usual instead of being run again.
        keep: bool,
        /// The time for which running tasks may continue, in seconds.
        grace_s: u32,
    },
    /// Confirm that the machine has started to serve a rental agreement, which starts billing.
    Begin {
        /// The rental agreement that the machine must start.
        agreement: AgreementId,
    },
    /// The machine does work towards producing blocks, which are ranges of log entries that elected
    /// machines check and sign.
    Block(BlockTask),
    /// The machine works as a member of a step-synchronous training job.
    Member(MemberTask),
    /// Run one sampled task of a verified program again, and store its record.
    Rerun {
        /// The number of the check within the job.
        check: u32,
        /// The fencing token of the verifier's election.
        attempt: u32,
        /// The task, as a [`Task::Array`] of one chunk.
        task: Box<Task>,
    },
    /// Recompute one sampled answer of an inference job, and report the finding.
    CheckAnswer {
        /// The inference job.
        job: JobId,
        /// The job's owner.
        owner: AccountId,
        /// The agreement under which that owner rents the verifier.
        agreement: AgreementId,
        /// The artifact that names the job's model and requests.
        bundle: Hash,
        /// The number of the check within the job.
        check: u32,
        /// The fencing token of the election.
        attempt: u32,
        /// The commitment that contains the answer.
        commitment: AnswerCommitment,
        /// The task whose answer is checked.
        task: u32,
        /// Whether the answer was sent over a stream.
        streamed: bool,
        /// Whether another verifier has contradicted the answer.
        decides: bool,
        /// The job's model, if it is a listing of the catalog.
        listing: Option<GrantedListing>,
        /// The number of tokens that the report bills, if the model is sold by use.
        tokens: Option<u64>,
    },
    /// Make a move in a dispute.
    Dispute {
        /// The dispute.
        dispute: DisputeId,
        /// The encoded `DisputeCase`.
        case: Vec<u8>,
        /// The step that each earlier round has selected.
        path: Vec<u32>,
        /// The job's owner.
        owner: AccountId,
        /// The agreement under which that owner rents the machine, if it still does.
        agreement: Option<AgreementId>,
        /// The job's model, if it is a listing of the catalog.
        listing: Option<GrantedListing>,
    },
}

/// The work of a member of a step-synchronous training job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberTask {
    /// Follow the job's steps from a checkpoint, compute the examples that the aggregator deals
    /// out, and report that checkpoint and every later one. This occupies the machine's slot.
    Train {
        /// The training job.
        context: TrainingContext,
        /// The lease's fencing token.
        attempt: u32,
        /// The last verified checkpoint.
        round: u32,
        /// That checkpoint's weights and optimiser state, or `None` for checkpoint 0.
        start: Option<(Hash, Hash)>,
    },
    /// Recompute another member's shares in the checked steps of a segment, and report them.
    Check {
        /// The training job.
        job: JobId,
        /// The check's fencing token.
        attempt: u32,
        /// The fencing token of the verifier's lease.
        lease: u32,
        /// The segment, counted from 0.
        round: u32,
        /// The member whose shares are checked.
        prover: MachineId,
        /// The segment's challenge seed, which selects the steps and keys the fingerprints.
        rho: Hash,
    },
    /// Make sure that a quorum of coordinators stores the job's final artifacts, and report that.
    Deliver {
        /// The training job.
        job: JobId,
        /// The lease's fencing token.
        attempt: u32,
        /// The final weights and, unless it is checkpoint 0, the weights and the optimiser state of
        /// the checkpoint before them.
        artifacts: Vec<Hash>,
    },
}

/// The work that machines do towards producing blocks, which are ranges of log entries that elected
/// machines check and sign.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BlockTask {
    /// Compute a solo work unit, which no other machine gets, and commit to its digest. The
    /// assignment is withdrawn as soon as there is other work.
    OwnUnit {
        /// The sequence number of the benchmark work unit that the machine computes alone to earn
        /// election weight.
        number: u64,
        /// The size of the benchmark work unit that the machine computes alone.
        size: u32,
    },
    /// Compute an election ticket, and submit it if it has a realistic chance to win.
    Ticket {
        /// The block's number.
        block: u64,
        /// The VRF input over which the machine computes its ticket for the election of block
        /// writers.
        alpha: Hash,
        /// The machine's weight in the election of block writers.
        weight: u64,
        /// The total weight of all machines in the election of block writers.
        total_weight: u64,
    },
    /// Apply the entries of this block, and sign it with the resulting log hash and state root.
    Write(Box<BlockHeader>),
}

fn context(job: &JobRow) -> Option<TrainingContext> {
    Some(TrainingContext { job: job.id, spec: job.spec.clone(), beacon: job.beacon? })
}

/// Returns the end of the keys that a training would otherwise use again after a rollback. A worker does
/// not repeat an assignment whose key it knows, and the id of its report follows from that key.
fn rollback_suffix(state: &State, job: JobId) -> String {
    match state.rollback_rounds(job).len() {
        0 => String::new(),
        rollbacks => format!("/{rollbacks}"),
    }
}
