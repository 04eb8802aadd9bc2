//! Commands about arrays.

use super::PlaceOrder;
use crate::{
    ids::{AccountId, Hash, JobId},
    market::query::{Preference, Query},
};
use matrixai_protocol::array::{ArraySpec, Custody, Program, Capacity};
use serde::{Deserialize, Serialize};

/// Opens an array.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubmitArray {
    /// Shown to people; at most 64 bytes.
    pub name: String,
    /// How much of what; not yet validated.
    pub spec: ArraySpec,
    /// What each task runs; not yet validated.
    pub program: Program,
    /// What a machine must be.
    pub query: Query,
    /// Arrays that must have ended before.
    pub after: Vec<JobId>,
    /// The same, by the positions of the commands of this envelope that submit them.
    pub after_commands: Vec<u32>,
    /// Those of them whose tasks' files its tasks find, said in the same two ways; they need not be named above.
    pub files_of: Vec<JobId>,
    /// See `files_of`.
    pub files_of_commands: Vec<u32>,
    /// How those that it follows must have ended.
    pub after_ending: Ending,
    /// The array whose tasks its own follow one by one, said in either way.
    pub each_of: Option<JobId>,
    /// See `each_of`.
    pub each_of_command: Option<u32>,
    /// The order for machines that are rented as long as it is open.
    pub rent: Option<PlaceOrder>,
    /// Whether it waits until it is released.
    pub held: bool,
    /// Whether late tasks may run a second time beside the first.
    pub copies: bool,
    /// When it is submitted again and again, instead of now, as cron says it; empty: only now.
    pub every: String,
    /// Whether tasks may be appended.
    pub open: bool,
    /// Whether the owner's tasks of a lower priority are stopped for it.
    pub urgent: bool,
    /// What it likes of machines without work, where there are several.
    pub prefer: Option<Preference>,
    /// An earlier array whose tasks these are.
    pub again: Option<JobId>,
    /// The folder whose files outlive the machine, within a task's working folder; empty: none.
    pub checkpoint: String,
    /// The array whose checkpoints its tasks go on from, and the places there of its own, in order; none: the same.
    pub checkpoints_of: Option<(JobId, Vec<u64>)>,
    /// Who reads it, and its bundle; none: anybody, and it has none.
    pub custody: Option<Custody>,
    /// How long an unreachable machine keeps its tasks, seconds; not yet validated.
    pub away_s: u32,
}

/// The owner of a private job names an account that may read it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShareJob {
    /// Which job.
    pub job: JobId,
    /// Which account.
    pub account: AccountId,
    /// Whether it may not any more.
    pub ends: bool,
}

/// Appends tasks to an open array of the signer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AppendTasks {
    /// Which job.
    pub job: JobId,
    /// How many.
    pub tasks: u32,
    /// An artifact with a line for each of them.
    pub lines: Option<Hash>,
    /// Whether no more come.
    pub last: bool,
}

/// The owner keeps machines from beginning more of an array, or lets them go on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HoldJob {
    /// Which job.
    pub job: JobId,
    /// Whether it is held from now on.
    pub held: bool,
}

/// An account lends another its machines without a price.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LendMachines {
    /// Whom.
    pub to: AccountId,
    /// Its part beside the others'; 0: it is lent nothing any more.
    pub weight: u32,
    /// Cores that it may have at once; 0: all.
    pub cores_max: u32,
    /// Core hours that it may have used lately when it begins something new; 0: any number.
    pub hours_max: u32,
}

/// An account uses what another lends it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BorrowMachines {
    /// Whose machines.
    pub of: AccountId,
    /// Whether it does not any more.
    pub ends: bool,
}

/// A machine has run the tasks of some blocks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlocksDone {
    /// Which job.
    pub job: JobId,
    /// The lease's fencing number.
    pub attempt: u32,
    /// The first of them; it had reported none of them.
    pub first: u32,
    /// How many.
    pub count: u32,
    /// Tasks of them that failed for good.
    pub failed: u64,
    /// Time for which they ran, summed, microseconds (claimed).
    pub ran_us: u64,
    /// Merkle root over the hashes of the blocks' results.
    pub root: Hash,
    /// Artifact of the tasks' records, where anything was to be kept.
    pub records: Option<Hash>,
}

