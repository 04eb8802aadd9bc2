//! Commands for array jobs.

use super::market::PlaceOrder;
use crate::{
    command::catalog::RequestedListings,
    ids::{AccountId, Hash, JobId},
    market::query::{Query, preference::Preference},
};
use matrixai_protocol::{
    array::{ArraySpec, Capacity, Custody, GangNetwork, Program},
    language::Int8Speedup,
    reruns::{ReportedFuel, RerunTerms},
    verification::VerificationTerms,
};
use serde::{Deserialize, Serialize};

/// Submits an array job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubmitArray {
    /// The job's display name, of at most 64 bytes.
    pub name: String,
    /// The number of tasks and their resource requirements, not yet validated.
    pub spec: ArraySpec,
    /// The program that each task runs, not yet validated.
    pub program: Program,
    /// The query that a machine must satisfy.
    pub query: Query,
    /// The array jobs that must end before this one starts.
    pub after: Vec<JobId>,
    /// Further dependencies, given as the positions of the commands in this envelope that submit
    /// them.
    pub after_commands: Vec<u32>,
    /// The dependencies whose output files this job's tasks receive. They need not also be listed
    /// in `after`.
    pub files_of: Vec<JobId>,
    /// Further jobs for `files_of`, given as the positions of the commands in this envelope that
    /// submit them.
    pub files_of_commands: Vec<u32>,
    /// The required final state of the dependencies.
    pub after_ending: DependencyCondition,
    /// The job on which this job has a per-task dependency.
    pub each_of: Option<JobId>,
    /// An alternative to `each_of`, given as the position of the command in this envelope that
    /// submits the job.
    pub each_of_command: Option<u32>,
    /// The order for machines that are rented for as long as the job is open.
    pub rent: Option<PlaceOrder>,
    /// Whether the job starts on hold.
    pub held: bool,
    /// Whether late tasks may be duplicated on idle machines (speculative execution).
    pub copies: bool,
    /// A cron expression that makes this a recurring job. If it is empty, the job runs once, now.
    pub every: String,
    /// Whether more tasks may be appended to the job after its submission.
    pub open: bool,
    /// Whether the job may preempt its owner's lower-priority tasks.
    pub urgent: bool,
    /// The expression by which idle machines are ranked.
    pub prefer: Option<Preference>,
    /// The earlier job whose tasks this job retries.
    pub retry_of: Option<JobId>,
    /// The checkpoint directory, relative to a task's working directory. It is empty if the job has
    /// no checkpoints.
    pub checkpoint: String,
    /// The job from whose checkpoints the tasks resume, and each task's position in that job. An
    /// empty list means the same positions.
    pub checkpoints_of: Option<(JobId, Vec<u64>)>,
    /// The job's readers and its bundle. `None` means that the job is public and has no bundle.
    pub custody: Option<Custody>,
    /// The time that an unreachable machine keeps the job's tasks, in seconds, not yet validated.
    pub away_s: u32,
    /// The maximum number of tasks that run at once, or 0 for no limit, not yet validated.
    pub max_running: u32,
    /// The network of a gang.
    pub network: GangNetwork,
    /// Whether the owner works in the job's only task through streams.
    pub interactive: bool,
    /// The terms on which an inference job's answers are checked, not yet validated.
    pub verification: Option<VerificationTerms>,
    /// The terms on which a program's tasks are rerun, not yet validated.
    pub reruns: Option<RerunTerms>,
    /// The listings of the catalog for whose use the job pays.
    pub listings: Option<RequestedListings>,
    /// The volumes that the tasks mount.
    pub volumes: Vec<crate::rows::storage::VolumeUse>,
    /// The condition for the job's verifiers. With `None`, they must satisfy `query`, unless the job
    /// serves a model.
    pub verifier_query: Option<Query>,
    /// The parties that may decrypt the job, if it is encrypted.
    pub trust: Option<super::encryption::JobTrust>,
}

