//! Array jobs (task arrays) run one program once for each index. Their tasks are divided into
//! chunks, and each chunk is leased and reported as a whole.
//!
//! The ledger does not store one record per task. It tracks at most [`CHUNKS_MAX`] chunks, and for
//! each report it stores a Merkle root over the hashes of the chunks' results. A task's output and
//! running time are stored in an artifact.

mod custody;
mod network;
mod program;
mod resources;

pub use custody::{
    BUNDLE_BYTES_MAX, Custody, PACK_FILES_MAX, PACK_PART_BYTES_MAX, SECRETS_BYTES_MAX, Vault,
};

pub use resources::{
    CORES_MAX, Capacity, DISK_GIB, GPU_E2, GPUS_MAX, RESOURCE_MAX, RESOURCE_NAME_BYTES_MAX,
    RESOURCES_MAX, ResourceVariant, Resources, VARIANTS_MAX, WEIGHT_MAX, check_resources, is_host,
};

pub use network::{GangNetwork, MESH_MACHINES_MAX};
pub use program::{FilesOf, InputFile, Program, Work, is_contained_path, task_file_path};

use crate::{ARTIFACT_BYTES_MAX, Hash, cron::CronError, sha256, training::merkle_root};
use serde::{Deserialize, Serialize};

/// The maximum number of tasks in an array job.
pub const TASKS_MAX: u64 = 100_000_000;
/// The maximum number of chunks (ranges of tasks) in an array job.
pub const CHUNKS_MAX: u64 = 65_536;
/// The maximum number of arguments, environment variables, input files or output files of a
/// program.
pub const PARTS_MAX: usize = 1_024;
/// The maximum number of files that a task may receive from other jobs.
pub const FILES_MAX: u64 = 65_536;
/// The maximum number of tasks in a gang, which is an array job whose tasks all run at the same
/// time.
pub const GANG_TASKS_MAX: u64 = 1_024;
/// The longest deadline that an array job may set, in seconds after its submission (one year).
pub const WITHIN_S_MAX: u32 = 365 * 86_400;
/// The longest time limit of a task, in seconds (30 days).
pub const TIME_LIMIT_S_MAX: u32 = 30 * 86_400;
/// The longest grace period before an urgent job preempts a task, in seconds (12 hours, the same as
/// for preemptible rentals).
pub const GRACE_S_MAX: u32 = 43_200;
/// The default grace period of a task that is asked to stop, in seconds.
pub const GRACE_S_DEFAULT: u32 = 30;
/// The default time that a job waits for an unreachable machine, in seconds. This is long enough
/// for a router to restart.
pub const OFFLINE_S_DEFAULT: u32 = 300;
/// The longest time that a job may wait for an unreachable machine, in seconds (one day).
pub const OFFLINE_S_MAX: u32 = 86_400;
/// The longest grace period when a task is stopped for a reason other than preemption, in seconds.
/// The limit is short because the machine has to wait for the task.
pub const NOTICE_S_MAX: u32 = 300;
/// The time that a machine has for storing a task's outputs after its grace period, in seconds.
pub const STORING_S: u32 = 30;
/// The notice before a rental's end takes at most the rental's duration divided by this number.
pub const NOTICE_RENTAL_DIVISOR: u64 = 4;
/// The maximum number of retries of a task.
pub const RETRIES_MAX: u32 = 100;
/// The highest limit that a job may set on the number of its tasks that run at once.
pub const RUNNING_LIMIT_MAX: u32 = 10_000;
/// The highest priority that an array job may have.
pub const PRIORITY_MAX: u32 = 1_000;
/// The maximum length of a file path, in bytes.
pub const PATH_BYTES_MAX: usize = 255;
/// The maximum total size of a task's saved output files, in bytes.
pub const SAVED_BYTES_MAX: u64 = 256 << 30;
/// The maximum number of bytes saved from each output stream of a task. This is also the size of
/// the largest output file that is stored as a single artifact.
pub const OUTPUT_BYTES_MAX: u64 = ARTIFACT_BYTES_MAX;