/// A machine has run some tasks of a block, and others of it still run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlockPart {
    /// Which job.
    pub job: JobId,
    /// The lease's fencing number.
    pub attempt: u32,
    /// Which block.
    pub block: u32,
    /// Its tasks that are done, and those of them that failed for good.
    pub tasks: u32,
    /// See `tasks`.
    pub failed: u32,
    /// Time for which they ran, summed, microseconds (claimed).
    pub ran_us: u64,
    /// Hash of their results.
    pub root: Hash,
    /// Artifact of their records.
    pub records: Hash,
}

/// A machine gives back blocks of its lease that it has not begun.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlocksReturned {
    /// Which job.
    pub job: JobId,
    /// The lease's fencing number.
    pub attempt: u32,
    /// The block behind the last that it keeps.
    pub end: u32,
    /// Blocks before it that it does not keep.
    pub before: Vec<u32>,
}

/// A machine has stored a set of files from a task's checkpoint folder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SaveCheckpoint {
    /// Which job.
    pub job: JobId,
    /// The lease's fencing number.
    pub attempt: u32,
    /// The task's place in the array.
    pub task: u64,
    /// The artifact that names the files; none: the task has only begun to write some.
    pub manifest: Option<Hash>,
    /// Of all files.
    pub bytes: u64,
    /// Ledger times between which the folder held exactly these, ms.
    pub from_ms: u64,
    /// See `from_ms`.
    pub until_ms: u64,
}

/// Whose programs a machine runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Programs {
    /// Nobody's.
    #[default]
    None,
    /// Its owner's.
    Owner,
    /// Those of who rents it, too.
    Renters,
}

impl Programs {
    /// Every choice.
    pub const ALL: [Programs; 3] = [Programs::None, Programs::Owner, Programs::Renters];

    /// The wire's name.
    pub const fn as_str(self) -> &'static str {
        match self {
            Programs::None => "none",
            Programs::Owner => "owner",
            Programs::Renters => "renters",
        }
    }

    /// Whether an account is among them, which is the machine's owner or is not.
    pub const fn has(self, is_owner: bool) -> bool {
        match self {
            Programs::None => false,
            Programs::Owner => is_owner,
            Programs::Renters => true,
        }
    }
}

/// How the arrays that another one follows must have ended for it to begin.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ending {
    /// Completed.
    #[default]
    Completed,
    /// Failed or cancelled.
    Failed,
    /// Closed, however that was.
    Any,
}

impl Ending {
    /// Every choice.
    pub const ALL: [Ending; 3] = [Ending::Completed, Ending::Failed, Ending::Any];

    /// The wire's name.
    pub const fn as_str(self) -> &'static str {
        match self {
            Ending::Completed => "completed",
            Ending::Failed => "failed",
            Ending::Any => "any",
        }
    }

    /// What they are to do, for people.
    pub const fn awaited(self) -> &'static str {
        match self {
            Ending::Completed => "be completed",
            Ending::Failed => "fail",
            Ending::Any => "end",
        }
    }

    /// Whether an array that is closed has ended so.
    pub const fn is(self, completed: bool) -> bool {
        match self {
            Ending::Completed => completed,
            Ending::Failed => !completed,
            Ending::Any => true,
        }
    }
}

/// What a machine takes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeclareCapacity {
    /// What tasks may use; without cores it takes no arrays.
    pub room: Capacity,
    /// Whose programs it runs.
    pub programs: Programs,
    /// Under which name or address others reach it; may be empty.
    pub host: String,
    /// Whether it finishes what it has and takes nothing new.
    pub rests: bool,
    /// Whether it does not even finish what it has.
    pub leaves: bool,
    /// Whether it declines to drill.
    pub undrilled: bool,
    /// Memory that nobody uses, bytes.
    pub free_bytes: u64,
    /// Ledger time at which it said so by its own clock, ms: of two statements the later one holds.
    pub said_ms: u64,
    /// What else its worker can do; none for one that knows no private jobs.
    pub features: Option<Box<Features>>,
}

/// What a worker can do beside programs on its own system. Provenance: claimed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Features {
    /// Whose containers it runs.
    pub containers: Programs,
    /// Whose of them may reach the internet.
    pub internet: Programs,
    /// Its architecture as OCI names it.
    pub arch: String,
    /// Whether control groups limit the memory and the processes of tasks.
    pub limits: bool,
    /// GPUs that tasks may use.
    pub gpus: u32,
    /// Their model; empty unless they have one in common.
    pub gpu_model: String,
    /// Memory of the smallest, bytes; 0 if nobody knows.
    pub gpu_ram_bytes: u64,
}

/// What a machine's tasks leave of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeclareRoom {
    /// What more of them may use.
    pub room: Capacity,
    /// Memory, bytes.
    pub memory_bytes: u64,
}
