//! The description of an array job, which is also the schema of its TOML job file.

use crate::{
    duration::{optional_short_time, short_time, some_time, time},
    quantity::deserialize_with,
    sizes::{in_gibibytes, in_mebibytes},
    text,
};
use matrixai_proto::v1;
use matrixai_protocol::array::{GangNetwork, Resources};
use serde::{Deserialize, Deserializer};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    str::FromStr,
};

/// The description of an array job, which runs one program once for each task index. The fields are
/// the keys of a job file.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ArraySpec {
    /// The job's name, which is visible to everyone. Other jobs in the same file refer to the job
    /// by this name.
    pub name: String,
    /// The number of tasks. The default is one per line of `each_line` or element of `from_json`,
    /// and otherwise 1.
    pub tasks: Option<u64>,
    /// The indices to run, instead of `tasks`, for example `"3,7,100-199"`, or `"0-99:4"` for every
    /// fourth.
    pub indices: Option<String>,
    /// A text file with one line per task, relative to the job file. A task receives its line as
    /// `{line}` and `MATRIXAI_LINE`.
    pub each_line: Option<PathBuf>,
    /// A JSON file, relative to the job file, that holds an array with one element per task. It is
    /// an alternative to `each_line`.
    pub from_json: Option<PathBuf>,
    /// The program and its arguments, in which `{index}` and `{line}` are substituted for each
    /// task.
    #[serde(default)]
    pub command: Vec<String>,
    /// A drilling (benchmark) kernel and its parameters to run instead of `command`, for example
    /// `"fgemm:512,512,512,34"`.
    pub drill: Option<String>,
    /// A WASI module to run in the virtual machine. `command` then holds only its arguments.
    pub wasm: Option<PathBuf>,
    /// The seed of the virtual machine's random numbers; the default is 0.
    pub seed: Option<u64>,
    /// The fuel that each task may use in the virtual machine; the default is 10^13.
    #[serde(default, deserialize_with = "fuel")]
    pub fuel: Option<u64>,
    /// Whether other machines rerun a sample of the tasks before results and pay are released.
    pub verify: Option<Verify>,
    /// The difference up to which two decimal numbers in the results of a rerun are equal, relative
    /// to the larger of their magnitudes and 1.
    pub tolerance: Option<f64>,
    /// A query that the machines must match that rerun the tasks. The default is `query`, and
    /// `"true"` admits any machine.
    pub verifiers: Option<String>,
    /// Whether the job is refused if no machine could rerun its tasks. After the job has ended,
    /// [`ensure_checked`](super::ensure_checked) tells whether one did.
    #[serde(default)]
    pub require_check: bool,
    /// Environment variables for the tasks, as a table of names and values.
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    /// Names of variables to pass as secrets. The values come from the submitter's environment and
    /// are sent only to machines that run the job.
    #[serde(default)]
    pub secrets: Vec<String>,
    /// Whether everyone may read the job's inputs and outputs, except its secrets. Jobs are private
    /// by default.
    #[serde(default)]
    pub public: bool,
    /// The owners whose machines may run the job: `self`, account ids or public keys. If there are any, the job is
    /// encrypted, and the coordinators cannot read it. Its `name` stays public.
    #[serde(default, deserialize_with = "owners")]
    pub trust: Vec<String>,
    /// The container image: a name in a registry, or an archive or OCI directory relative to the
    /// job file.
    pub image: Option<String>,
    /// How machines obtain the image's layers: `"pull"` from the registry, or `"copy"` with the
    /// job. By default only public Docker Hub images are pulled.
    pub layers: Option<Layers>,
    /// The platform of the container image: `"linux/amd64"` (the default) or `"linux/arm64"`.
    pub platform: Option<String>,
    /// The working directory in the container, as an absolute path. It overrides the image's.
    pub workdir: Option<String>,
    /// Replaces the container image's entrypoint and its default command.
    pub entrypoint: Option<Entrypoint>,
    /// Whether a job with a single task receives this process's standard input, which requires a
    /// bundle. Only a foreground `run` sets this; it is not a job file key.
    #[serde(skip)]
    pub offers_stdin: bool,
    /// The settings of a job whose only task waits for its owner to connect. This is not a job file
    /// key.
    #[serde(skip)]
    pub interaction: Option<v1::Interaction>,
    /// A requirements file whose Python packages each machine installs.
    pub requirements: Option<PathBuf>,
    /// Whether machines install the Python packages of `pyproject.toml` and `uv.lock`, instead of
    /// `requirements`.
    #[serde(default)]
    pub uv: bool,
    /// Whether the tasks run in containers with internet access.
    #[serde(default)]
    pub internet: bool,
    /// Whether to skip uploading the job file's directory, which is otherwise sent with an image or
    /// Python packages.
    #[serde(default)]
    pub no_folder: bool,
    /// Files and directories, relative to the job file, to place in each task's working directory.
    /// An entry that another job of the file lists in its `outputs` is taken from that job, which
    /// becomes a dependency. An `s3://` URL names an object or a prefix in a bucket. `NAME=SOURCE`
    /// places the source under another path.
    #[serde(default)]
    pub inputs: Vec<PathBuf>,
    /// An `s3://` prefix to which the machines upload the outputs, instead of storing them with the
    /// coordinators.
    pub upload_to: Option<String>,
    /// The time for which presigned URLs are valid, in seconds or as text such as `"12h"`. The default is
    /// 7 days, or an hour with temporary credentials.
    #[serde(default, deserialize_with = "optional_short_time")]
    pub url_lifetime: Option<u32>,
    /// The volumes to mount in the tasks' containers, each as `"NAME:/path"` or `"NAME:/path:ro"`.
    #[serde(default)]
    pub volumes: Vec<crate::volumes::VolumeMount>,
    /// The files, directories or patterns to save from each task's working directory. `keep` is an
    /// alias.
    #[serde(default, alias = "keep")]
    pub outputs: Vec<String>,
    /// A checkpoint directory inside each task's working directory. Its files are restored if the
    /// task restarts.
    #[serde(default)]
    pub checkpoint: String,
    /// Jobs that must complete first and whose output files are placed in each task's working
    /// directory, given as ids or as names of jobs in the same file.
    #[serde(default)]
    pub files_of: Vec<String>,
    /// A job with the same number of tasks, given as an id or a name in the same file. Each task
    /// starts after the task with the same index has succeeded, and receives its output files.
    pub each_of: Option<String>,
    /// The number of CPU cores per task. The default is 1.
    #[serde(default = "one")]
    pub cores: u32,
    /// The number of GPUs per task: a whole number, or a fraction of one GPU such as 0.25. The
    /// default is 0.
    #[serde(default)]
    pub gpus: f64,
    /// The required memory of each GPU, such as `"24GB.."` or `"16GB..48GB"`. It implies one GPU
    /// per task unless `gpus` is set.
    pub gpu_memory: Option<String>,
    /// Custom resources per task, by name, for example `{ licence = 1 }`.
    #[serde(default)]
    pub resources: Resources,
    /// Alternative resource requests for a task, for example `or = [{ cores = 16, weight = 2 }]`.
    #[serde(default, rename = "or")]
    pub others: Vec<ResourceVariant>,
    /// The score of the main resource request relative to the `or` alternatives. The default is 1.
    #[serde(default = "one")]
    pub weight: u32,
    /// The maximum number of tasks that run at once on one machine. The default, 0, means as many
    /// as fit.
    #[serde(default)]
    pub per_machine: u32,
    /// The maximum number of tasks that run at once on all machines. The default, 0, sets no limit.
    #[serde(default)]
    pub max_running: u32,
    /// Whether all tasks start together or not at all (gang scheduling).
    #[serde(default)]
    pub gang: bool,
    /// The network of a gang: `"host"`, or `"private"`, which runs the tasks in containers. By
    /// default the hosts' network is used where it works and is allowed, and otherwise a private
    /// one.
    pub network: Option<Network>,
    /// Whether each task is pinned to its own CPU cores.
    #[serde(default)]
    pub pin: bool,
    /// An expression that ranks idle machines, highest first, for example `"speed.fgemm"`.
    #[serde(default)]
    pub prefer: String,
    /// The time after submission at which an incomplete job is stopped, in seconds or as text such
    /// as `"2h"`. By default there is no deadline.
    #[serde(default, deserialize_with = "some_time")]
    pub within: u64,
    /// The job fails after machines have been lost this many times while running the same tasks.
    /// The default is 16, and 0 means no limit.
    #[serde(default = "crashes")]
    pub crash_limit: u32,
    /// A query that each machine must match, for example `where = "cores >= 8"`.
    #[serde(default, rename = "where")]
    pub query: String,
    /// Machines to rent until the job ends.
    pub rent: Option<RentalSpec>,
    /// The memory per task, in MiB or as text such as `"1.5GiB"`. The default, 0, reserves none.
    /// `memory` is an alias.
    #[serde(default, alias = "memory", deserialize_with = "in_mebibytes")]
    pub memory_mib: u64,
    /// The free disk space that each task needs, in GiB or as text such as `"1.5TB"`. `disk` is an
    /// alias.
    #[serde(default, alias = "disk", deserialize_with = "in_gibibytes")]
    pub disk_gib: u32,
    /// The maximum run time per task, in seconds or as text such as `"1h"`. The default, 0, means
    /// no limit. `time_limit` is an alias.
    #[serde(default, alias = "time_limit", deserialize_with = "short_time")]
    pub time_limit_s: u32,
    /// The number of times that a failed task is retried. The default is 0.
    #[serde(default)]
    pub retries: u32,
    /// The job stops once this many tasks have failed. The default, 0, means no limit. `max_fails`
    /// is an alias.
    #[serde(default, alias = "max_fails")]
    pub stop_after_fails: u64,
    /// The scheduling priority, from 0 (the default) to 1000. Jobs with a higher priority run
    /// first.
    #[serde(default)]
    pub priority: u32,
    /// Jobs that must end before this one starts, given as ids or as names of jobs in the same
    /// file.
    #[serde(default)]
    pub after: Vec<String>,
    /// The required final state of the `after` jobs: `"completed"` (the default), `"failed"` or
    /// `"any"`.
    #[serde(default)]
    pub after_ending: String,
    /// Whether the job is submitted on hold, so that it starts only after `job release`.
    #[serde(default)]
    pub held: bool,
    /// Whether speculative execution is disabled, so that no task runs on two machines at once.
    #[serde(default)]
    pub no_copies: bool,
    /// How long an unreachable machine keeps its tasks, in seconds or as text such as `"10min"`. If
    /// absent, the cluster's default applies.
    #[serde(default, deserialize_with = "optional_short_time")]
    pub away: Option<u32>,
    /// A cron schedule in UTC on which the job is submitted repeatedly, for example
    /// `"30 3 * * mon-fri"` or `"@daily"`.
    #[serde(default)]
    pub every: String,
    /// Whether the job accepts more tasks through `job append`.
    #[serde(default)]
    pub open: bool,
    /// Whether the job may preempt tasks of the account's jobs that have a lower priority.
    #[serde(default)]
    pub urgent: bool,
    /// The grace period between SIGTERM and the killing of a task, in seconds or as text such as
    /// `"2min"`. The default is 30 s.
    #[serde(default = "half_a_minute", deserialize_with = "time")]
    pub grace: u64,
}