/// The former name of [`CHUNKS_MAX`].
#[deprecated(note = "renamed to `CHUNKS_MAX`")]
pub const BLOCKS_MAX: u64 = CHUNKS_MAX;
/// The former name of [`VARIANTS_MAX`].
#[deprecated(note = "renamed to `VARIANTS_MAX`")]
pub const FORMS_MAX: usize = VARIANTS_MAX;
/// The former name of [`SAVED_BYTES_MAX`].
#[deprecated(note = "renamed to `SAVED_BYTES_MAX`")]
pub const KEPT_BYTES_MAX: u64 = SAVED_BYTES_MAX;
/// The former name of [`OFFLINE_S_DEFAULT`].
#[deprecated(note = "renamed to `OFFLINE_S_DEFAULT`")]
pub const AWAY_S_DEFAULT: u32 = OFFLINE_S_DEFAULT;
/// The former name of [`OFFLINE_S_MAX`].
#[deprecated(note = "renamed to `OFFLINE_S_MAX`")]
pub const AWAY_S_MAX: u32 = OFFLINE_S_MAX;
/// The former name of [`Capacity`].
#[deprecated(note = "renamed to `Capacity`")]
pub type Room = Capacity;
/// The former name of [`ResourceVariant`].
#[deprecated(note = "renamed to `ResourceVariant`")]
pub type Form = ResourceVariant;
/// The former name of [`TaskChunks`].
#[deprecated(note = "renamed to `TaskChunks`")]
pub type Blocks = TaskChunks;

/// The parameters that are fixed when an array job is submitted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArraySpec {
    /// The number of tasks. Task indices run from 0 to `tasks - 1`.
    pub tasks: u64,
    /// The resources that each task requests.
    pub form: ResourceVariant,
    /// Alternative resource requests that a task may run with instead.
    pub others: Vec<ResourceVariant>,
    /// The maximum number of tasks that run concurrently on one machine, or 0 for as many as fit.
    pub per_machine: u32,
    /// The memory limit of each task in bytes, or 0 for no limit.
    pub memory_bytes: u64,
    /// The time limit of each task in seconds, or 0 for no limit.
    pub time_limit_s: u32,
    /// The number of times that a failed task is retried.
    pub retries: u32,
    /// The number of failed tasks after which the job is stopped, or 0 for no limit.
    pub stop_after_fails: u64,
    /// The scheduling priority. Jobs with a higher value are scheduled first.
    pub priority: u32,
    /// The grace period of tasks that an urgent job preempts, in seconds. See also `notice_s`.
    pub grace_s: u32,
    /// The deadline in seconds after submission at which an unfinished job is stopped, or 0 for no
    /// deadline.
    pub within_s: u32,
    /// The job is stopped once its first tasks have been lost to machine failures this many times.
    /// The value 0 means no limit.
    pub crashes_max: u32,
    /// Whether the tasks are gang-scheduled, so that either all of them run at once or none does.
    pub gang: bool,
    /// Whether each task is pinned to its own CPU cores.
    pub pinned: bool,
}

/// The reason why an array job's specification is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ArrayError {
    /// A parameter of the array job is out of range.
    #[error("{name} is {value}, must be {min} to {max}")]
    Range { name: &'static str, value: u64, min: u64, max: u64 },
    /// A string cannot be passed to a program.
    #[error("{what} is empty or contains a character that is not allowed")]
    Text { what: &'static str },
    /// A path leads outside the working directory or is too long.
    #[error(
        "{path:?} must be a relative path inside the working directory, at most {PATH_BYTES_MAX} \
         bytes long"
    )]
    Path { path: String },
    /// Two inputs or two outputs have the same path.
    #[error("two files have the path {path:?}")]
    Twice { path: String },
    /// A custom resource has an invalid name.
    #[error(
        "{name:?} is not a valid resource name: use 1 to {RESOURCE_NAME_BYTES_MAX} characters \
         from a-z, 0-9, - and _"
    )]
    Resource { name: String },
    /// The cron schedule is invalid.
    #[error(transparent)]
    Every(#[from] CronError),
    /// The job asks its tasks to run the `program` benchmark kernel, which array tasks cannot do.
    #[error(
        "tasks can only drill a built-in kernel; to run a program, give it as the job's command"
    )]
    DrillsProgram,
    #[error("a task can either run a program or drill a kernel, but not both")]
    Both,
    /// The GPU request is neither a fraction of one GPU nor an allowed whole number.
    #[error(
        "gpus must be a fraction of one GPU in steps of 0.01, or a whole number up to {GPUS_MAX}"
    )]
    Gpus,
}

