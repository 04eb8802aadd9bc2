//! The user-facing description of an array job, read from a TOML job file or built from the options
//! of `job run`.

mod bundling;
mod environment;
mod every;
pub(crate) mod folder;
mod indices;
pub(crate) mod lines;
mod needs;

pub(crate) use bundling::{Entrypoint, Layers, PendingBundle};
pub(crate) use indices::encode_indices;
pub(crate) use needs::{RentalSpec, Requirements, is_budget};

use lines::LineLimit;
use matrixai_client::{
    Error, Result, convert,
    duration::{optional_short_time, short_time, some_time, time},
};
use matrixai_proto::v1;
use matrixai_protocol::{
    array::{DISK_GIB, GPU_E2, GPUS_MAX, Resources},
    sha256,
};
use serde::Deserialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

/// The job file of an array job, which runs one program once for each task index.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ArrayFile {
    /// The job's name, which is visible to everyone. Other jobs in the same file refer to the job
    /// by this name.
    pub(crate) name: String,
    /// The number of tasks. The default is one per line of `each_line` or element of `from_json`,
    /// and otherwise 1.
    pub(crate) tasks: Option<u64>,
    /// The indices to run, instead of `tasks`, for example `"3,7,100-199"`, or `"0-99:4"` for every
    /// fourth.
    pub(crate) indices: Option<String>,
    /// A text file with one line per task, relative to the job file. A task receives its line as
    /// `{line}` and `MATRIXAI_LINE`.
    pub(crate) each_line: Option<PathBuf>,
    /// A JSON file, relative to the job file, that holds an array with one element per task. It is
    /// an alternative to `each_line`.
    pub(crate) from_json: Option<PathBuf>,
    /// The program and its arguments, in which `{index}` and `{line}` are substituted for each
    /// task.
    #[serde(default)]
    pub(crate) command: Vec<String>,
    /// A drilling (benchmark) kernel and its parameters to run instead of `command`, for example
    /// `"fgemm:512,512,512,34"`.
    pub(crate) drill: Option<String>,
    /// Environment variables for the tasks, as a table of names and values.
    #[serde(default)]
    pub(crate) env: BTreeMap<String, String>,
    /// Names of variables to pass as secrets. The values come from the submitter's environment and
    /// are sent only to machines that run the job.
    #[serde(default)]
    pub(crate) secrets: Vec<String>,
    /// Whether everyone may read the job's inputs and outputs, except its secrets. Jobs are private
    /// by default.
    #[serde(default)]
    pub(crate) public: bool,
    /// The container image: a name in a registry, or an archive or OCI directory relative to the
    /// job file.
    pub(crate) image: Option<String>,
    /// How machines obtain the image's layers: `"pull"` from the registry, or `"copy"` with the
    /// job. By default only public Docker Hub images are pulled.
    pub(crate) layers: Option<Layers>,
    /// The platform of the image: `"linux/amd64"` (the default) or `"linux/arm64"`.
    pub(crate) platform: Option<String>,
    /// The working directory in the container, as an absolute path. It overrides the image's.
    pub(crate) workdir: Option<String>,
    /// Replaces the image's entrypoint and its default command.
    pub(crate) entrypoint: Option<Entrypoint>,
    /// Whether a job with a single task receives this process's standard input, which requires a
    /// bundle. Only a foreground `run` sets this; it is not a job file key.
    #[serde(skip)]
    pub(crate) offers_stdin: bool,
    /// A requirements file whose Python packages each machine installs.
    pub(crate) requirements: Option<PathBuf>,
    /// Whether machines install the Python packages of `pyproject.toml` and `uv.lock`, instead of
    /// `requirements`.
    #[serde(default)]
    pub(crate) uv: bool,
    /// Whether the tasks run in containers with internet access.
    #[serde(default)]
    pub(crate) internet: bool,
    /// Whether to skip uploading the job file's directory, which is otherwise sent with an image or
    /// Python packages.
    #[serde(default)]
    pub(crate) no_folder: bool,
    /// Files and directories, relative to the job file, to place in each task's working directory.
    /// An entry that another job of the file lists in its `outputs` is taken from that job, which
    /// becomes a dependency.
    #[serde(default)]
    pub(crate) inputs: Vec<PathBuf>,
    /// The files, directories or patterns to save from each task's working directory. `keep` is an
    /// alias.
    #[serde(default, alias = "keep")]
    pub(crate) outputs: Vec<String>,
    /// A checkpoint directory inside each task's working directory. Its files are restored if the
    /// task restarts.
    #[serde(default)]
    pub(crate) checkpoint: String,
    /// Jobs that must complete first and whose output files are placed in each task's working
    /// directory, given as ids or as names of jobs in the same file.
    #[serde(default)]
    pub(crate) files_of: Vec<String>,
    /// A job with the same number of tasks, given as an id or a name in the same file. Each task
    /// starts after the task with the same index has succeeded, and receives its output files.
    pub(crate) each_of: Option<String>,
    /// The number of CPU cores per task. The default is 1.
    #[serde(default = "one")]
    pub(crate) cores: u32,
    /// The number of GPUs per task: a whole number, or a fraction of one GPU such as 0.25. The
    /// default is 0.
    #[serde(default)]
    pub(crate) gpus: f64,
    /// The required memory of each GPU, such as `"24GB.."` or `"16GB..48GB"`. It implies one GPU
    /// per task unless `gpus` is set.
    pub(crate) gpu_memory: Option<String>,
    /// Custom resources per task, by name, for example `{ licence = 1 }`.
    #[serde(default)]
    pub(crate) resources: Resources,
    /// Alternative resource requests for a task, for example `or = [{ cores = 16, weight = 2 }]`.
    #[serde(default, rename = "or")]
    pub(crate) others: Vec<ResourceVariant>,
    /// The score of the main resource request relative to the `or` alternatives. The default is 1.
    #[serde(default = "one")]
    pub(crate) weight: u32,
    /// The maximum number of tasks that run at once on one machine. The default, 0, means as many
    /// as fit.
    #[serde(default)]
    pub(crate) per_machine: u32,
    /// Whether all tasks start together or not at all (gang scheduling).
    #[serde(default)]
    pub(crate) gang: bool,
    /// Whether each task is pinned to its own CPU cores.
    #[serde(default)]
    pub(crate) pin: bool,
    /// An expression that ranks idle machines, highest first, for example `"speed.fgemm"`.
    #[serde(default)]
    pub(crate) prefer: String,
    /// The time after submission at which an incomplete job is stopped, in seconds or as text such
    /// as `"2h"`. By default there is no deadline.
    #[serde(default, deserialize_with = "some_time")]
    pub(crate) within: u64,
    /// The job fails after machines have been lost this many times while running the same tasks.
    /// The default is 16, and 0 means no limit.
    #[serde(default = "crashes")]
    pub(crate) crash_limit: u32,
    /// A query that each machine must match, for example `where = "cores >= 8"`.
    #[serde(default, rename = "where")]
    pub(crate) query: String,
    /// Machines to rent until the job ends.
    pub(crate) rent: Option<RentalSpec>,
    /// The memory per task, in MiB. The default, 0, reserves none.
    #[serde(default)]
    pub(crate) memory_mib: u64,
    /// The free disk space that each task needs, in GiB.
    #[serde(default)]
    pub(crate) disk_gib: u32,
    /// The maximum run time per task, in seconds or as text such as `"1h"`. The default, 0, means
    /// no limit.
    #[serde(default, deserialize_with = "short_time")]
    pub(crate) time_limit_s: u32,
    /// The number of times that a failed task is retried. The default is 0.
    #[serde(default)]
    pub(crate) retries: u32,
    /// The job stops once this many tasks have failed. The default, 0, means no limit. `max_fails`
    /// is an alias.
    #[serde(default, alias = "max_fails")]
    pub(crate) stop_after_fails: u64,
    /// The scheduling priority, from 0 (the default) to 1000. Jobs with a higher priority run
    /// first.
    #[serde(default)]
    pub(crate) priority: u32,
    /// Jobs that must end before this one starts, given as ids or as names of jobs in the same
    /// file.
    #[serde(default)]
    pub(crate) after: Vec<String>,
    /// The required final state of the `after` jobs: `"completed"` (the default), `"failed"` or
    /// `"any"`.
    #[serde(default)]
    pub(crate) after_ending: String,
    /// Whether the job is submitted on hold, so that it starts only after `job release`.
    #[serde(default)]
    pub(crate) held: bool,
    /// Whether speculative execution is disabled, so that no task runs on two machines at once.
    #[serde(default)]
    pub(crate) no_copies: bool,
    /// How long an unreachable machine keeps its tasks, in seconds or as text such as `"10min"`. If
    /// absent, the cluster's default applies.
    #[serde(default, deserialize_with = "optional_short_time")]
    pub(crate) away: Option<u32>,
    /// A cron schedule in UTC on which the job is submitted repeatedly, for example
    /// `"30 3 * * mon-fri"` or `"@daily"`.
    #[serde(default)]
    pub(crate) every: String,
    /// Whether the job accepts more tasks through `job append`.
    #[serde(default)]
    pub(crate) open: bool,
    /// Whether the job may preempt tasks of the account's jobs that have a lower priority.
    #[serde(default)]
    pub(crate) urgent: bool,
    /// The grace period between SIGTERM and the killing of a task, in seconds or as text such as
    /// `"2min"`. The default is 30 s.
    #[serde(default = "half_a_minute", deserialize_with = "time")]
    pub(crate) grace: u64,
}

