//! An array as a person writes it: a TOML file, or the flags of `job run`.

mod bundling;
mod environment;
mod every;
pub(crate) mod folder;
mod indices;
pub(crate) mod lines;
mod needs;

pub(crate) use bundling::{Entrypoint, Layers, Unsent};
pub(crate) use indices::text_of;
pub(crate) use needs::{Needs, Rent, is_budget};

use crate::{
    convert,
    duration::{optional_short_time, short_time, some_time, time},
    error::{CliError, Result},
};
use lines::Room;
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

/// One program for many indices.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ArrayFile {
    pub(crate) name: String,
    /// How many tasks; as many as there are lines if `each_line` is given.
    pub(crate) tasks: Option<u64>,
    /// Only these indices, `3,7,100-199`.
    pub(crate) indices: Option<String>,
    /// A text file with a line for each task, relative to this file.
    pub(crate) each_line: Option<PathBuf>,
    /// A JSON array with an element for each task, instead.
    pub(crate) from_json: Option<PathBuf>,
    /// The program and its arguments.
    #[serde(default)]
    pub(crate) command: Vec<String>,
    /// A kernel of drilling and its parameters instead, `fgemm:512,512,512,34`.
    pub(crate) drill: Option<String>,
    #[serde(default)]
    pub(crate) env: BTreeMap<String, String>,
    /// Variables whose values are taken from the submitter's environment, and given only to machines that work for it.
    #[serde(default)]
    pub(crate) secrets: Vec<String>,
    /// Everybody reads what it is given and makes, but for its secrets.
    #[serde(default)]
    pub(crate) public: bool,
    /// A container image: its name in a registry, or an archive or OCI folder relative to this file.
    pub(crate) image: Option<String>,
    pub(crate) layers: Option<Layers>,
    /// Which of the image's platforms, `linux/arm64`.
    pub(crate) platform: Option<String>,
    /// Instead of the image's working folder.
    pub(crate) workdir: Option<String>,
    /// Replaces the image's entrypoint and its default command.
    pub(crate) entrypoint: Option<Entrypoint>,
    /// A single task gets this program's standard input, and needs a bundle for that. Only a foreground `run` sets this.
    #[serde(skip)]
    pub(crate) offers_stdin: bool,
    /// Python packages that machines install: those of a requirements file, or of the project of `pyproject.toml`.
    pub(crate) requirements: Option<PathBuf>,
    #[serde(default)]
    pub(crate) uv: bool,
    /// Its tasks reach the internet from their containers.
    #[serde(default)]
    pub(crate) internet: bool,
    /// The folder of this file does not go along with an image or packages.
    #[serde(default)]
    pub(crate) no_folder: bool,
    /// Files and folders that each task finds in its folder, relative to this file; or what another job of this file has among its `outputs`.
    #[serde(default)]
    pub(crate) inputs: Vec<PathBuf>,
    /// Files that are kept of each task's folder.
    #[serde(default, alias = "keep")]
    pub(crate) outputs: Vec<String>,
    /// A folder in each task's folder whose files the task finds again if it has to run again.
    #[serde(default)]
    pub(crate) checkpoint: String,
    /// Jobs that it follows, and whose tasks' files are in each task's folder: ids, or names of others in the same file.
    #[serde(default)]
    pub(crate) files_of: Vec<String>,
    /// A job with as many tasks, named in the same way: each task follows the one of its index there, and finds that one's files.
    pub(crate) each_of: Option<String>,
    #[serde(default = "one")]
    pub(crate) cores: u32,
    /// GPUs that a task takes: a part of one, or whole ones.
    #[serde(default)]
    pub(crate) gpus: f64,
    /// Memory of each, `24GB..`; a task takes one then, unless `gpus` says more.
    pub(crate) gpu_memory: Option<String>,
    /// What else a task takes, by its name.
    #[serde(default)]
    pub(crate) resources: Resources,
    /// What it may take instead.
    #[serde(default, rename = "or")]
    pub(crate) others: Vec<Other>,
    /// What it is worth in this form, beside others.
    #[serde(default = "one")]
    pub(crate) weight: u32,
    /// Tasks that one machine runs at once at most; 0: as many as it has room for.
    #[serde(default)]
    pub(crate) per_machine: u32,
    /// Its tasks run all at once or not at all.
    #[serde(default)]
    pub(crate) gang: bool,
    /// Each task keeps to cores of its own.
    #[serde(default)]
    pub(crate) pin: bool,
    /// What it likes of machines without work.
    #[serde(default)]
    pub(crate) prefer: String,
    /// It ends when it is not completed so long after its submission, seconds; written `2h`. 0: never.
    #[serde(default, deserialize_with = "some_time")]
    pub(crate) within: u64,
    /// It ends when machines were lost so often while they ran the same tasks; 0: never.
    #[serde(default = "crashes")]
    pub(crate) crash_limit: u32,
    /// What a machine must be.
    #[serde(default, rename = "where")]
    pub(crate) query: String,
    /// Machines that are rented as long as it is open.
    pub(crate) rent: Option<Rent>,
    #[serde(default)]
    pub(crate) memory_mib: u64,
    /// Free disk that a task needs, GiB.
    #[serde(default)]
    pub(crate) disk_gib: u32,
    /// Longest time that a task may run, seconds; also written `1h`. 0: any.
    #[serde(default, deserialize_with = "short_time")]
    pub(crate) time_limit_s: u32,
    #[serde(default)]
    pub(crate) retries: u32,
    #[serde(default, alias = "max_fails")]
    pub(crate) stop_after_fails: u64,
    #[serde(default)]
    pub(crate) priority: u32,
    /// Jobs that must end before it begins: ids, or names of others in the same file.
    #[serde(default)]
    pub(crate) after: Vec<String>,
    /// How those must have ended: "completed", "failed" or "any".
    #[serde(default)]
    pub(crate) after_ending: String,
    /// It waits for `job release`.
    #[serde(default)]
    pub(crate) held: bool,
    /// No task runs on two machines at once.
    #[serde(default)]
    pub(crate) no_copies: bool,
    /// How long an unreachable machine keeps its tasks, seconds; written `10min`. `None` leaves it to the cluster's default.
    #[serde(default, deserialize_with = "optional_short_time")]
    pub(crate) away: Option<u32>,
    /// When it is submitted again and again, as cron has it.
    #[serde(default)]
    pub(crate) every: String,
    /// It takes more tasks.
    #[serde(default)]
    pub(crate) open: bool,
    /// Tasks of jobs with a lower priority are stopped for it.
    #[serde(default)]
    pub(crate) urgent: bool,
    /// Notice before its own are stopped for an urgent one, seconds; written `30s`.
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