impl ArraySpec {
    /// Checks that every parameter is within its limits.
    ///
    /// # Errors
    /// Reports the first parameter that is out of range, with its value and the allowed range.
    pub fn validate(&self) -> Result<(), ArrayError> {
        check("tasks", self.tasks, 1, TASKS_MAX)?;
        check(
            "the number of resource variants",
            (self.others.len() as u64).saturating_add(1),
            1,
            VARIANTS_MAX as u64,
        )?;
        self.variants().try_for_each(ResourceVariant::validate)?;
        check("time_limit_s", self.time_limit_s, 0, TIME_LIMIT_S_MAX)?;
        check("retries", self.retries, 0, RETRIES_MAX)?;
        check("grace_s", self.grace_s, 0, GRACE_S_MAX)?;
        check("priority", self.priority, 0, PRIORITY_MAX)?;
        check("within_s", self.within_s, 0, WITHIN_S_MAX)?;
        if self.gang {
            check("the number of tasks in a gang", self.tasks, 1, GANG_TASKS_MAX)?;
        }
        Ok(())
    }

    /// Returns the grace period in seconds for tasks that are stopped for a reason other than
    /// preemption by an urgent job.
    #[must_use]
    pub const fn notice_s(&self) -> u32 {
        if self.grace_s < NOTICE_S_MAX { self.grace_s } else { NOTICE_S_MAX }
    }

    /// Returns the resource variants that a task may run with, starting with the preferred one.
    pub fn variants(&self) -> impl Iterator<Item = &ResourceVariant> {
        std::iter::once(&self.form).chain(&self.others)
    }

    /// Returns the resource variant of each task that can run concurrently with the given capacity
    /// and memory. The result is empty if no task fits.
    #[must_use]
    pub fn concurrent_variants(
        &self,
        capacity: &Capacity,
        ram_bytes: u64,
    ) -> Vec<&ResourceVariant> {
        let forms: Vec<&ResourceVariant> = self.variants().collect();
        let planned = resources::plan(&forms, capacity).into_iter();
        let all = planned
            .flat_map(|(at, tasks)| std::iter::repeat_n(forms.get(at).copied(), tasks as usize))
            .flatten();
        all.take(self.concurrency_limit(ram_bytes) as usize).collect()
    }

    /// Returns the number of tasks that can run concurrently with the given capacity and memory, or
    /// 0 if no task fits.
    #[must_use]
    pub fn concurrency(&self, capacity: &Capacity, ram_bytes: u64) -> u32 {
        let tasks = if self.others.is_empty() {
            self.form.concurrency(capacity)
        } else {
            let forms: Vec<&ResourceVariant> = self.variants().collect();
            resources::plan(&forms, capacity)
                .into_iter()
                .fold(0u32, |sum, (_, tasks)| sum.saturating_add(tasks))
        };
        tasks.min(self.concurrency_limit(ram_bytes))
    }

    /// Returns a machine's remaining capacity and memory in bytes once `tasks` tasks run on it, or
    /// as many of them as fit.
    #[must_use]
    pub fn remaining_capacity(
        &self,
        capacity: &Capacity,
        ram_bytes: u64,
        tasks: u64,
    ) -> (Capacity, u64) {
        let mut started = self.concurrent_variants(capacity, ram_bytes);
        started.truncate(usize::try_from(tasks).unwrap_or(usize::MAX));
        let mut left = capacity.clone();
        for form in self.variants() {
            let matching = started.iter().filter(|of| std::ptr::eq(**of, form)).count();
            left.take(form, u32::try_from(matching).unwrap_or(u32::MAX));
        }
        (left, ram_bytes.saturating_sub(self.memory_bytes.saturating_mul(started.len() as u64)))
    }

    /// Returns the limit on concurrent tasks that follows from `per_machine` and from the machine's
    /// memory.
    fn concurrency_limit(&self, ram_bytes: u64) -> u32 {
        let by_memory = ram_bytes.checked_div(self.memory_bytes).unwrap_or(u64::MAX);
        let allowed = if self.per_machine == 0 { u32::MAX } else { self.per_machine };
        allowed.min(u32::try_from(by_memory).unwrap_or(u32::MAX))
    }