/// Grants or revokes an account's read access to one of the signer's private jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShareJob {
    /// The private job to which access is granted or revoked.
    pub job: JobId,
    /// The account whose access changes.
    pub account: AccountId,
    /// Whether access is revoked rather than granted.
    pub ends: bool,
}

/// Appends tasks to one of the signer's open array jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AppendTasks {
    /// The job to append to.
    pub job: JobId,
    /// The number of tasks to append.
    pub tasks: u32,
    /// The artifact with one input line for each new task.
    pub lines: Option<Hash>,
    /// Whether this is the last batch of tasks.
    pub last: bool,
}

/// Puts an array job on hold, so that no more of its tasks start, or releases it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HoldJob {
    /// The job to hold or release.
    pub job: JobId,
    /// Whether the job is on hold from now on.
    pub held: bool,
}

/// Lends the signer's machines to another account free of charge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LendMachines {
    /// The borrower, or `None` for every account of a closed network.
    pub to: Option<AccountId>,
    /// The borrower's fair-share weight; 0 ends the loan.
    pub weight: u32,
    /// The maximum number of cores that the borrower may use at once; 0 means no limit.
    pub cores_max: u32,
    /// The recent usage, in core hours, above which the borrower may not start new work; 0 means no
    /// limit.
    pub hours_max: u32,
}

/// Accepts a loan of machines from another account, or ends it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BorrowMachines {
    /// The lending account.
    pub lender: AccountId,
    /// Whether the signer stops borrowing.
    pub ends: bool,
}

/// Reports that a machine has finished a range of chunks of an array job's tasks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlocksDone {
    /// The array job.
    pub job: JobId,
    /// The lease's fencing token.
    pub attempt: u32,
    /// The first chunk of the range. The machine has reported none of these chunks before.
    pub first: u32,
    /// The number of consecutive chunks of tasks that the report covers.
    pub count: u32,
    /// The number of tasks in these chunks that failed permanently.
    pub failed: u64,
    /// The claimed total running time of the tasks, in microseconds.
    pub ran_us: u64,
    /// The Merkle root over the hashes of the chunks' results.
    pub root: Hash,
    /// The artifact with the task records, if there was anything to save.
    pub records: Option<Hash>,
    /// The claimed fuel of the tasks, which is zero outside the virtual machine.
    pub fuel: ReportedFuel,
    /// The claimed tokens of the prompts and answers, which matter only for a listed model.
    pub tokens: u64,
    /// The claimed CPU time of the tasks, in microseconds.
    pub cpu_us: u64,
}

/// Reports that a machine has finished some tasks of a chunk while others are still running.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlockPart {
    /// The array job.
    pub job: JobId,
    /// The lease's fencing token.
    pub attempt: u32,
    /// The index of the partly finished chunk of tasks.
    pub chunk: u32,
    /// The number of finished tasks in the chunk.
    pub tasks: u32,
    /// The number of finished tasks that failed permanently.
    pub failed: u32,
    /// The claimed total running time of the finished tasks, in microseconds.
    pub ran_us: u64,
    /// The hash of the finished tasks' results.
    pub root: Hash,
    /// The artifact with the finished tasks' records.
    pub records: Hash,
}

/// Gives back leased chunks of tasks that the machine has not started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlocksReturned {
    /// The array job.
    pub job: JobId,
    /// The lease's fencing token.
    pub attempt: u32,
    /// The new exclusive end of the range of task chunks that the lease covers.
    pub end: u32,
    /// The individual chunks of tasks before `end` that are also given back.
    pub before: Vec<u32>,
}

/// Reports that a machine has stored the files of a task's checkpoint directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SaveCheckpoint {
    /// The array job.
    pub job: JobId,
    /// The lease's fencing token.
    pub attempt: u32,
    /// The task's position in the job.
    pub task: u64,
    /// The manifest artifact that lists the files, or `None` if the task has only started to write
    /// them.
    pub manifest: Option<Hash>,
    /// The total size of the checkpoint's files, in bytes.
    pub bytes: u64,
    /// The ledger time from which the directory held exactly these files, in ms.
    pub from_ms: u64,
    /// The ledger time until which the directory held exactly these files, in ms.
    pub until_ms: u64,
}