/// What a task may take of its machine instead.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Other {
    #[serde(default = "one")]
    cores: u32,
    #[serde(default)]
    gpus: f64,
    #[serde(default)]
    resources: Resources,
    #[serde(default = "one")]
    weight: u32,
}

/// `cores=16,weight=2`; every other name is a resource's.
pub(crate) fn other(text: &str) -> std::result::Result<Other, String> {
    let mut other = Other { cores: 1, gpus: 0.0, resources: Resources::new(), weight: 1 };
    let mut names = BTreeSet::new();
    for part in text.split(',').map(str::trim) {
        let wrong = || format!("{part:?}: write NAME=AMOUNT, with commas between several, e.g. cores=16,weight=2");
        let (name, amount) = part.split_once('=').filter(|(_, amount)| *amount != "0").ok_or_else(wrong)?;
        if !names.insert(name) {
            return Err(format!("{name} is there twice"));
        }
        match name {
            "gpus" => other.gpus = amount.parse().map_err(|_| wrong())?,
            "cores" => other.cores = amount.parse().map_err(|_| wrong())?,
            "weight" => other.weight = amount.parse().map_err(|_| wrong())?,
            _ => {
                other.resources.insert(name.to_owned(), amount.parse().map_err(|_| wrong())?);
            }
        }
    }
    Ok(other)
}

/// Several in one file.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
struct ArraysFile {
    job: Vec<ArrayFile>,
}

const fn one() -> u32 {
    1
}

/// As the price of machines that are rented for a job: what they cost when it is submitted.
pub(crate) const MARKET: &str = "market";