impl ArrayFile {
    const fn runs_program(&self) -> bool {
        !self.command.is_empty() || self.image.is_some()
    }

    const fn has_environment(&self) -> bool {
        self.uv || self.requirements.is_some()
    }
}

/// An alternative resource request for a task: one entry of `or`, with the keys `cores`, `gpus`,
/// `resources` and `weight`.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ResourceVariant {
    #[serde(default = "one")]
    cores: u32,
    #[serde(default)]
    gpus: f64,
    #[serde(default)]
    resources: Resources,
    #[serde(default = "one")]
    weight: u32,
}

/// Parses a value of `--or`, such as `cores=16,weight=2`. Names other than `cores`, `gpus` and
/// `weight` are custom resources.
pub(crate) fn parse_variant(text: &str) -> std::result::Result<ResourceVariant, String> {
    let mut variant =
        ResourceVariant { cores: 1, gpus: 0.0, resources: Resources::new(), weight: 1 };
    let mut names = BTreeSet::new();
    for part in text.split(',').map(str::trim) {
        let invalid = || {
            format!("{part:?}: expected comma-separated NAME=AMOUNT pairs, e.g. cores=16,weight=2")
        };
        let (name, amount) =
            part.split_once('=').filter(|(_, amount)| *amount != "0").ok_or_else(invalid)?;
        if !names.insert(name) {
            return Err(format!("{name} is given twice"));
        }
        match name {
            "gpus" => variant.gpus = amount.parse().map_err(|_| invalid())?,
            "cores" => variant.cores = amount.parse().map_err(|_| invalid())?,
            "weight" => variant.weight = amount.parse().map_err(|_| invalid())?,
            _ => {
                variant.resources.insert(name.to_owned(), amount.parse().map_err(|_| invalid())?);
            }
        }
    }
    Ok(variant)
}