    /// Returns the division of the job's tasks into chunks.
    #[must_use]
    pub const fn chunks(&self) -> TaskChunks {
        TaskChunks::of(self.tasks)
    }
}

fn check(
    name: &'static str,
    value: impl Into<u64>,
    min: u64,
    max: impl Into<u64>,
) -> Result<(), ArrayError> {
    let (value, max) = (value.into(), max.into());
    if (min..=max).contains(&value) {
        Ok(())
    } else {
        Err(ArrayError::Range { name, value, min, max })
    }
}

/// The division of an array job's tasks into chunks of equal length. The last chunk may be shorter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TaskChunks {
    /// The total number of tasks.
    pub tasks: u64,
    /// The number of tasks in each chunk, which is at least 1.
    pub block_tasks: u32,
}

impl TaskChunks {
    /// Divides the tasks into the smallest chunks that [`CHUNKS_MAX`] allows.
    #[must_use]
    pub const fn of(tasks: u64) -> Self {
        let block_tasks = tasks.div_ceil(CHUNKS_MAX);
        Self { tasks, block_tasks: if block_tasks == 0 { 1 } else { block_tasks as u32 } }
    }

    /// Returns the number of chunks into which the job's tasks are divided.
    #[must_use]
    pub const fn count(self) -> u32 {
        self.tasks.div_ceil(self.block_tasks as u64) as u32
    }

    /// Returns the index of a chunk's first task, or the total number of tasks for a chunk beyond
    /// the last.
    #[must_use]
    pub const fn start(self, chunk: u32) -> u64 {
        let start = (chunk as u64).saturating_mul(self.block_tasks as u64);
        if start < self.tasks { start } else { self.tasks }
    }

    /// Returns the number of tasks in `count` consecutive chunks, starting at chunk `first`.
    #[must_use]
    pub const fn tasks_of(self, first: u32, count: u32) -> u64 {
        self.start(first.saturating_add(count)).saturating_sub(self.start(first))
    }
}

/// Returns the seed of an array task that runs a benchmark (drilling) kernel:
/// H("MatrixAI/range/v1" || job || index LE64).
#[must_use]
pub fn range_seed(job: &[u8; 20], index: u64) -> Hash {
    sha256(&[b"MatrixAI/range/v1", job, &index.to_le_bytes()])
}

/// The part of a task's result on which two honest machines agree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TaskResult {
    /// How the task ended: 0 if it exited, 1 if a signal killed it, 2 if it timed out, 3 if it
    /// could not be started, and 4 if a file is missing.
    pub end: u8,
    /// The task's exit code, or the number of the signal that killed it.
    pub code: i32,
    /// The SHA-256 hash of the task's standard output and of the hashes of its output files.
    pub stdout: Hash,
}

/// Returns the hash of a chunk's results, which is a leaf of the report's Merkle tree: H(0x00 ||
/// "MatrixAI/block/v1" || first index LE64 || for each task: end, code LE32, stdout's hash).
#[must_use]
pub fn chunk_hash(first: u64, results: &[TaskResult]) -> Hash {
    let mut bytes = Vec::with_capacity(results.len().saturating_mul(37));
    for result in results {
        bytes.push(result.end);
        bytes.extend(result.code.to_le_bytes());
        bytes.extend(result.stdout);
    }
    sha256(&[&[0], b"MatrixAI/block/v1", &first.to_le_bytes(), &bytes])
}

/// Returns the Merkle root (RFC 6962) over the chunk hashes of a report.
#[must_use]
pub fn report_root(chunks: &[Hash]) -> Hash {
    merkle_root(chunks)
}

/// The former name of [`chunk_hash`].
#[deprecated(note = "renamed to `chunk_hash`")]
#[must_use]
pub fn block_hash(first: u64, results: &[TaskResult]) -> Hash {
    chunk_hash(first, results)
}

/// The former name of [`task_file_path`].
#[deprecated(note = "renamed to `task_file_path`")]
#[must_use]
pub fn place_among(tasks: u64, index: u64, path: &str) -> String {
    task_file_path(tasks, index, path)
}

/// The former name of [`is_contained_path`].
#[deprecated(note = "renamed to `is_contained_path`")]
#[must_use]
pub fn within(path: &str) -> bool {
    is_contained_path(path)
}