/// Machines that may be lost with the same tasks of a job, where nothing else is said.
pub(crate) const CRASHES: u32 = 16;

const fn crashes() -> u32 {
    CRASHES
}

const fn half_a_minute() -> u64 {
    30
}

/// An array with the files that it needs, ready to be submitted.
#[derive(Debug, Clone)]
pub(crate) struct Array {
    pub(crate) command: v1::SubmitArray,
    /// To be stored first.
    pub(crate) artifacts: Vec<Vec<u8>>,
    /// Its bundle, unless that is stored already or it has none.
    pub(crate) unsent: Option<Unsent>,
    needs: Needs,
}

impl Array {
    /// One whose query is whole, and whose bundle is stored.
    pub(crate) fn again(command: v1::SubmitArray, artifacts: Vec<Vec<u8>>) -> Self {
        Self { command, artifacts, unsent: None, needs: Needs::default() }
    }

    /// Wants other machines.
    pub(crate) fn ask(&mut self, query: &str) {
        self.needs.ask(&mut self.command, query);
    }

    /// What is uploaded for it at most.
    pub(crate) fn bytes(&self) -> u64 {
        self.artifacts.iter().map(|artifact| artifact.len() as u64).chain(self.unsent.iter().map(Unsent::bytes)).sum()
    }
}

/// Whose programs a machine runs that can be of use to whoever rents it.
pub(crate) const RENTERS: &str = "renters";

/// Whether a job file is one of arrays: only those have a key that names a kind of work, or several jobs.
pub(crate) fn is_array(text: &str) -> bool {
    const KEYS: [&str; 4] = ["command", "drill", "image", "job"];
    match toml::from_str::<toml::Table>(text) {
        Ok(table) => KEYS.iter().any(|key| table.contains_key(*key)),
        // Whoever reads it says what is wrong with it.
        Err(_) => text.lines().any(|line| KEYS.iter().any(|key| line.trim_start_matches([' ', '[']).starts_with(key))),
    }
}

/// Reads a file of one array or several, and the files that they name. Each comes behind those that it is to follow.
///
/// # Errors
/// Unknown keys, figures out of range, missing files, jobs that wait for each other: each with its place.
pub(crate) fn read(path: &Path, text: &str) -> Result<Vec<Array>> {
    let wrong = |error: &dyn std::fmt::Display| CliError::usage(format!("{}: {error}", path.display()));
    let several = toml::from_str::<toml::Table>(text).map_err(|error| wrong(&error))?.contains_key("job");
    let files = if several {
        in_order(toml::from_str::<ArraysFile>(text).map_err(|error| wrong(&error))?.job).map_err(|why| wrong(&why))?
    } else {
        vec![toml::from_str(text).map_err(|error| wrong(&error))?]
    };
    if files.is_empty() {
        return Err(wrong(&"there is no job in it"));
    }
    let base = path.parent().unwrap_or(Path::new(""));
    let places: BTreeMap<&str, u32> = files.iter().map(|file| file.name.as_str()).zip(0..).collect();
    files.iter().map(|file| assemble(file, base, &places)).collect()
}

/// Puts jobs behind those that they wait for, otherwise in the order of the file. An input that another job makes is that job's.
fn in_order(mut left: Vec<ArrayFile>) -> std::result::Result<Vec<ArrayFile>, String> {
    let names: BTreeSet<String> = left.iter().map(|file| file.name.clone()).collect();
    if names.len() < left.len() {
        return Err("two jobs have the same name".to_owned());
    }
    let mut makers: BTreeMap<PathBuf, String> = BTreeMap::new();
    for file in &left {
        for output in &file.outputs {
            if let Some(other) = makers.insert(output.into(), file.name.clone()) {
                return Err(format!("{other} and {} both make {output}", file.name));
            }
        }
    }
    for file in &mut left {
        for input in std::mem::take(&mut file.inputs) {
            match makers.get(&input).filter(|maker| **maker != file.name) {
                // Its tasks have their own part of it.
                Some(maker) if file.each_of.as_ref() == Some(maker) => {}
                Some(maker) => file.files_of.push(maker.clone()),
                None => file.inputs.push(input),
            }
        }
        file.files_of.sort_unstable();
        file.files_of.dedup();
    }
    let mut ordered: Vec<ArrayFile> = Vec::with_capacity(left.len());
    while !left.is_empty() {
        let known: BTreeSet<&str> = ordered.iter().map(|file| file.name.as_str()).collect();
        let is_there = |name: &String| !names.contains(name) || known.contains(name.as_str());
        let free = |file: &ArrayFile| file.after.iter().chain(&file.files_of).chain(&file.each_of).all(is_there);
        let Some(next) = left.iter().position(free) else {
            let names: Vec<&str> = left.iter().map(|file| file.name.as_str()).collect();
            return Err(format!("these jobs wait for each other: {}", names.join(", ")));
        };
        ordered.push(left.remove(next));
    }
    Ok(ordered)
}