/// The accounts whose programs a machine is willing to run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Programs {
    /// The machine runs no programs.
    #[default]
    None,
    /// The machine runs only its owner's programs.
    Owner,
    /// The machine runs the programs of its owner and of its renters.
    Renters,
}

impl Programs {
    /// All settings for which accounts' programs a machine runs.
    pub const ALL: [Programs; 3] = [Programs::None, Programs::Owner, Programs::Renters];

    /// Returns the name of this dependency condition as it appears in API messages.
    pub const fn as_str(self) -> &'static str {
        match self {
            Programs::None => "none",
            Programs::Owner => "owner",
            Programs::Renters => "renters",
        }
    }

    /// Returns whether the setting allows an account's programs, given whether that account owns
    /// the machine.
    pub const fn allows(self, is_owner: bool) -> bool {
        match self {
            Programs::None => false,
            Programs::Owner => is_owner,
            Programs::Renters => true,
        }
    }
}

/// The state in which a job's dependencies must end for the job to start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DependencyCondition {
    /// The jobs on which this job depends must complete successfully.
    #[default]
    Completed,
    /// The jobs on which this job depends must fail or be cancelled.
    Failed,
    /// The jobs on which this job depends may end in any state.
    Any,
}

impl DependencyCondition {
    /// All conditions that a job can place on the way in which its dependencies end.
    pub const ALL: [DependencyCondition; 3] =
        [DependencyCondition::Completed, DependencyCondition::Failed, DependencyCondition::Any];

    /// Returns the name of this dependency condition as it appears in API messages.
    pub const fn as_str(self) -> &'static str {
        match self {
            DependencyCondition::Completed => "completed",
            DependencyCondition::Failed => "failed",
            DependencyCondition::Any => "any",
        }
    }

    /// Returns the verb phrase that completes the sentence "It waits for a job to ...".
    pub const fn awaited(self) -> &'static str {
        match self {
            DependencyCondition::Completed => "be completed",
            DependencyCondition::Failed => "fail",
            DependencyCondition::Any => "end",
        }
    }

    /// Returns whether a closed dependency satisfies this condition, given whether it completed.
    pub const fn is_satisfied_by(self, completed: bool) -> bool {
        match self {
            DependencyCondition::Completed => completed,
            DependencyCondition::Failed => !completed,
            DependencyCondition::Any => true,
        }
    }
}

/// Declares the work that a machine accepts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeclareCapacity {
    /// The resources that tasks may use. A machine that declares no cores accepts no array jobs.
    pub capacity: Capacity,
    /// The accounts whose programs the machine runs.
    pub programs: Programs,
    /// The host name or address at which other machines reach this one. It may be empty.
    pub host: String,
    /// Whether the machine is paused: it finishes its current work and accepts nothing new.
    pub paused: bool,
    /// Whether the worker is shutting down without finishing its current work.
    pub shutting_down: bool,
    /// Whether the machine opts out of verified benchmarking (drilling).
    pub undrilled: bool,
    /// The machine's free memory, in bytes.
    pub free_bytes: u64,
    /// The ledger time of the declaration by the machine's own clock, in ms. Of two declarations,
    /// the later one wins.
    pub declared_ms: u64,
    /// The worker's additional capabilities, or `None` for a worker that predates private jobs.
    pub features: Option<Box<Features>>,
    /// Whether the worker can take part in step-synchronous training. This is not a field of
    /// [`Features`], whose stored encoding must not change.
    pub step_sync: bool,
    /// Whether the worker can train decoders with features, and GGUF base models.
    pub decoder_features: bool,
    /// The worker's further abilities.
    pub abilities: Abilities,
}

/// A set of things that a worker claims to be able to do. A new ability takes the next bit, and
/// needs no migration. The highest byte holds the worker's [`Int8Speedup`], or 0 if it has declared none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Abilities(u32);

