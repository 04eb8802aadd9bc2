//! What each machine is to do now, recomputed from the state: the coordinators' only source of assignments.
//!
//! Everything an assignment says follows from rows; nothing is remembered of what was sent. So a new leader, or a
//! coordinator that a worker has just reached, says the same, and the key lets the worker recognise it.

mod blocks;
mod of_machine;
mod showing;

use crate::{
    arrays::PartRow,
    ids::{AccountId, AgreementId, Hash, JobId, UnitId},
    jobs::JobRow,
};
use matrixai_protocol::{
    array::{ArraySpec, Program},
    blocks::BlockHeader,
    drilling::Workload,
    spec::TrainingSpec,
};

/// Something a machine is to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Assignment {
    /// Names task and attempt; doing one twice is harmless.
    pub key: String,
    /// Ledger time by which it must be reported, ms.
    pub deadline_ms: u64,
    /// What.
    pub task: Task,
}

/// What every task of a training needs to know about it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TrainingContext {
    /// The job.
    pub job: JobId,
    /// What is trained.
    pub spec: TrainingSpec,
    /// R after the match.
    pub beacon: Hash,
}

/// A model to be made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reduction {
    /// Rounds behind it; 0: the initial model.
    pub round: u32,
    /// Weights and outer momentum before; none for the initial model.
    pub before: Option<(Hash, Hash)>,
    /// In order of virtual worker.
    pub deltas: Vec<Hash>,
}

/// The kinds of assignments.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "a machine is owed a few at a time, and they are boxed where they wait")]
pub enum Task {
    /// Compute a unit and commit to its digest. Holds the slot.
    Drill {
        /// Which unit.
        unit: UnitId,
        /// Fencing number.
        attempt: u32,
        /// Kernel and parameters.
        workload: Workload,
        /// What its inputs are made from.
        seed: Hash,
        /// The artifact that a program is.
        program: Option<Hash>,
    },
    /// Every commitment is in: reveal.
    Reveal {
        /// Which unit.
        unit: UnitId,
    },
    /// Results are looked at: show the rows behind the own digest.
    ShowRows {
        /// Of which unit.
        unit: UnitId,
        /// Kernel and parameters.
        workload: Workload,
        /// What its inputs were made from.
        seed: Hash,
        /// The artifact that a program is.
        program: Option<Hash>,
    },
    /// Compute these virtual workers' rounds, in order, reporting each. Holds the slot.
    Train {
        /// Of which training.
        context: TrainingContext,
        /// The round, from 0.
        round: u32,
        /// Fencing number.
        attempt: u32,
        /// Those not yet reported.
        virtual_workers: Vec<u32>,
        /// Weights artifact that the round starts from.
        weights: Hash,
    },
    /// Reduce a round's deltas, in order, to the next model, and report it.
    Reduce {
        /// Of which training.
        context: TrainingContext,
        /// Rounds behind the result; 0: make the initial model.
        round: u32,
        /// Weights and outer momentum before; none for the initial model.
        before: Option<(Hash, Hash)>,
        /// In order of virtual worker.
        deltas: Vec<Hash>,
    },
    /// Compute one segment again and post the own root. Holds the slot.
    Replay {
        /// Of which training.
        context: TrainingContext,
        /// Which segment.
        segment: u64,
        /// Its round, from 0.
        round: u32,
        /// Its virtual worker.
        virtual_worker: u32,
        /// Fencing number.
        attempt: u32,
        /// Weights artifact that its round started from.
        weights: Hash,
        /// The first and the last model, to be evaluated on the validation rows.
        first: Hash,
        /// See `first`.
        last: Hash,
        /// Models around the segment that one machine made alone: to be made again.
        remake: Vec<Reduction>,
    },
    /// Store artifacts of a language model's training that others may need. Nothing is reported.
    Show {
        /// Of which job.
        job: JobId,
        /// With a quorum of coordinators.
        kept: Vec<Hash>,
        /// With one, for as long as the training needs them.
        passing: Vec<Hash>,
        /// Another member is asked, too, and goes first.
        standby: bool,
    },
    /// A verifier has posted: open the seal of a segment.
    Open {
        /// Of which job.
        job: JobId,
        /// Which segment.
        segment: u64,
        /// Its round, from 0.
        round: u32,
        /// Its virtual worker.
        virtual_worker: u32,
    },
    /// Run the tasks of some blocks of an array, and report each block when it is done. Holds the slot, or is beside what does.
    Array {
        /// Which job.
        job: JobId,
        /// Whose it is.
        owner: AccountId,
        /// Whether that is somebody else than the machine's owner.
        guest: bool,
        /// Fencing number.
        attempt: u32,
        /// The first block that is not reported, and the one behind the last.
        first: u32,
        /// See `first`.
        end: u32,
        /// Runs of blocks between them that are reported, with their lengths.
        reported: Vec<(u32, u32)>,
        /// What is done of blocks that are not whole.
        parts: Vec<(u32, PartRow)>,
        /// Whether tasks that fail are given back, since nothing of the array has succeeded there and others can run it.
        unproven: bool,
        /// How its tasks are cut, and what each may take.
        spec: ArraySpec,
        /// What each runs.
        program: Program,
        /// Whether another machine runs them too: then each block is reported by itself.
        copy: bool,
        /// Whether that other machine is unreachable, so that this copy stores checkpoints in its place.
        replaces: bool,
        /// Of a gang: under which name or address each of its tasks is reached, by their indices.
        hosts: Vec<String>,
        /// Ledger time at which it was given or last reported, ms: a worker that began later has not begun it.
        since_ms: u64,
        /// The folder whose files outlive the machine, within a task's working folder; empty: none.
        checkpoint: String,
        /// The sets of files that tasks of these blocks go on from.
        checkpoints: Vec<(u64, Hash)>,
        /// Who reads it, and its bundle.
        custody: Option<matrixai_protocol::array::Custody>,
        /// The agreement under which its owner has the machine, if he rents it.
        agreement: Option<AgreementId>,
    },
    /// Give back the blocks of an array's lease, from one on, that have not begun.
    ReturnBlocks {
        /// Which job.
        job: JobId,
        /// The lease's fencing number.
        attempt: u32,
        /// The first of them.
        from: u32,
        /// Whether those that have begun are told to end, and given back when they have.
        stop: bool,
        /// Whether what ends because of that is reported as usual, instead of being run again.
        keep: bool,
        /// How long those that have begun may go on, seconds.
        grace_s: u32,
    },
    /// It is rented: say that the time of this agreement begins.
    Begin {
        /// Which agreement.
        agreement: AgreementId,
    },
    /// Something for blocks.
    Block(BlockTask),
}

/// What machines do for blocks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BlockTask {
    /// Compute a unit that no other machine has, and commit to its digest. It is withdrawn as soon as there is other work.
    OwnUnit {
        /// Which of its units.
        number: u64,
        /// How large.
        size: u32,
    },
    /// Make a ticket, and send it if it is promising.
    Ticket {
        /// For which block.
        block: u64,
        /// What it proves.
        alpha: Hash,
        /// The machine's weight.
        weight: u64,
        /// That of all.
        total_weight: u64,
    },
    /// Apply the entries of this block, and sign it with the log's hash and the root that come out.
    Write(Box<BlockHeader>),
}

fn context(job: &JobRow) -> Option<TrainingContext> {
    Some(TrainingContext { job: job.id, spec: job.spec.clone(), beacon: job.beacon? })
}