/// A job file with several `[[job]]` tables.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
struct ArraysFile {
    job: Vec<ArrayFile>,
}

const fn one() -> u32 {
    1
}

/// The price limit that stands for the market price at the time of submission.
pub(crate) const MARKET_PRICE: &str = "market";

/// The default for how often machines may be lost while running the same tasks before the job
/// fails.
pub(crate) const DEFAULT_CRASH_LIMIT: u32 = 16;

const fn crashes() -> u32 {
    DEFAULT_CRASH_LIMIT
}

const fn half_a_minute() -> u64 {
    30
}

/// An array job with the files that it needs, ready to be submitted.
#[derive(Debug, Clone)]
pub(crate) struct PreparedArray {
    pub(crate) command: v1::SubmitArray,
    /// The artifacts to upload before submitting.
    pub(crate) artifacts: Vec<Vec<u8>>,
    /// The bundle to upload; `None` if it is already stored or the job has none.
    pub(crate) unsent: Option<PendingBundle>,
    needs: Requirements,
}

impl PreparedArray {
    /// Wraps a command for resubmission, whose query is already complete and whose bundle is
    /// already stored.
    pub(crate) fn resubmitted(command: v1::SubmitArray, artifacts: Vec<Vec<u8>>) -> Self {
        Self { command, artifacts, unsent: None, needs: Requirements::default() }
    }

    /// Replaces the job's machine query, adding the conditions that the job's resource requests
    /// imply.
    pub(crate) fn set_query(&mut self, query: &str) {
        self.needs.apply(&mut self.command, query);
    }

