//! Each machine's current assignments, derived from the state. This is the coordinators' only
//! source of assignments.
//!
//! Everything in an assignment follows from stored rows, and nothing records what was sent. A new
//! leader, or a coordinator that a worker has just connected to, therefore produces the same
//! assignments, and the worker recognises them by their keys.

mod blocks;
mod of_machine;
mod uploads;

use crate::{
    ids::{AccountId, AgreementId, Hash, JobId, UnitId},
    rows::{arrays::PartialReportRow, jobs::JobRow},
};
use matrixai_protocol::{
    array::{ArraySpec, Program},
    blocks::BlockHeader,
    drilling::Workload,
    spec::TrainingSpec,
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

/// The inputs from which a model is reduced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reduction {
    /// The number of rounds that the resulting model has been trained for; 0 is the initial model.
    pub round: u32,
    /// The previous weights and outer momentum, or `None` for the initial model.
    pub before: Option<(Hash, Hash)>,
    /// The round's deltas, in order of virtual worker.
    pub deltas: Vec<Hash>,
}

/// The kinds of assignments.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(
    clippy::large_enum_variant,
    reason = "a machine has few assignments at a time, and they are boxed where they are queued"
)]
pub enum Task {
    /// Compute a drilling work unit and commit to its digest. This occupies the machine's slot.
    Drill {
        /// The work unit to compute.
        unit: UnitId,
        /// The lease's fencing token.
        attempt: u32,
        /// The kernel and its parameters.
        workload: Workload,
        /// The seed from which the work unit's inputs are generated.
        seed: Hash,
        /// The artifact that contains the program, if the work unit runs one.
        program: Option<Hash>,
    },
    /// Reveal a work unit's digest, now that all machines have committed.
    Reveal {
        /// The work unit to reveal.
        unit: UnitId,
    },
    /// Answer a row challenge by submitting the rows from which the machine's digest was computed.
    ShowRows {
        /// The challenged work unit.
        unit: UnitId,
        /// The kernel and its parameters.
        workload: Workload,
        /// The seed from which the work unit's inputs were generated.
        seed: Hash,
        /// The artifact that contains the program, if the work unit runs one.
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
        /// The virtual workers that have not been reported yet.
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
        /// The round's deltas, in order of virtual worker.
        deltas: Vec<Hash>,
    },
    /// Replay one training segment and report the resulting trace root. This occupies the machine's
    /// slot.
    Replay {
        /// The training job.
        context: TrainingContext,
        /// The index of the segment.
        segment: u64,
        /// The segment's round, counted from 0.
        round: u32,
        /// The segment's virtual worker.
        virtual_worker: u32,
        /// The lease's fencing token.
        attempt: u32,
        /// The artifact with the weights from which the segment's round started.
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
        /// Whether another member was also asked and should upload first.
        standby: bool,
    },
    /// Open the sealed trace of a segment, now that a verifier has reported its replay.
    Open {
        /// The training job.
        job: JobId,
        /// The index of the segment.
        segment: u64,
        /// The segment's round, counted from 0.
        round: u32,
        /// The segment's virtual worker.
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
        /// The first unreported chunk of the lease.
        first: u32,
        /// The exclusive end of the lease's chunk range.
        end: u32,
        /// The chunks in the range that need not run, as `(first, count)` ranges.
        reported: Vec<(u32, u32)>,
        /// The partial reports of unfinished chunks in the range.
        parts: Vec<(u32, PartialReportRow)>,
        /// Whether failed tasks must be returned, because none of the job's tasks has succeeded on
        /// this machine and other machines can run them.
        unproven: bool,
        /// The job's chunking and the resources of each task.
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
        /// The ledger time at which the lease was assigned or last reported, in ms. A worker that
        /// started later knows that it has not run the lease itself.
        since_ms: u64,
        /// The checkpoint directory, relative to a task's working directory. It is empty if the job
        /// has no checkpoints.
        checkpoint: String,
        /// The checkpoint manifests from which tasks in these chunks resume.
        checkpoints: Vec<(u64, Hash)>,
        /// The job's privacy settings and its bundle.
        custody: Option<matrixai_protocol::array::Custody>,
        /// The agreement under which the job's owner rents the machine, if any.
        agreement: Option<AgreementId>,
    },
    /// Return the unstarted chunks of an array lease, from a given chunk onwards.
    ReturnBlocks {
        /// The array job.
        job: JobId,
        /// The lease's fencing token.
        attempt: u32,
        /// The first chunk that may be returned.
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
        /// The agreement to start.
        agreement: AgreementId,
    },
    /// Do work that concerns blocks of the log.
    Block(BlockTask),
}

/// The work that machines do for blocks of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BlockTask {
    /// Compute a solo work unit, which no other machine gets, and commit to its digest. The
    /// assignment is withdrawn as soon as there is other work.
    OwnUnit {
        /// The sequence number of the machine's work unit.
        number: u64,
        /// The size of the work unit.
        size: u32,
    },
    /// Compute an election ticket, and submit it if it has a realistic chance to win.
    Ticket {
        /// The block's number.
        block: u64,
        /// The VRF input over which the ticket is computed.
        alpha: Hash,
        /// The machine's weight.
        weight: u64,
        /// The total weight of all machines.
        total_weight: u64,
    },
    /// Apply the entries of this block, and sign it with the resulting log hash and state root.
    Write(Box<BlockHeader>),
}

fn context(job: &JobRow) -> Option<TrainingContext> {
    Some(TrainingContext { job: job.id, spec: job.spec.clone(), beacon: job.beacon? })
}
