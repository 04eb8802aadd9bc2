//! Arrays: one program run for every index, and how its tasks are cut into blocks, which are leased and reported whole.
//!
//! A million tasks are never a million records: the ledger knows blocks, at most [`BLOCKS_MAX`] of them, and of each report a
//! Merkle root over the hashes of its blocks' results. What a task printed and how long it took is in an artifact.

mod custody;
mod form;
mod program;

pub use custody::{BUNDLE_BYTES_MAX, Custody, PACK_FILES_MAX, PACK_PART_BYTES_MAX, SECRETS_BYTES_MAX, Vault};

pub use form::{
    CORES_MAX, DISK_GIB, FORMS_MAX, Form, GPU_E2, GPUS_MAX, RESOURCE_MAX, RESOURCE_NAME_BYTES_MAX, RESOURCES_MAX,
    Resources, Room, WEIGHT_MAX, check_resources, is_host,
};

pub use program::{FilesOf, InputFile, Program, Work, place_among, within};

use crate::{ARTIFACT_BYTES_MAX, Hash, cron::CronError, sha256, training::merkle_root};
use serde::{Deserialize, Serialize};

/// Tasks of an array.
pub const TASKS_MAX: u64 = 100_000_000;
/// Blocks of an array.
pub const BLOCKS_MAX: u64 = 65_536;
/// Arguments, variables or input files of a program.
pub const PARTS_MAX: usize = 1_024;
/// Files of other jobs that a task may find.
pub const FILES_MAX: u64 = 65_536;
/// Tasks of a gang.
pub const GANG_TASKS_MAX: u64 = 1_024;
/// Longest time that an array may have from its submission to its completion: a year.
pub const WITHIN_S_MAX: u32 = 365 * 86_400;
/// Longest time limit: 30 days.
pub const TIME_LIMIT_S_MAX: u32 = 30 * 86_400;
/// Longest notice before tasks are stopped for an urgent job: 12 hours, as for machines that may be taken back.
pub const GRACE_S_MAX: u32 = 43_200;
/// Notice that tasks have unless their array says otherwise, seconds.
pub const GRACE_S_DEFAULT: u32 = 30;
/// How long a job waits for an unreachable machine unless it says otherwise, seconds. A router restarts in less.
pub const AWAY_S_DEFAULT: u32 = 300;
/// The longest wait that a job may ask for, seconds (a day).
pub const AWAY_S_MAX: u32 = 86_400;
/// Longest notice before any other end, seconds: a machine waits for it.
pub const NOTICE_S_MAX: u32 = 300;
/// Further attempts of a task.
pub const RETRIES_MAX: u32 = 100;
/// Highest priority.
pub const PRIORITY_MAX: u32 = 1_000;
/// Longest path of a file, bytes.
pub const PATH_BYTES_MAX: usize = 255;
/// All files that are kept of a task, bytes.
pub const KEPT_BYTES_MAX: u64 = 256 << 30;
/// What is kept of each of its outputs, and the largest kept file that is a single artifact, bytes.
pub const OUTPUT_BYTES_MAX: u64 = ARTIFACT_BYTES_MAX;

/// Everything that is fixed when an array is submitted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArraySpec {
    /// How many tasks: their indices go from 0 to one less.
    pub tasks: u64,
    /// What a task takes of its machine.
    pub form: Form,
    /// What it may take instead.
    pub others: Vec<Form>,
    /// Tasks that one machine runs at once at most; 0: as many as it has room for.
    pub per_machine: u32,
    /// Memory that a task may take, bytes; 0: what there is.
    pub memory_bytes: u64,
    /// Longest time that it may run, seconds; 0: no limit.
    pub time_limit_s: u32,
    /// How often a task that failed is tried again.
    pub retries: u32,
    /// The array ends when so many tasks have failed; 0: never.
    pub stop_after_fails: u64,
    /// The higher goes first.
    pub priority: u32,
    /// How long its tasks may go on when they are told to end for an urgent job, seconds; see also `notice_s`.
    pub grace_s: u32,
    /// The array ends when it is not completed so long after its submission, seconds; 0: never.
    pub within_s: u32,
    /// It ends when its first tasks were lost with their machines so often; 0: never.
    pub crashes_max: u32,
    /// Whether its tasks run all at once or not at all.
    pub gang: bool,
    /// Whether each task keeps to cores of its own.
    pub pinned: bool,
}

