//! What a worker can be asked to do, in its own words; `convert.rs` makes these from the wire.

use matrixai_protocol::{
    Hash,
    array::{ArraySpec, Custody, Program, Vault},
    blocks::BlockHeader,
    drilling::Workload,
};
use matrixai_training::Context;
use std::{ops::Range, sync::Arc};

/// Something owed, told apart by its key: the same key is the same work, however often it is sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Assignment {
    pub key: String,
    /// Ledger time by which it must be reported; 0 for none.
    pub deadline_ms: u64,
    pub task: Task,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Task {
    Drill(Drill),
    Train(Train),
    Reduce(Reduce),
    Replay(Replay),
    Show(Show),
    /// Open the commitment to a unit.
    Reveal(Reveal),
    /// Show the rows behind a digest that is looked at.
    Rows(Rows),
    /// Open the seal of a segment.
    Open(Open),
    /// Run the tasks of some blocks of an array.
    Array(Array),
    /// Give back what of an array's blocks has not begun.
    Return(Return),
    /// Say that an agreement has begun: the machine is rented, and the agent that says so is there.
    Begin(Begin),
    Block(BlockWork),
}

/// What a machine does for blocks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BlockWork {
    /// Compute a unit that no other machine has, and commit to its digest.
    OwnUnit { number: u64, size: u32, workload: Workload },
    /// Make a ticket, and send it if it is promising.
    Ticket { block: u64, alpha: Hash, weight: u64, total_weight: u64 },
    /// Apply the entries of this block, and sign what comes out.
    Write(Box<BlockHeader>),
}

/// Compute a unit and commit to its digest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Drill {
    pub unit: [u8; 20],
    pub attempt: u32,
    pub workload: Workload,
    pub seed: [u8; 32],
    /// The artifact that a program is.
    pub program: Option<[u8; 32]>,
}

/// Compute these virtual workers' rounds, in order, reporting each.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Train {
    pub context: Arc<Context>,
    pub round: u32,
    pub attempt: u32,
    pub virtual_workers: Vec<u32>,
    /// Weights artifact that the round starts from.
    pub weights: Hash,
}

/// Make the model after `round` rounds: the first one, or from the state before it and all deltas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reduce {
    pub context: Arc<Context>,
    pub round: u32,
    /// State before; absent for round 0.
    pub before: Option<State>,
    /// In order of the virtual workers.
    pub deltas: Vec<Hash>,
}

/// Artifacts of a checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct State {
    pub weights: Hash,
    pub momentum: Hash,
}

/// Compute one segment again and say what came out; evaluate the first and the last model.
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
    /// Models that one machine made alone: to be made again.
    pub remake: Vec<Reduce>,
}

/// Store artifacts of a language model's training that others may need.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Show {
    pub job: [u8; 20],
    /// With a quorum of coordinators, and with one.
    pub kept: Vec<Hash>,
    pub passing: Vec<Hash>,
    /// Another member is asked, too, and goes first.
    pub standby: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reveal {
    pub unit: [u8; 20],
}

/// The unit whose results are looked at, to be computed again if its rows are not kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rows {
    pub unit: [u8; 20],
    pub workload: Workload,
    pub seed: [u8; 32],
    /// The artifact that a program is.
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
pub struct Begin {
    pub agreement: [u8; 20],
}

/// Run the tasks of these blocks and report them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Array {
    pub job: [u8; 20],
    /// Whose it is.
    pub owner: [u8; 20],
    pub attempt: u32,
    /// The first block that is not reported, and the one behind the last.
    pub first: u32,
    pub end: u32,
    /// Runs of blocks between them that are reported.
    pub reported: Vec<Range<u32>>,
    /// What is done of blocks that are not whole.
    pub parts: Vec<Part>,
    /// Whether tasks that fail are given back: nothing of the array has succeeded here, and others can run it.
    pub unproven: bool,
    /// Whether whole blocks are reported in whatever order they are done; otherwise from the first on.
    pub any_order: bool,
    pub spec: ArraySpec,
    pub program: Arc<Program>,
    /// Another machine runs these blocks too: each is reported by itself.
    pub copy: bool,
    /// That other machine is unreachable, so this copy stores checkpoints in its place.
    pub replaces: bool,
    /// Whether the cluster knows the failure reason "cannot_start".
    pub accepts_cannot_start: bool,
    /// Of a gang: under which name or address each of its tasks is reached, by their indices.
    pub hosts: Vec<String>,
    /// Whether its owner is somebody else than the machine's.
    pub guest: bool,
    /// Ledger time at which it was given or last reported, ms.
    pub since_ms: u64,
    /// The folder whose files outlive this machine, if it has one.
    pub checkpoint: Option<Checkpoint>,
    /// Who reads its files, and its bundle; none for a public one whose program is in the ledger.
    pub custody: Option<Box<Custody>>,
    /// Under which its owner rents this machine, if he does.
    pub agreement: Option<[u8; 20]>,
}

/// Where tasks leave files that their next attempts find, and the sets that some begin with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Checkpoint {
    /// Within a task's working folder.
    pub folder: String,
    /// By the tasks' places in the array.
    pub sets: Vec<(u64, Hash)>,
}

/// What is done of a block that is not whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Part {
    pub block: u32,
    /// How many tasks.
    pub tasks: u32,
    /// The artifact with their records.
    pub records: Hash,
}

/// Give back the blocks of a lease, from this one on, that have not begun.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Return {
    pub job: [u8; 20],
    pub attempt: u32,
    pub from: u32,
    /// Those that have begun are told to end, and are given back when they have.
    pub stop: bool,
    /// What ends because of that is reported instead, however it ends.
    pub keep: bool,
    /// How long they may still take, seconds; 0 without `keep`: until they are taken back.
    pub grace_s: u32,
}

impl Array {
    /// Its vault, if it is private.
    pub(crate) fn private_vault(&self) -> Option<Vault> {
        self.custody.as_ref().filter(|custody| !custody.public).map(|custody| custody.vault)
    }

    /// Runs of blocks that are still to be reported.
    pub fn left(&self) -> Vec<Range<u32>> {
        let mut reported = self.reported.clone();
        reported.sort_unstable_by_key(|run| run.start);
        let (mut left, mut from) = (Vec::new(), self.first);
        for run in reported.into_iter().chain(std::iter::once(self.end..self.end)) {
            if from < run.start.min(self.end) {
                left.push(from..run.start.min(self.end));
            }
            from = from.max(run.end);
        }
        left
    }
}

/// When a task's turn comes; the smaller first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Turn {
    /// Needs no computing, at most the journal.
    AtOnce,
    /// Runs beside whatever has the slot: its deadline waits for no program.
    Beside,
    /// Others wait for it.
    Reduce,
    /// Its time is being measured.
    Drill,
    /// The long work.
    Segment,
    /// What is done while there is nothing else.
    Idle,
}

impl Task {
    pub fn turn(&self) -> Turn {
        match self {
            Self::Reveal(_) | Self::Open(_) | Self::Return(_) | Self::Begin(_) => Turn::AtOnce,
            Self::Rows(_) | Self::Show(_) => Turn::Beside,
            Self::Block(BlockWork::Ticket { .. } | BlockWork::Write(_)) => Turn::Beside,
            Self::Block(BlockWork::OwnUnit { .. }) => Turn::Idle,
            Self::Reduce(_) => Turn::Reduce,
            Self::Drill(_) => Turn::Drill,
            Self::Train(_) | Self::Replay(_) | Self::Array(_) => Turn::Segment,
        }
    }
}