    /// Returns an upper bound on the number of bytes to upload.
    pub(crate) fn upload_bytes(&self) -> u64 {
        self.artifacts
            .iter()
            .map(|artifact| artifact.len() as u64)
            .chain(self.unsent.iter().map(PendingBundle::bytes))
            .sum()
    }
}

/// The value of a machine's `programs` or `containers` policy that lets renters run their work.
pub(crate) const RENTERS: &str = "renters";

/// Whether a job file describes array jobs. Only those have a `command`, `drill`, `image` or `job`
/// key.
pub(crate) fn is_array(text: &str) -> bool {
    const KEYS: [&str; 4] = ["command", "drill", "image", "job"];
    match toml::from_str::<toml::Table>(text) {
        Ok(table) => KEYS.iter().any(|key| table.contains_key(*key)),
        // For invalid TOML, guess from the lines. The parser for that kind of file then reports the
        // syntax error.
        Err(_) => text.lines().any(|line| {
            KEYS.iter().any(|key| line.trim_start_matches([' ', '[']).starts_with(key))
        }),
    }
}

/// Reads a job file with one or more array jobs, and the files that they name. Each job is returned
/// after its dependencies.
///
/// # Errors
/// Fails on unknown keys, values out of range, missing files and dependency cycles, naming the
/// location of each.
pub(crate) fn read(path: &Path, text: &str) -> Result<Vec<PreparedArray>> {
    let invalid =
        |error: &dyn std::fmt::Display| Error::usage(format!("{}: {error}", path.display()));
    let several =
        toml::from_str::<toml::Table>(text).map_err(|error| invalid(&error))?.contains_key("job");
    let files = if several {
        sort_by_dependencies(
            toml::from_str::<ArraysFile>(text).map_err(|error| invalid(&error))?.job,
        )
        .map_err(|reason| invalid(&reason))?
    } else {
        vec![toml::from_str(text).map_err(|error| invalid(&error))?]
    };
    if files.is_empty() {
        return Err(invalid(&"the file contains no job"));
    }
    let base = path.parent().unwrap_or(Path::new(""));
    let positions_by_name: BTreeMap<&str, u32> =
        files.iter().map(|file| file.name.as_str()).zip(0..).collect();
    files.iter().map(|file| assemble(file, base, &positions_by_name)).collect()
}

/// Sorts jobs topologically, otherwise keeping the file's order. An input that another job produces
/// becomes a `files_of` dependency on that job.
fn sort_by_dependencies(mut left: Vec<ArrayFile>) -> std::result::Result<Vec<ArrayFile>, String> {
    let names: BTreeSet<String> = left.iter().map(|file| file.name.clone()).collect();
    if names.len() < left.len() {
        return Err("two jobs have the same name".to_owned());
    }
    let mut producers: BTreeMap<PathBuf, String> = BTreeMap::new();
    for file in &left {
        for output in &file.outputs {
            if let Some(previous) = producers.insert(output.into(), file.name.clone()) {
                return Err(format!("{previous} and {} both produce {output}", file.name));
            }
        }
    }
    for file in &mut left {
        for input in std::mem::take(&mut file.inputs) {
            match producers.get(&input).filter(|producer| **producer != file.name) {
                // With `each_of`, each task already receives the matching task's outputs.
                Some(producer) if file.each_of.as_ref() == Some(producer) => {}
                Some(producer) => file.files_of.push(producer.clone()),
                None => file.inputs.push(input),
            }
        }
        file.files_of.sort_unstable();
        file.files_of.dedup();
    }
    let mut ordered: Vec<ArrayFile> = Vec::with_capacity(left.len());
    while !left.is_empty() {
        let known: BTreeSet<&str> = ordered.iter().map(|file| file.name.as_str()).collect();
        let is_resolved = |name: &String| !names.contains(name) || known.contains(name.as_str());
        let free = |file: &ArrayFile| {
            file.after.iter().chain(&file.files_of).chain(&file.each_of).all(is_resolved)
        };
        let Some(next) = left.iter().position(free) else {
            let names: Vec<&str> = left.iter().map(|file| file.name.as_str()).collect();
            return Err(format!(
                "these jobs wait for each other: {} (a dependency cycle)",
                names.join(", ")
            ));
        };
        ordered.push(left.remove(next));
    }
    Ok(ordered)
}