/// Puts an array together and checks it, so that nothing bad is uploaded. Paths are relative to `base`; `places`: what stands
/// before it in the same envelope.
pub(crate) fn assemble(file: &ArrayFile, base: &Path, places: &BTreeMap<&str, u32>) -> Result<Array> {
    let (after, after_commands) = jobs(&file.after, places)?;
    let (files_of, files_of_commands) = jobs(&file.files_of, places)?;
    let (each_of, each_of_commands) = jobs(file.each_of.as_slice(), places)?;
    let mut artifacts = Vec::new();
    let mut lines = None;
    if let Some(text) = each_line(file, base)? {
        let (count, text) = (lines::count(&text), lines::stored(text.into_bytes(), !file.public)?);
        lines = Some((sha256(&[&text]).to_vec(), count));
        artifacts.push(text);
    }
    let wanted = file.indices.as_deref().map(indices::read).transpose()?;
    // As many lines as there are tasks, or as the last index needs.
    let needed = wanted.as_ref().map_or(file.tasks, |wanted| wanted.last().map(|last| last.saturating_add(1)));
    if let (Some(needed), Some((_, lines))) = (needed, &lines)
        && needed > *lines
    {
        return Err(CliError::usage(format!("{needed} lines are wanted, and there are {lines}")));
    }
    let tasks = match (&wanted, file.tasks, &lines) {
        (Some(_), Some(_), _) => return Err(CliError::usage("give a number of tasks, or their indices")),
        (Some(wanted), ..) => wanted.len() as u64,
        (None, Some(tasks), _) => tasks,
        (None, None, Some((_, lines))) => *lines,
        (None, None, None) => 1,
    };
    let wanted = wanted.map(|wanted| lines::stored(text_of(&wanted), !file.public)).transpose()?;
    let indices = wanted.as_ref().map(|text| sha256(&[text]).to_vec()).unwrap_or_default();
    artifacts.extend(wanted);
    let mut program = v1::Program {
        argv: file.command.clone(),
        drill: file.drill.as_deref().map(drilling).transpose()?,
        env: file.env.iter().map(|(name, value)| v1::Variable { name: name.clone(), value: value.clone() }).collect(),
        inputs: Vec::new(),
        lines: lines.map(|(hash, _)| hash).unwrap_or_default(),
        indices,
        outputs: file.outputs.iter().map(|path| plain(path)).collect(),
        checkpoint: file.checkpoint.clone(),
        // Each is named, so that a new field of the message leads here.
        files_of: Vec::new(),
        more_lines: Vec::new(),
        each_of: None,
        kind: String::new(),
    };
    program.kind = program.work().map(|work| work.kind().to_owned()).unwrap_or_default();
    let rent = file.rent.as_ref().map(Rent::order).transpose()?;
    let gpus = if file.gpus == 0.0 && file.gpu_memory.is_some() { 1.0 } else { file.gpus };
    let (custody, unsent) = bundling::divide(file, base, tasks, &mut program, &mut artifacts)?;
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
        every: every::in_numbers(&file.every)?,
        open: file.open,
        urgent: file.urgent,
        grace_s: u32::try_from(file.grace).unwrap_or(u32::MAX),
        no_notice: file.grace == 0,
        resources: with_disk(&file.resources, file.disk_gib),
        weight: file.weight,
        others: file.others.iter().map(|other| form(other, file.disk_gib)).collect::<Result<_>>()?,
        per_machine: file.per_machine,
        within_s: u32::try_from(file.within).unwrap_or(u32::MAX),
        crashes_max: file.crash_limit,
        gang: file.gang,
        pinned: file.pin,
        prefer: file.prefer.clone(),
        ..v1::SubmitArray::default()
    };
    let mut array = Array { needs: Needs::of(file, &command)?, command, artifacts, unsent };
    array.ask(&file.query);
    Ok(array)
}