impl ArraySpec {
    /// Describes a private job that runs `command` once on one core. The job is named after the
    /// program, and all other fields have the defaults of a job file.
    pub fn new(command: impl IntoIterator<Item = impl Into<String>>) -> Self {
        let command: Vec<String> = command.into_iter().map(Into::into).collect();
        // The struct's serde attributes are the only list of its defaults, so the defaults are
        // obtained by parsing a minimal file.
        let defaults = toml::from_str("name = ''").expect("every key except `name` is optional");
        Self { name: default_name(command.first().map_or("", String::as_str)), command, ..defaults }
    }

    pub(super) const fn runs_program(&self) -> bool {
        !self.command.is_empty() || self.image.is_some() || self.wasm.is_some()
    }

    /// Whether the job asks for reruns, which a job in the virtual machine gets anyway if it rents.
    pub(super) const fn asks_for_reruns(&self) -> bool {
        !matches!(self.verify, None | Some(Verify::Enabled(false)))
    }

    pub(super) const fn gang_network(&self) -> GangNetwork {
        if self.gang && !self.trust.is_empty() {
            return GangNetwork::Private;
        }
        match self.network {
            None => GangNetwork::Automatic,
            Some(Network::Host) => GangNetwork::Host,
            Some(Network::Private) => GangNetwork::Private,
        }
    }