impl Abilities {
    /// The worker serves shells, workspaces and the links between a gang's machines.
    pub const STREAMS: Self = Self(1);
    /// The worker can give the containers of a gang a private network.
    pub const PRIVATE_NETWORKS: Self = Self(2);
    /// The worker answers and checks requests to language models.
    pub const INFERENCE: Self = Self(4);
    /// The worker runs language models on a GPU, whose speed and memory stand for the machine's.
    pub const MODELS_ON_GPU: Self = Self(8);
    /// The worker runs and reruns verified programs, including those of the virtual machine.
    pub const VERIFIED_PROGRAMS: Self = Self(16);
    /// The worker plays in disputes. A machine cannot withdraw this ability.
    pub const DISPUTES: Self = Self(32);
    /// The worker trains in int8 and with recomputation, and needs less memory than earlier ones.
    pub const TRAINING_OPTIONS: Self = Self(64);
    /// The worker mounts volumes, and transfers files from and to buckets.
    pub const STORAGE: Self = Self(128);
    /// The worker exchanges a job's files with the job's other machines.
    pub const SHARES_INPUTS: Self = Self(256);
    /// The worker runs encrypted jobs.
    pub const DECRYPTS: Self = Self(512);
    /// The ledger has the owner's signature on the machine's key. The ledger sets this, and not the worker.
    pub const CONFIRMED: Self = Self(1_024);
    /// Buyers can seal a job's key to the machine.
    pub const ENCRYPTION: Self = Self(Self::DECRYPTS.0 | Self::CONFIRMED.0);
    /// The worker has the reward `number` that honours marked answers.
    pub const MARKED_ANSWERS: Self = Self(2_048);
    /// The worker accepts its owner's delegated keys, and ends the streams of a revoked key.
    pub const DELEGATED_KEYS: Self = Self(4_096);
    /// The worker trains with rewards that the job's buyer signs.
    pub const BUYER_REWARDS: Self = Self(8_192);
    /// The worker supports decoders with extensions, and the other architectures of data format 7.
    pub const EXTENDED_MODELS: Self = Self(16_384);

    /// Returns whether this set has all abilities of `other`.
    #[must_use]
    pub const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Returns this set, with the abilities of `other` added if `has_them` is true.
    #[must_use]
    pub const fn with(self, other: Self, has_them: bool) -> Self {
        if has_them { Self(self.0 | other.0) } else { self }
    }

    /// Returns the speed in int8 that the worker claims to have measured.
    #[must_use]
    pub fn int8_speedup(self) -> Option<Int8Speedup> {
        let [stored, ..] = self.0.to_be_bytes();
        Int8Speedup::from_byte(stored)
    }

    /// Returns this set with another speed in int8.
    #[must_use]
    pub fn with_int8_speedup(self, speedup: Option<Int8Speedup>) -> Self {
        let [_, high, middle, low] = self.0.to_be_bytes();
        Self(u32::from_be_bytes([speedup.map_or(0, Int8Speedup::to_byte), high, middle, low]))
    }
}

/// The capabilities that a worker claims to have beyond running programs directly on its host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Features {
    /// The accounts whose containers the worker runs.
    pub containers: Programs,
    /// The accounts whose containers may access the internet.
    pub internet: Programs,
    /// The CPU architecture, by its OCI name.
    pub arch: String,
    /// Whether cgroups limit the memory and the number of processes of tasks.
    pub limits: bool,
    /// The number of GPUs that tasks may use.
    pub gpus: u32,
    /// The GPU model. It is empty unless all GPUs are of the same model.
    pub gpu_model: String,
    /// The memory of the smallest GPU, in bytes, or 0 if it is unknown.
    pub gpu_ram_bytes: u64,
}

/// Declares the spare capacity that a machine's running tasks leave.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeclareRoom {
    /// The cores, GPUs and named resources that further tasks may use.
    pub capacity: Capacity,
    /// The spare memory, in bytes.
    pub memory_bytes: u64,
}