/// `./out/` is `out`, and `.` whatever is in the folder. A path from the root stays one, and is refused.
fn plain(path: &str) -> String {
    let parts: Vec<&str> = path.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
    match parts.is_empty() {
        _ if path.is_empty() || path.starts_with('/') => path.to_owned(),
        true => "*".to_owned(),
        false => parts.join("/"),
    }
}

/// Ids of jobs, and the positions of those that are in the same file.
fn jobs(named: &[String], places: &BTreeMap<&str, u32>) -> Result<(Vec<Vec<u8>>, Vec<u32>)> {
    let (mut ids, mut positions) = (Vec::new(), Vec::new());
    for job in named {
        match places.get(job.as_str()) {
            Some(place) => positions.push(*place),
            None => ids.push(convert::id(job).map_err(|error| {
                let more = if places.is_empty() { "" } else { "; nor is there a job of that name in the file" };
                CliError::usage(format!("{}{more}", error.message))
            })?),
        }
    }
    Ok((ids, positions))
}

/// What a task takes beside cores and GPUs, the disk among it.
fn with_disk(resources: &Resources, disk_gib: u32) -> Vec<v1::Resource> {
    let mut all = resources.clone();
    if disk_gib > 0 {
        all.insert(DISK_GIB.to_owned(), disk_gib);
    }
    v1::Resource::all(&all)
}

fn form(other: &Other, disk_gib: u32) -> Result<v1::Form> {
    let (gpus_e2, resources) = (gpus_e2(other.gpus)?, with_disk(&other.resources, disk_gib));
    Ok(v1::Form { cores: other.cores, gpus_e2, resources, weight: other.weight })
}

/// `fgemm:512,512,512,34`
fn drilling(text: &str) -> Result<v1::DrillRange> {
    let wrong = || CliError::usage(format!("{text:?}: write a kernel and its parameters, e.g. fgemm:512,512,512,34"));
    let (kernel, params) = text.split_once(':').ok_or_else(wrong)?;
    let params = params.split(',').map(|one| one.trim().parse().map_err(|_| wrong())).collect::<Result<_>>()?;
    Ok(v1::DrillRange { kernel: kernel.to_owned(), params })
}

/// Hundredths of GPUs.
fn gpus_e2(gpus: f64) -> Result<u32> {
    let parts = (gpus * f64::from(GPU_E2)).round();
    if !(0.0..=f64::from(GPUS_MAX * GPU_E2)).contains(&parts) || gpus > 0.0 && parts == 0.0 {
        return Err(CliError::usage(format!("a task takes 0.01 to {GPUS_MAX} GPUs, not {gpus}")));
    }
    Ok(parts as u32)
}

/// The text whose lines tasks are given.
fn each_line(file: &ArrayFile, base: &Path) -> Result<Option<String>> {
    let env = file.env.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let room = if file.runs_program() { Room::of(&file.command, env) } else { Room::ANY };
    // The standard input lies in no folder.
    let at = |path: &Path| if path == Path::new("-") { path.to_owned() } else { base.join(path) };
    let text = match (&file.each_line, &file.from_json) {
        (None, None) => return Ok(None),
        (Some(path), None) => lines::of_text(&at(path), room)?,
        (None, Some(path)) => lines::of_json(&at(path), room)?,
        (Some(_), Some(_)) => return Err(CliError::usage("give each_line or from_json, not both")),
    };
    if text.is_empty() {
        return Err(CliError::usage(lines::EMPTY));
    }
    Ok(Some(text))
}

#[cfg(test)]
mod tests;