    pub(super) const fn has_environment(&self) -> bool {
        self.uv || self.requirements.is_some()
    }
}

/// An alternative resource request for a task: one entry of `or`, with the keys `cores`, `gpus`,
/// `resources` and `weight`.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ResourceVariant {
    /// The number of CPU cores that a task needs in this variant. The default is 1.
    #[serde(default = "one")]
    pub cores: u32,
    /// The number of GPUs that a task needs in this variant, which may be a fraction of one.
    #[serde(default)]
    pub gpus: f64,
    /// The custom resources that a task needs in this variant, by name.
    #[serde(default)]
    pub resources: Resources,
    /// The score of this request relative to the others. The default is 1.
    #[serde(default = "one")]
    pub weight: u32,
}

/// Parses a list such as `cores=16,weight=2`. Names other than `cores`, `gpus` and `weight` are
/// custom resources.
impl FromStr for ResourceVariant {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut variant = Self { cores: 1, gpus: 0.0, resources: Resources::new(), weight: 1 };
        let mut names = BTreeSet::new();
        for part in text.split(',').map(str::trim) {
            let invalid = || {
                format!(
                    "{part:?}: expected comma-separated NAME=AMOUNT pairs, e.g. cores=16,weight=2"
                )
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
                    variant
                        .resources
                        .insert(name.to_owned(), amount.parse().map_err(|_| invalid())?);
                }
            }
        }
        Ok(variant)
    }
}