/// Builds an array job and validates it before anything is uploaded. Paths are relative to `base`.
/// `positions_by_name` gives the positions of the jobs submitted in the same envelope.
pub(crate) fn assemble(
    file: &ArrayFile,
    base: &Path,
    positions_by_name: &BTreeMap<&str, u32>,
) -> Result<PreparedArray> {
    let (after, after_commands) = resolve_jobs(&file.after, positions_by_name)?;
    let (files_of, files_of_commands) = resolve_jobs(&file.files_of, positions_by_name)?;
    let (each_of, each_of_commands) = resolve_jobs(file.each_of.as_slice(), positions_by_name)?;
    let mut artifacts = Vec::new();
    let mut lines = None;
    if let Some(text) = each_line(file, base)? {
        let (count, text) =
            (lines::count(&text), lines::to_artifact(text.into_bytes(), !file.public)?);
        lines = Some((sha256(&[&text]).to_vec(), count));
        artifacts.push(text);
    }
    let wanted = file.indices.as_deref().map(indices::read).transpose()?;
    // The input needs one line per task, or enough lines to reach the highest index.
    let needed = wanted
        .as_ref()
        .map_or(file.tasks, |wanted| wanted.last().map(|last| last.saturating_add(1)));
    if let (Some(needed), Some((_, lines))) = (needed, &lines)
        && needed > *lines
    {
        return Err(Error::usage(format!(
            "the tasks need {needed} input lines, but there are only {lines}"
        )));
    }
    let tasks = match (&wanted, file.tasks, &lines) {
        (Some(_), Some(_), _) => {
            return Err(Error::usage("give either a number of tasks or their indices, not both"));
        }
        (Some(wanted), ..) => wanted.len() as u64,
        (None, Some(tasks), _) => tasks,
        (None, None, Some((_, lines))) => *lines,
        (None, None, None) => 1,
    };
    let wanted = wanted
        .map(|wanted| lines::to_artifact(encode_indices(&wanted), !file.public))
        .transpose()?;
    let indices = wanted.as_ref().map(|text| sha256(&[text]).to_vec()).unwrap_or_default();
    artifacts.extend(wanted);
    let mut program = v1::Program {
        argv: file.command.clone(),
        drill: file.drill.as_deref().map(parse_drill_range).transpose()?,
        env: file
            .env
            .iter()
            .map(|(name, value)| v1::Variable { name: name.clone(), value: value.clone() })
            .collect(),
        inputs: Vec::new(),
        lines: lines.map(|(hash, _)| hash).unwrap_or_default(),
        indices,
        outputs: file.outputs.iter().map(|path| normalise_output_path(path)).collect(),
        checkpoint: file.checkpoint.clone(),
        // Every field is listed, so that adding one to the message causes a compile error here.
        files_of: Vec::new(),
        more_lines: Vec::new(),
        each_of: None,
        kind: String::new(),
    };
    program.kind = program.work().map(|work| work.kind().to_owned()).unwrap_or_default();
    let rent = file.rent.as_ref().map(RentalSpec::order).transpose()?;
    let gpus = if file.gpus == 0.0 && file.gpu_memory.is_some() { 1.0 } else { file.gpus };
    let (custody, unsent) =
        bundling::split_off_bundle(file, base, tasks, &mut program, &mut artifacts)?;
    let command = v1::SubmitArray {
        name: file.name.clone(),
        tasks,
        program: Some(program),
        cores: file.cores,
        gpus_e2: gpus_e2(gpus)?,
        custody,
        memory_bytes: file.memory_mib.saturating_mul(1 << 20),
        time_limit_s: file.time_limit_s,
        retries: file.retries,
        stop_after_fails: file.stop_after_fails,
        priority: file.priority,
        after,
        after_commands,
        after_ending: file.after_ending.clone(),
        files_of,
        files_of_commands,
        each_of: each_of.into_iter().next().unwrap_or_default(),
        each_of_command: each_of_commands.first().copied(),
        rent,
        held: file.held,
        no_copies: file.no_copies,
        away_s: file.away,
        every: every::to_numeric(&file.every)?,
        open: file.open,
        urgent: file.urgent,
        grace_s: u32::try_from(file.grace).unwrap_or(u32::MAX),
        no_notice: file.grace == 0,
        resources: with_disk(&file.resources, file.disk_gib),
        weight: file.weight,
        others: file
            .others
            .iter()
            .map(|variant| variant_to_wire(variant, file.disk_gib))
            .collect::<Result<_>>()?,
        per_machine: file.per_machine,
        within_s: u32::try_from(file.within).unwrap_or(u32::MAX),
        crashes_max: file.crash_limit,
        gang: file.gang,
        pinned: file.pin,
        prefer: file.prefer.clone(),
        ..v1::SubmitArray::default()
    };
    let mut array =
        PreparedArray { needs: Requirements::of(file, &command)?, command, artifacts, unsent };
    array.set_query(&file.query);
    Ok(array)
}