impl ArraySpec {
    /// The former name of [`ArraySpec::chunks`].
    #[deprecated(note = "renamed to `chunks`")]
    #[must_use]
    pub const fn blocks(&self) -> TaskChunks {
        self.chunks()
    }

    /// The former name of [`ArraySpec::variants`].
    #[deprecated(note = "renamed to `variants`")]
    pub fn forms(&self) -> impl Iterator<Item = &ResourceVariant> {
        self.variants()
    }

    /// The former name of [`ArraySpec::concurrent_variants`].
    #[deprecated(note = "renamed to `concurrent_variants`")]
    #[must_use]
    pub fn forms_at_once(&self, capacity: &Capacity, ram_bytes: u64) -> Vec<&ResourceVariant> {
        self.concurrent_variants(capacity, ram_bytes)
    }

    /// The former name of [`ArraySpec::concurrency`].
    #[deprecated(note = "renamed to `concurrency`")]
    #[must_use]
    pub fn at_once(&self, capacity: &Capacity, ram_bytes: u64) -> u32 {
        self.concurrency(capacity, ram_bytes)
    }

    /// The former name of [`ArraySpec::remaining_capacity`].
    #[deprecated(note = "renamed to `remaining_capacity`")]
    #[must_use]
    pub fn leaves(&self, capacity: &Capacity, ram_bytes: u64, tasks: u64) -> (Capacity, u64) {
        self.remaining_capacity(capacity, ram_bytes, tasks)
    }
}