/// The request to verify a program by reruns.
#[derive(Debug, Clone, Copy, PartialEq, Deserialize)]
#[serde(untagged, expecting = "expected true, false, or a share such as 0.05 or \"5%\"")]
pub enum Verify {
    /// Whether the default share of the tasks is rerun.
    Enabled(bool),
    /// The lowest share of the tasks that is rerun, from 0.01 to 1.
    Share(#[serde(deserialize_with = "share")] f64),
}

impl FromStr for Verify {
    type Err = &'static str;

    /// Parses a share such as `0.05` or `5%`.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        parse_share(text).map(Self::Share)
    }
}

fn parse_share(text: &str) -> Result<f64, &'static str> {
    let (number, unit) = text.strip_suffix('%').map_or((text, 1.0), |number| (number, 100.0));
    let number: f64 = number.trim().parse().map_err(|_| "expected a share such as 0.05 or 5%")?;
    Ok(number / unit)
}

/// Parses an amount of fuel, such as `5000000` or `2.5e12`.
///
/// # Errors
/// Fails unless the text is a whole number that fits into 64 bits.
pub fn parse_fuel(text: &str) -> Result<u64, &'static str> {
    let is_whole = |number: &f64| number.fract() == 0.0 && (0.0..u64::MAX as f64).contains(number);
    let scientific = || text.parse().ok().filter(is_whole).map(|number: f64| number as u64);
    text.parse().ok().or_else(scientific).ok_or("expected a whole number such as 5000000 or 1e12")
}

fn share<'de, D: Deserializer<'de>>(from: D) -> Result<f64, D::Error> {
    deserialize_with(from, parse_share)
}

/// Refuses an empty list, which would silently leave a job unencrypted.
fn owners<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    let owners = Vec::deserialize(from)?;
    if owners.is_empty() {
        return Err(serde::de::Error::custom(
            "`trust` needs at least one owner: leave it out to run without encryption",
        ));
    }
    Ok(owners)
}

fn fuel<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    deserialize_with(from, parse_fuel).map(Some)
}

const fn one() -> u32 {
    1
}

/// The price limit that stands for the market price at the time of submission.
pub const MARKET_PRICE: &str = "market";

/// The default for how often machines may be lost while running the same tasks before the job
/// fails.
pub const DEFAULT_CRASH_LIMIT: u32 = 16;

const fn crashes() -> u32 {
    DEFAULT_CRASH_LIMIT
}

const fn half_a_minute() -> u64 {
    30
}

/// The value of a machine's `programs` or `containers` policy that lets renters run their work.
pub const RENTERS: &str = "renters";