/// What is wrong with an array.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ArrayError {
    /// A figure is out of range.
    #[error("{name} is {value}, must be {min} to {max}")]
    Range { name: &'static str, value: u64, min: u64, max: u64 },
    /// A text that no program can be given.
    #[error("{what} is empty, or has a character that it cannot have")]
    Text { what: &'static str },
    /// A path that leaves the working folder, or is too long.
    #[error("{path:?} must be a path within the working folder, of at most {PATH_BYTES_MAX} bytes")]
    Path { path: String },
    /// Two inputs, or two outputs, under one path.
    #[error("two files have the path {path:?}")]
    Twice { path: String },
    /// A resource without a proper name.
    #[error("{name:?} names no resource: write 1 to {RESOURCE_NAME_BYTES_MAX} of a-z, 0-9, - and _")]
    Resource { name: String },
    /// Times that are none.
    #[error(transparent)]
    Every(#[from] CronError),
    /// A program, and a kernel.
    #[error("tasks drill a kernel, not a program: name that as what they run")]
    DrillsProgram,
    #[error("a task runs a program or drills, not both")]
    Both,
    /// One GPU and a half.
    #[error("gpus must be a part of one in hundredths, or up to {GPUS_MAX} whole ones")]
    Gpus,
}

impl ArraySpec {
    /// # Errors
    /// Names the first figure out of range, its value and the range.
    pub fn validate(&self) -> Result<(), ArrayError> {
        check("tasks", self.tasks, 1, TASKS_MAX)?;
        check("the number of forms", (self.others.len() as u64).saturating_add(1), 1, FORMS_MAX as u64)?;
        self.forms().try_for_each(Form::validate)?;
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

    /// How long its tasks may go on when they are told to end for anything else than an urgent job, seconds.
    #[must_use]
    pub const fn notice_s(&self) -> u32 {
        if self.grace_s < NOTICE_S_MAX { self.grace_s } else { NOTICE_S_MAX }
    }

    /// What a task may take, the first choice first.
    pub fn forms(&self) -> impl Iterator<Item = &Form> {
        std::iter::once(&self.form).chain(&self.others)
    }

    /// The forms in which tasks run at once where there is so much room and memory; none if not even one does.
    #[must_use]
    pub fn forms_at_once(&self, room: &Room, ram_bytes: u64) -> Vec<&Form> {
        let forms: Vec<&Form> = self.forms().collect();
        let planned = form::plan(&forms, room).into_iter();
        let all = planned.flat_map(|(at, tasks)| std::iter::repeat_n(forms.get(at).copied(), tasks as usize)).flatten();
        all.take(self.most_at_once(ram_bytes) as usize).collect()
    }

    /// Tasks that run at once where there is so much room and memory; 0 if not even one can.
    #[must_use]
    pub fn at_once(&self, room: &Room, ram_bytes: u64) -> u32 {
        let tasks = if self.others.is_empty() {
            self.form.at_once(room)
        } else {
            let forms: Vec<&Form> = self.forms().collect();
            form::plan(&forms, room).into_iter().fold(0u32, |sum, (_, tasks)| sum.saturating_add(tasks))
        };
        tasks.min(self.most_at_once(ram_bytes))
    }

    /// What is left of a machine's room and memory, bytes, when so many tasks run there; or as many as there is room for.
    #[must_use]
    pub fn leaves(&self, room: &Room, ram_bytes: u64, tasks: u64) -> (Room, u64) {
        let mut begun = self.forms_at_once(room, ram_bytes);
        begun.truncate(usize::try_from(tasks).unwrap_or(usize::MAX));
        let mut left = room.clone();
        for form in self.forms() {
            let alike = begun.iter().filter(|of| std::ptr::eq(**of, form)).count();
            left.take(form, u32::try_from(alike).unwrap_or(u32::MAX));
        }
        (left, ram_bytes.saturating_sub(self.memory_bytes.saturating_mul(begun.len() as u64)))
    }

    /// By what the array allows one machine, and by its memory.
    fn most_at_once(&self, ram_bytes: u64) -> u32 {
        let by_memory = ram_bytes.checked_div(self.memory_bytes).unwrap_or(u64::MAX);
        let allowed = if self.per_machine == 0 { u32::MAX } else { self.per_machine };
        allowed.min(u32::try_from(by_memory).unwrap_or(u32::MAX))
    }

    /// How the tasks are cut.
    #[must_use]
    pub const fn blocks(&self) -> Blocks {
        Blocks::of(self.tasks)
    }
}

fn check(name: &'static str, value: impl Into<u64>, min: u64, max: impl Into<u64>) -> Result<(), ArrayError> {
    let (value, max) = (value.into(), max.into());
    if (min..=max).contains(&value) { Ok(()) } else { Err(ArrayError::Range { name, value, min, max }) }
}

/// Tasks in runs of equal length; the last one may be shorter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Blocks {
    /// How many tasks there are.
    pub tasks: u64,
    /// Tasks of a block, at least 1.
    pub block_tasks: u32,
}

impl Blocks {
    /// As few tasks to a block as [`BLOCKS_MAX`] allows.
    #[must_use]
    pub const fn of(tasks: u64) -> Self {
        let block_tasks = tasks.div_ceil(BLOCKS_MAX);
        Self { tasks, block_tasks: if block_tasks == 0 { 1 } else { block_tasks as u32 } }
    }

    /// How many blocks there are.
    #[must_use]
    pub const fn count(self) -> u32 {
        self.tasks.div_ceil(self.block_tasks as u64) as u32
    }

    /// Index of a block's first task; behind the last block the number of tasks.
    #[must_use]
    pub const fn start(self, block: u32) -> u64 {
        let start = (block as u64).saturating_mul(self.block_tasks as u64);
        if start < self.tasks { start } else { self.tasks }
    }

    /// How many tasks some blocks have.
    #[must_use]
    pub const fn tasks_of(self, first: u32, count: u32) -> u64 {
        self.start(first.saturating_add(count)).saturating_sub(self.start(first))
    }
}

/// The seed of a task that drills: H("MatrixAI/range/v1" || job || index LE64).
#[must_use]
pub fn range_seed(job: &[u8; 20], index: u64) -> Hash {
    sha256(&[b"MatrixAI/range/v1", job, &index.to_le_bytes()])
}

/// What came of a task as far as two honest machines agree on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TaskResult {
    /// 0 exited, 1 ended by a signal, 2 took too long, 3 could not be started, 4 lacks a file.
    pub end: u8,
    /// Exit code or signal.
    pub code: i32,
    /// SHA-256 of what it wrote to its standard output, and of the hashes of its files.
    pub stdout: Hash,
}

/// The hash of a block's results, a leaf of its report's tree: H(0x00 || "MatrixAI/block/v1" || first index LE64 || for each
/// task: end, code LE32, stdout's hash).
#[must_use]
pub fn block_hash(first: u64, results: &[TaskResult]) -> Hash {
    let mut bytes = Vec::with_capacity(results.len().saturating_mul(37));
    for result in results {
        bytes.push(result.end);
        bytes.extend(result.code.to_le_bytes());
        bytes.extend(result.stdout);
    }
    sha256(&[&[0], b"MatrixAI/block/v1", &first.to_le_bytes(), &bytes])
}

/// The root that a report names: an RFC 6962 tree over the hashes of its blocks.
#[must_use]
pub fn report_root(blocks: &[Hash]) -> Hash {
    merkle_root(blocks)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(tasks: u64) -> ArraySpec {
        ArraySpec { tasks, ..ArraySpec::default() }
    }

    #[test]
    fn blocks_cover_every_task_once() {
        for tasks in [1, 2, 65_535, 65_536, 65_537, 1_000_000, 99_999_999, TASKS_MAX] {
            let blocks = spec(tasks).blocks();
            let count = blocks.count();
            assert!((1..=BLOCKS_MAX as u32).contains(&count), "{tasks}");
            assert_eq!(blocks.tasks_of(0, count), tasks);
            assert_eq!((0..count).map(|block| blocks.tasks_of(block, 1)).sum::<u64>(), tasks);
            assert!(blocks.tasks_of(count - 1, 1) > 0 && blocks.tasks_of(count, 1) == 0);
        }
        assert_eq!(spec(65_536).blocks().block_tasks, 1);
        assert_eq!(spec(1_000_000).blocks().block_tasks, 16);
    }

    #[test]
    fn figures_out_of_range_are_named() {
        assert!(spec(1).validate().is_ok());
        let with = |form: Form| ArraySpec { others: vec![form], ..spec(1) };
        for (wrong, name) in [
            (spec(0), "tasks"),
            (spec(TASKS_MAX + 1), "tasks"),
            (ArraySpec { retries: 101, ..spec(1) }, "retries"),
            (ArraySpec { gang: true, ..spec(1_025) }, "the number of tasks in a gang"),
            (ArraySpec { others: vec![Form::default(); 4], ..spec(1) }, "the number of forms"),
            (with(Form { cores: 0, ..Form::default() }), "cores"),
            (with(Form { weight: 0, ..Form::default() }), "weight"),
            (with(Form { gpus_e2: 150, ..Form::default() }), "gpus"),
            (with(Form { gpus_e2: 1_700, ..Form::default() }), "gpus"),
            (with(Form { resources: [("A".to_owned(), 1)].into(), ..Form::default() }), "\"A\""),
            (with(Form { resources: [("a".to_owned(), 0)].into(), ..Form::default() }), "the amount of a resource"),
        ] {
            let error = wrong.validate().expect_err("it is out of range");
            assert!(error.to_string().starts_with(name));
        }
    }

    #[test]
    fn a_machine_may_have_fewer_than_fit() {
        let room = Room { cores: 8, gpus: 1, resources: Resources::new() };
        let with_gpu = Form { gpus_e2: 100, weight: 5, ..Form::default() };
        let all = ArraySpec { form: with_gpu.clone(), others: vec![Form::default()], ..spec(9) };
        let both = |spec: &ArraySpec, ram_bytes| {
            (spec.at_once(&room, ram_bytes), spec.forms_at_once(&room, ram_bytes).into_iter().cloned().collect())
        };
        assert_eq!(both(&all, 0), (8, [vec![with_gpu.clone()], vec![Form::default(); 7]].concat()));
        let few = ArraySpec { per_machine: 2, ..all.clone() };
        assert_eq!(both(&few, u64::MAX), (2, vec![with_gpu.clone(), Form::default()]));
        // As many as there is memory for.
        let large = ArraySpec { memory_bytes: 5, ..all };
        assert_eq!([0, 4, 5, 19, 99].map(|ram_bytes| large.at_once(&room, ram_bytes)), [0, 0, 1, 3, 8]);
        assert_eq!(both(&large, 5), (1, vec![with_gpu]));
    }

    #[test]
    fn tasks_leave_what_they_do_not_take() {
        let room = Room { cores: 8, gpus: 2, resources: [("licence".to_owned(), 3)].into() };
        let form = Form { cores: 2, gpus_e2: 50, resources: [("licence".to_owned(), 1)].into(), weight: 1 };
        let one = ArraySpec { form, memory_bytes: 10, ..spec(9) };
        let left = |tasks| {
            let (room, memory) = one.leaves(&room, 100, tasks);
            (room.cores, room.gpus, room.resources["licence"], memory)
        };
        assert_eq!([left(0), left(1), left(2)], [(8, 2, 3, 100), (6, 1, 2, 90), (4, 1, 1, 80)]);
        assert_eq!(left(99), (2, 0, 0, 70), "more do not fit");
    }

    #[test]
    fn files_stay_in_their_folder() {
        let program = |paths: &[&str]| Program {
            inputs: paths
                .iter()
                .map(|path| InputFile { path: (*path).to_owned(), sha256: [0; 32], executable: false })
                .collect(),
            ..Program::default()
        };
        assert!(program(&["a", "b/c.txt"]).validate().is_ok());
        for path in
            ["", "/etc/passwd", "../a", "a/../b", "a//b", ".", "a/", "a\\b", "a\nb", "a\u{202e}gpj.b", &"x".repeat(256)]
        {
            assert!(program(&[path]).validate().is_err(), "{path:?}");
        }
        assert!(program(&["a", "a"]).validate().is_err());
        let keeps = |path: &str| Program { outputs: vec![path.to_owned()], ..Program::default() };
        assert!(keeps("out/{index}.png").validate().is_ok() && keeps("../{index}").validate().is_err());
        assert_eq!((place_among(1, 0, "a"), place_among(2, 7, "b/a")), ("a".to_owned(), "7/b/a".to_owned()));
        let bad = Program { work: Work::Command(vec![String::new()]), ..Program::default() };
        assert!(bad.validate().is_err());
        let bad = Program { env: vec![("A=B".to_owned(), String::new())], ..Program::default() };
        assert!(bad.validate().is_err());
    }

    #[test]
    fn results_are_hashed_with_their_place() {
        let nothing = TaskResult { end: 0, code: 0, stdout: sha256(&[]) };
        let hash = block_hash(0, &[nothing; 2]);
        assert_ne!(hash, block_hash(2, &[nothing; 2]));
        assert_ne!(hash, block_hash(0, &[nothing, TaskResult { code: 1, ..nothing }]));
        assert_eq!(report_root(&[hash]), hash);
    }
}