impl ResourceVariant {
    /// The former name of [`ResourceVariant::from_wire`].
    #[deprecated(note = "renamed to `from_wire`")]
    pub fn said(
        cores: u32,
        gpus_e2: u32,
        resources: impl IntoIterator<Item = (String, u32)>,
        weight: u32,
    ) -> Self {
        Self::from_wire(cores, gpus_e2, resources, weight)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(tasks: u64) -> ArraySpec {
        ArraySpec { tasks, ..ArraySpec::default() }
    }

    #[test]
    fn chunks_cover_every_task_once() {
        for tasks in [1, 2, 65_535, 65_536, 65_537, 1_000_000, 99_999_999, TASKS_MAX] {
            let blocks = spec(tasks).chunks();
            let count = blocks.count();
            assert!((1..=CHUNKS_MAX as u32).contains(&count), "{tasks}");
            assert_eq!(blocks.tasks_of(0, count), tasks);
            assert_eq!((0..count).map(|block| blocks.tasks_of(block, 1)).sum::<u64>(), tasks);
            assert!(blocks.tasks_of(count - 1, 1) > 0 && blocks.tasks_of(count, 1) == 0);
        }
        assert_eq!(spec(65_536).chunks().block_tasks, 1);
        assert_eq!(spec(1_000_000).chunks().block_tasks, 16);
    }

    #[test]
    fn errors_name_the_parameter_that_is_out_of_range() {
        assert!(spec(1).validate().is_ok());
        let with = |form: ResourceVariant| ArraySpec { others: vec![form], ..spec(1) };
        for (wrong, name) in [
            (spec(0), "tasks"),
            (spec(TASKS_MAX + 1), "tasks"),
            (ArraySpec { retries: 101, ..spec(1) }, "retries"),
            (ArraySpec { gang: true, ..spec(1_025) }, "the number of tasks in a gang"),
            (
                ArraySpec { others: vec![ResourceVariant::default(); 4], ..spec(1) },
                "the number of resource variants",
            ),
            (with(ResourceVariant { cores: 0, ..ResourceVariant::default() }), "cores"),
            (with(ResourceVariant { weight: 0, ..ResourceVariant::default() }), "weight"),
            (with(ResourceVariant { gpus_e2: 150, ..ResourceVariant::default() }), "gpus"),
            (with(ResourceVariant { gpus_e2: 1_700, ..ResourceVariant::default() }), "gpus"),
            (
                with(ResourceVariant {
                    resources: [("A".to_owned(), 1)].into(),
                    ..ResourceVariant::default()
                }),
                "\"A\"",
            ),
            (
                with(ResourceVariant {
                    resources: [("a".to_owned(), 0)].into(),
                    ..ResourceVariant::default()
                }),
                "the amount of a resource",
            ),
        ] {
            let error = wrong.validate().expect_err("it is out of range");
            assert!(error.to_string().starts_with(name));
        }
    }

    #[test]
    fn per_machine_limit_and_memory_reduce_concurrency() {
        let capacity = Capacity { cores: 8, gpus: 1, resources: Resources::new() };
        let with_gpu = ResourceVariant { gpus_e2: 100, weight: 5, ..ResourceVariant::default() };
        let all = ArraySpec {
            form: with_gpu.clone(),
            others: vec![ResourceVariant::default()],
            ..spec(9)
        };
        let both = |spec: &ArraySpec, ram_bytes| {
            (
                spec.concurrency(&capacity, ram_bytes),
                spec.concurrent_variants(&capacity, ram_bytes).into_iter().cloned().collect(),
            )
        };
        assert_eq!(
            both(&all, 0),
            (8, [vec![with_gpu.clone()], vec![ResourceVariant::default(); 7]].concat())
        );
        let few = ArraySpec { per_machine: 2, ..all.clone() };
        assert_eq!(both(&few, u64::MAX), (2, vec![with_gpu.clone(), ResourceVariant::default()]));
        // Memory also limits the number of concurrent tasks.
        let large = ArraySpec { memory_bytes: 5, ..all };
        assert_eq!(
            [0, 4, 5, 19, 99].map(|ram_bytes| large.concurrency(&capacity, ram_bytes)),
            [0, 0, 1, 3, 8]
        );
        assert_eq!(both(&large, 5), (1, vec![with_gpu]));
    }

    #[test]
    fn remaining_capacity_excludes_running_tasks() {
        let capacity =
            Capacity { cores: 8, gpus: 2, resources: [("licence".to_owned(), 3)].into() };
        let form = ResourceVariant {
            cores: 2,
            gpus_e2: 50,
            resources: [("licence".to_owned(), 1)].into(),
            weight: 1,
        };
        let one = ArraySpec { form, memory_bytes: 10, ..spec(9) };
        let left = |tasks| {
            let (capacity, memory) = one.remaining_capacity(&capacity, 100, tasks);
            (capacity.cores, capacity.gpus, capacity.resources["licence"], memory)
        };
        assert_eq!([left(0), left(1), left(2)], [(8, 2, 3, 100), (6, 1, 2, 90), (4, 1, 1, 80)]);
        assert_eq!(left(99), (2, 0, 0, 70), "more do not fit");
    }

    #[test]
    fn paths_must_stay_inside_the_working_directory() {
        let program = |paths: &[&str]| Program {
            inputs: paths
                .iter()
                .map(|path| InputFile {
                    path: (*path).to_owned(),
                    sha256: [0; 32],
                    executable: false,
                })
                .collect(),
            ..Program::default()
        };
        assert!(program(&["a", "b/c.txt"]).validate().is_ok());
        for path in [
            "",
            "/etc/passwd",
            "../a",
            "a/../b",
            "a//b",
            ".",
            "a/",
            "a\\b",
            "a\nb",
            "a\u{202e}gpj.b",
            &"x".repeat(256),
        ] {
            assert!(program(&[path]).validate().is_err(), "{path:?}");
        }
        assert!(program(&["a", "a"]).validate().is_err());
        let keeps = |path: &str| Program { outputs: vec![path.to_owned()], ..Program::default() };
        assert!(
            keeps("out/{index}.png").validate().is_ok() && keeps("../{index}").validate().is_err()
        );
        assert_eq!(
            (task_file_path(1, 0, "a"), task_file_path(2, 7, "b/a")),
            ("a".to_owned(), "7/b/a".to_owned())
        );
        let bad = Program { work: Work::Command(vec![String::new()]), ..Program::default() };
        assert!(bad.validate().is_err());
        let bad = Program { env: vec![("A=B".to_owned(), String::new())], ..Program::default() };
        assert!(bad.validate().is_err());
    }

    #[test]
    fn chunk_hashes_depend_on_the_first_index() {
        let nothing = TaskResult { end: 0, code: 0, stdout: sha256(&[]) };
        let hash = chunk_hash(0, &[nothing; 2]);
        assert_ne!(hash, chunk_hash(2, &[nothing; 2]));
        assert_ne!(hash, chunk_hash(0, &[nothing, TaskResult { code: 1, ..nothing }]));
        assert_eq!(report_root(&[hash]), hash);
    }
}