/// Normalises an output path: `./out/` becomes `out`, and `.` becomes `*`. An absolute path is left
/// unchanged, to be refused later.
fn normalise_output_path(path: &str) -> String {
    let parts: Vec<&str> = path.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
    match parts.is_empty() {
        _ if path.is_empty() || path.starts_with('/') => path.to_owned(),
        true => "*".to_owned(),
        false => parts.join("/"),
    }
}

/// Splits job references into ids of existing jobs and positions of jobs in the same file.
fn resolve_jobs(
    named: &[String],
    positions_by_name: &BTreeMap<&str, u32>,
) -> Result<(Vec<Vec<u8>>, Vec<u32>)> {
    let (mut ids, mut positions) = (Vec::new(), Vec::new());
    for job in named {
        match positions_by_name.get(job.as_str()) {
            Some(place) => positions.push(*place),
            None => ids.push(convert::id(job).map_err(|error| {
                let more = if positions_by_name.is_empty() {
                    ""
                } else {
                    "; the file has no job of that name either"
                };
                Error::usage(format!("{}{more}", error.message_with_hint()))
            })?),
        }
    }
    Ok((ids, positions))
}

/// Returns a task's custom resources, with its disk requirement added as one of them.
fn with_disk(resources: &Resources, disk_gib: u32) -> Vec<v1::Resource> {
    let mut combined = resources.clone();
    if disk_gib > 0 {
        combined.insert(DISK_GIB.to_owned(), disk_gib);
    }
    v1::Resource::all(&combined)
}

fn variant_to_wire(variant: &ResourceVariant, disk_gib: u32) -> Result<v1::Form> {
    let (gpus_e2, resources) = (gpus_e2(variant.gpus)?, with_disk(&variant.resources, disk_gib));
    Ok(v1::Form { cores: variant.cores, gpus_e2, resources, weight: variant.weight })
}

/// Parses a drilling kernel and its parameters, such as `fgemm:512,512,512,34`.
fn parse_drill_range(text: &str) -> Result<v1::DrillRange> {
    let invalid = || {
        Error::usage(format!(
            "{text:?}: expected a kernel and its parameters, e.g. fgemm:512,512,512,34"
        ))
    };
    let (kernel, params) = text.split_once(':').ok_or_else(invalid)?;
    let params = params
        .split(',')
        .map(|one| one.trim().parse().map_err(|_| invalid()))
        .collect::<Result<_>>()?;
    Ok(v1::DrillRange { kernel: kernel.to_owned(), params })
}

/// Converts a number of GPUs to hundredths of a GPU.
fn gpus_e2(gpus: f64) -> Result<u32> {
    let parts = (gpus * f64::from(GPU_E2)).round();
    if !(0.0..=f64::from(GPUS_MAX * GPU_E2)).contains(&parts) || gpus > 0.0 && parts == 0.0 {
        return Err(Error::usage(format!(
            "a task can request 0.01 to {GPUS_MAX} GPUs, not {gpus}"
        )));
    }
    Ok(parts as u32)
}

/// Reads the per-task input lines from `each_line` or `from_json`; `None` if neither is set.
fn each_line(file: &ArrayFile, base: &Path) -> Result<Option<String>> {
    let env = file.env.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let limit =
        if file.runs_program() { LineLimit::of(&file.command, env) } else { LineLimit::ANY };
    // `-` means standard input, so it is not resolved against the base directory.
    let at = |path: &Path| if path == Path::new("-") { path.to_owned() } else { base.join(path) };
    let text = match (&file.each_line, &file.from_json) {
        (None, None) => return Ok(None),
        (Some(path), None) => lines::of_text(&at(path), limit)?,
        (None, Some(path)) => lines::of_json(&at(path), limit)?,
        (Some(_), Some(_)) => return Err(Error::usage("give each_line or from_json, not both")),
    };
    if text.is_empty() {
        return Err(Error::usage(lines::EMPTY));
    }
    Ok(Some(text))
}

#[cfg(test)]
mod tests;