/// How the layers of a job's container image reach the machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Layers {
    /// Machines pull the layers from the container image's registry.
    Pull,
    /// The container image's layers are uploaded with the job.
    Copy,
}

/// The network over which the tasks of a gang reach each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Network {
    /// The tasks use their machines' own networks.
    Host,
    /// The tasks' containers get a network of their own, which works behind any router.
    Private,
}

/// An entrypoint override: a program, or in a job file also a program with leading arguments. An
/// empty value removes the image's entrypoint.
#[derive(Debug, Clone, Deserialize)]
#[serde(untagged, expecting = "a program, or a list of a program and its arguments")]
pub enum Entrypoint {
    /// A container entrypoint that is a program without arguments.
    Program(String),
    /// A container entrypoint that is a program with its leading arguments.
    Words(Vec<String>),
}

impl Entrypoint {
    pub(super) fn words(&self) -> Vec<String> {
        let words = match self {
            Self::Program(program) => std::slice::from_ref(program),
            Self::Words(words) => words.as_slice(),
        };
        if words == [""] { Vec::new() } else { words.to_vec() }
    }
}

/// The `rent` table of a job file: machines to rent for the job. It needs either `price` and
/// `total`, or `budget`.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RentalSpec {
    /// The number of machines to rent. The default is 1.
    #[serde(default = "one")]
    pub machines: u32,
    /// The maximum price per machine, in MAI per hour, or `"market"` for the current price.
    pub price: Option<String>,
    /// The maximum total cost of the rental, in the currency MAI, including fees.
    pub total: Option<String>,
    /// A budget in MAI, instead of `total`: the best-value machines are rented for as long as it
    /// lasts.
    pub budget: Option<String>,
    /// The maximum rental time per machine, in seconds or as text such as `"2h"`. The default is
    /// one hour, or as long as the budget lasts.
    #[serde(rename = "for", default, deserialize_with = "given_time")]
    pub for_s: Option<u64>,
}

impl RentalSpec {
    /// Rents the best-value machine until the job ends or `budget`, in decimal MAI, is spent.
    pub fn with_budget(budget: impl Into<String>) -> Self {
        Self { machines: 1, price: None, total: None, budget: Some(budget.into()), for_s: None }
    }
}

fn given_time<'de, D: Deserializer<'de>>(from: D) -> std::result::Result<Option<u64>, D::Error> {
    some_time(from).map(Some)
}

/// Whether a job's order for machines was derived from a spending budget.
pub fn is_budget(order: &v1::PlaceOrder) -> bool {
    order.prefer == BEST_VALUE
}

/// The expression that ranks offers when a job rents on a budget. It prefers the most benchmark
/// speed per price.
pub(super) const BEST_VALUE: &str = "speed.fgemm / price";

/// The fallback name of a job whose program yields no usable name.
const UNNAMED: &str = "job";

/// Derives a job name from its program. Names are public, so anything but a plain word is not used:
/// it might be a shell script that contains tokens.
fn default_name(program: &str) -> String {
    let plain = program.chars().all(|letter| letter.is_alphanumeric() || "._-+/".contains(letter));
    let name = program.trim_end_matches('/').rsplit('/').next().filter(|_| plain);
    text::job_name(name.unwrap_or_default(), UNNAMED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unnamed_job_is_named_after_its_program() {
        assert_eq!(
            ["./bin/render", "", "a/", "/", "a\nb"].map(default_name),
            ["render", "job", "a", "job", "job"]
        );
        assert_eq!(
            ["curl -u me:word host/path", "TOKEN=word", "https://host/word"].map(default_name),
            ["job"; 3]
        );
        assert_eq!(default_name(&"\u{448}".repeat(40)), "\u{448}".repeat(32));
        assert_eq!(default_name(&format!("a{}", "\u{448}".repeat(40))).len(), 63);
    }

    #[test]
    fn a_new_spec_has_the_defaults_of_a_job_file() {
        let spec = ArraySpec::new(["./bin/render", "{index}"]);
        assert_eq!((spec.name.as_str(), spec.command.len(), spec.public), ("render", 2, false));
        assert_eq!((spec.cores, spec.weight, spec.grace, spec.crash_limit), (1, 1, 30, 16));
    }
}
