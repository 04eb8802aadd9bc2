//! Arguments of the `job` subcommands and of `run`, `logs` and `fetch`.

use super::JobListArgs;
use clap::{
    ArgGroup, Args, Subcommand,
    builder::{PossibleValuesParser, TypedValueParser},
};
use matrixai_client::{
    array::{DEFAULT_CRASH_LIMIT, Layers, Network, ResourceVariant, Verify, parse_fuel},
    duration::{seconds, short_seconds, some_seconds},
    sizes::{gibibytes, mebibytes},
};
use matrixai_protocol::array::Resources;
use matrixai_tasks::parse_resources;
use std::path::PathBuf;

/// The first of the help headings that group the options of `run`.
const TASK_HEADING: &str = "Program and tasks";
const CONTAINER_HEADING: &str = "Image and packages";
const PLACEMENT_HEADING: &str = "Resources and placement";
const RENTAL_HEADING: &str = "Renting machines";
const VERIFICATION_HEADING: &str = "Verification";
const FILES_HEADING: &str = "Files";
const SCHEDULING_HEADING: &str = "Scheduling and time limits";

/// The options of `run` that do not fit a single task to which this command stays connected.
const NOT_INTERACTIVE: [&str; 9] =
    ["detach", "tasks", "indices", "each_line", "from_json", "gang", "open", "every", "retries"];

#[derive(Debug, Subcommand)]
pub(crate) enum JobCommand {
    /// Submit a program to run once or many times on your own and rented machines.
    Run(Box<RunArgs>),
    /// Keep a program running on as many machines as the parent process asks for. Python's executor uses this.
    #[command(hide = true)]
    Fleet(Box<RunArgs>),
    /// List the result of each task of an array job.
    Tasks {
        job: String,
        /// List only failed tasks.
        #[arg(long)]
        failed: bool,
        /// List tasks that are currently assigned to machines instead of finished ones.
        #[arg(long, conflicts_with = "failed")]
        running: bool,
    },
    /// Rerun the unsuccessful tasks of an array job as a new job with the same indices and inputs.
    Retry {
        job: String,
        /// Rent the best-value machine and spend at most this many MAI, like `run --budget`.
        #[arg(long, value_name = "MAI")]
        budget: Option<String>,
        /// Query that each verifier must match; by default that of the earlier job. 'true' allows
        /// any machine.
        #[arg(long, value_name = "QUERY", value_parser = clap::builder::NonEmptyStringValueParser::new())]
        verifiers: Option<String>,
        /// Refuse or fail a verified program that no machine can check, like `run --require-check`.
        #[arg(long)]
        require_check: bool,
        /// Wait until the job ends, and exit with status 0 only if every task succeeded.
        #[arg(long)]
        wait: bool,
    },
    /// Add tasks to a job submitted with `run --open`. Their indices continue from the last task.
    Append(AppendArgs),
    /// Print the output of an array job's tasks in index order, including the latest lines of
    /// running tasks.
    Output(OutputArgs),
    /// Download the output files (`run --keep`) of an array job, into one subdirectory per task if
    /// there are several.
    Fetch(FetchArgs),
    /// Delete the inputs, outputs, logs and checkpoints of jobs that have ended, on every coordinator.
    ///
    /// The data stays for as long as a job's pay can be disputed, or a listing or an open job needs it.
    /// If one of the jobs has not ended, the command acts like `job cancel` and deletes nothing.
    /// On a terminal, it asks first in both cases.
    Delete {
        /// Jobs, each by its name or its id.
        #[arg(required = true, value_name = "JOB")]
        jobs: Vec<String>,
        /// Do not ask for confirmation.
        #[arg(long, short)]
        yes: bool,
    },
    /// Give a detached or recurring job new presigned URLs for its buckets.
    RenewUrls {
        /// Job name or id.
        job: String,
    },
    /// Upload the data of a job file and submit it: a training job, an inference batch, an array
    /// job or a pipeline of array jobs.
    Submit {
        /// Job file (TOML). To train on a table or on texts without a job file, use
        /// `matrixai train`.
        file: PathBuf,
        /// Query that each machine must match, e.g. 'cores >= 8 && speed.fgemm > 40e9'; overrides
        /// the job file.
        #[arg(long = "where", value_name = "QUERY")]
        query: Option<String>,
        /// Query that each verifier must match; overrides the job file. By default verifiers must
        /// match the query of the job's machines, and 'true' allows any machine.
        #[arg(long, value_name = "QUERY", value_parser = clap::builder::NonEmptyStringValueParser::new())]
        verifiers: Option<String>,
        /// Wait until the job ends and print its receipt.
        #[arg(long)]
        wait: bool,
        /// Rent machines without asking for confirmation.
        #[arg(long, short)]
        yes: bool,
    },
    /// Let another account read the inputs and outputs of your private job and its retries, except
    /// secrets.
    Share {
        job: String,
        account: String,
        /// Revoke the account's access instead.
        #[arg(long)]
        end: bool,
    },
    /// Give an encrypted job's key to the machines that its trusted owners have added since it was submitted.
    Grant { job: String },
    /// Show a job's state and progress.
    #[command(visible_alias = "progress")]
    Status { job: String },
    /// Show where an array job runs, its position in the queue and what it is waiting for.
    Explain { job: String },
    /// Show what submitting a job file would do, without submitting it.
    Plan { file: PathBuf },
    /// Follow a job's progress until it ends.
    Watch {
        job: String,
        #[command(flatten)]
        tracking: super::TrackingArgs,
    },
    /// Print the history of a job's events since its submission.
    ///
    /// `job logs` prints the output of its tasks.
    Events { job: String },
    /// Print the output of a job's tasks, like `matrixai logs`.
    ///
    /// Without --task and --follow, the command acts like `job events` for a job that runs no
    /// program, and with --output json.
    Logs(LogsArgs),
    /// Hold array jobs: running tasks finish, but no new tasks start until `job release`.
    Hold {
        #[arg(required = true, value_name = "JOB")]
        jobs: Vec<String>,
    },
    /// Release held jobs, so that their tasks can start.
    Release {
        #[arg(required = true, value_name = "JOB")]
        jobs: Vec<String>,
    },
    /// Cancel your jobs.
    Cancel {
        #[arg(required = true, value_name = "JOB")]
        jobs: Vec<String>,
    },
    /// Print a job's receipt and, with --model, download the trained model.
    ///
    /// With --output json, the receipt of a closed job is signed by the coordinators, and
    /// `matrixai verify` checks it offline.
    Result {
        job: String,
        /// Write the model to this path as safetensors. For a language model, the command waits for
        /// it and writes a directory.
        #[arg(long)]
        model: Option<PathBuf>,
    },
    /// Check a job's results by recomputing them.
    ///
    /// A training job is retrained on this machine, and every checkpoint and the proof's Merkle
    /// root are compared. For an array job, other machines rerun a random sample of tasks and the
    /// outputs are compared.
    ///
    /// To check a saved model, batch or WASI receipt offline, use `matrixai proof verify`. To check
    /// the coordinators' signatures on a receipt, use `matrixai verify`.
    Verify {
        job: String,
        /// Number of tasks to rerun, for an array job.
        #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=1_000))]
        sample: u32,
    },
    /// List jobs, newest first.
    List(JobListArgs),
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("rents").multiple(true)), group(ArgGroup::new("limit")))]
#[command(group(ArgGroup::new("program").multiple(true).args(["command", "image"])))]
pub(crate) struct RunArgs {
    /// Name of the job, visible to everyone; by default the program's name, or `job` with --trust.
    #[arg(long, help_heading = TASK_HEADING)]
    pub(crate) name: Option<String>,
    /// Number of tasks. Each task gets an index, counted from 0, as {index} in the arguments and as
    /// MATRIXAI_INDEX in the environment; write {{index}} for a literal {index}. With --each-line
    /// or --from-json, only this many of the first entries are used.
    #[arg(short = 'n', long, help_heading = TASK_HEADING)]
    pub(crate) tasks: Option<u64>,
    /// Run tasks only for these indices, e.g. 3,7,100-199, or 0-99:4 for every fourth. As in
    /// Slurm, 0-15%4 also sets --max-running 4.
    #[arg(long, value_name = "LIST", conflicts_with = "tasks", help_heading = TASK_HEADING)]
    pub(crate) indices: Option<String>,
    /// Run one task per line of this file, including empty lines; - reads standard input. A task
    /// gets its line as {line} in the arguments and as MATRIXAI_LINE in the environment, which is
    /// safer in shell commands.
    #[arg(long, value_name = "FILE", help_heading = TASK_HEADING)]
    pub(crate) each_line: Option<PathBuf>,
    /// Run one task per element of the JSON array in this file; - reads standard input. {line} is
    /// the element: a string without its quotes, or any other value as JSON text.
    #[arg(long, value_name = "FILE", conflicts_with = "each_line", help_heading = TASK_HEADING)]
    pub(crate) from_json: Option<PathBuf>,
    /// Set an environment variable for the tasks; may be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_env_var, help_heading = TASK_HEADING)]
    pub(crate) env: Vec<(String, String)>,
    /// Pass this variable from your environment as a secret; may be repeated. Only the machines
    /// that run the job receive its value, which is replaced by *** in the output.
    #[arg(long, value_name = "NAME", help_heading = TASK_HEADING)]
    pub(crate) secret: Vec<String>,
    /// Let everyone read the job's command line, files and output. By default only you and the
    /// accounts named with `job share` can.
    #[arg(long, help_heading = TASK_HEADING)]
    pub(crate) public: bool,
    /// Encrypt the job so that the coordinators cannot read it, and use only the machines of these owners:
    /// `self`, full account ids or public keys, separated by commas. `none` overrides the context's default.
    #[arg(long, value_name = "OWNER", value_delimiter = ',', help_heading = TASK_HEADING)]
    pub(crate) trust: Vec<String>,
    /// Start all tasks together or not at all (gang scheduling). Tasks find each other through
    /// MATRIXAI_HOSTS. If one task fails or loses its machine, all restart.
    #[arg(long, conflicts_with_all = ["open", "indices"], help_heading = TASK_HEADING)]
    pub(crate) gang: bool,
    /// Network of a gang. With `private`, the tasks run in containers that reach each other behind
    /// any router. By default `host` is used where the machines reach each other and their owners
    /// allow it, and otherwise containers get a private network.
    #[arg(long, value_parser = network_parser(), requires = "gang", help_heading = TASK_HEADING)]
    pub(crate) network: Option<Network>,
    /// Fail the job after machines have been lost this many times while running the same tasks; 0
    /// means no limit.
    #[arg(long, value_name = "TIMES", default_value_t = DEFAULT_CRASH_LIMIT, help_heading = TASK_HEADING)]
    pub(crate) crash_limit: u32,
    /// Number of times to retry a failed task. `job output --failed` prints the output of the
    /// failed attempt.
    #[arg(long, default_value_t = 0, help_heading = TASK_HEADING)]
    pub(crate) retries: u32,
    /// Stop the job once this many tasks have failed; 0 means no limit.
    #[arg(long, visible_alias = "max-fails", default_value_t = 0, help_heading = TASK_HEADING)]
    pub(crate) stop_after_fails: u64,
    /// Keep the job open for more tasks (`job append`) until `job append --last`.
    #[arg(long, help_heading = TASK_HEADING)]
    pub(crate) open: bool,
    /// Run a drilling (benchmark) kernel for each index instead of a program, and print its seed
    /// and digest, e.g. fgemm:512,512,512,34.
    #[arg(long, value_name = "KERNEL:PARAMS", conflicts_with = "command", help_heading = TASK_HEADING)]
    pub(crate) drill: Option<String>,
    /// Run this WASI preview 1 module in the virtual machine, with the same result on every machine.
    /// The words after -- are its arguments. Rented machines are verified, and paid by fuel.
    #[arg(long, value_name = "MODULE", help_heading = VERIFICATION_HEADING)]
    pub(crate) wasm: Option<PathBuf>,
    /// Seed of the virtual machine's random numbers; the default is 0.
    #[arg(long, value_name = "N", help_heading = VERIFICATION_HEADING)]
    pub(crate) seed: Option<u64>,
    /// Fuel that each task may use in the virtual machine, about one unit for each instruction; the
    /// default is 1e13.
    #[arg(long, value_name = "UNITS", value_parser = parse_fuel, help_heading = VERIFICATION_HEADING)]
    pub(crate) fuel: Option<u64>,
    /// Have other machines rerun at least this share of the tasks, such as 0.2 or 20%; the default is
    /// 5%. A machine that is outvoted is not paid. The results appear when the job has ended.
    #[arg(long, value_name = "SHARE", num_args = 0..=1, default_missing_value = "5%", help_heading = VERIFICATION_HEADING)]
    pub(crate) verify: Option<Verify>,
    /// Count two decimal numbers in the results as equal if they differ by at most this much, such as
    /// 1e-6. For numbers above 1, the difference is relative.
    #[arg(long, value_name = "DIFFERENCE", help_heading = VERIFICATION_HEADING)]
    pub(crate) tolerance: Option<f64>,
    /// Query that each verifier must match; by default that of --where, because verifiers read the
    /// job's data. 'true' allows any machine.
    #[arg(long, value_name = "QUERY", value_parser = clap::builder::NonEmptyStringValueParser::new(), help_heading = VERIFICATION_HEADING)]
    pub(crate) verifiers: Option<String>,
    /// Refuse the job if no machine could rerun its tasks. A command that waits for the job also
    /// exits with status 1 if a sampled task found no verifier.
    #[arg(long, help_heading = VERIFICATION_HEADING)]
    pub(crate) require_check: bool,
    /// Run the tasks in this container image: a name such as python:3.12, a `docker save` archive,
    /// or an OCI directory. If a command is given, the current directory is uploaded too, except
    /// for files listed in .gitignore.
    #[arg(long, value_name = "IMAGE", conflicts_with = "drill", value_parser = clap::builder::NonEmptyStringValueParser::new(), help_heading = CONTAINER_HEADING)]
    pub(crate) image: Option<String>,
    /// Choose whether machines pull the image's layers from its registry or receive a copy with the
    /// job. By default, only public Docker Hub images are pulled.
    #[arg(long, value_name = "MODE", value_parser = layers_parser(), requires = "image", help_heading = CONTAINER_HEADING)]
    pub(crate) layers: Option<Layers>,
    /// Platform of the image: linux/amd64 (the default) or linux/arm64.
    #[arg(long, requires = "image", help_heading = CONTAINER_HEADING)]
    pub(crate) platform: Option<String>,
    /// Working directory in the container; overrides the image's.
    #[arg(long, value_name = "PATH", requires = "image", help_heading = CONTAINER_HEADING)]
    pub(crate) workdir: Option<String>,
    /// Program that receives the command as its arguments, instead of the image's entrypoint; ''
    /// for none. The image's default command is then ignored.
    #[arg(long, value_name = "PROGRAM", requires = "image", help_heading = CONTAINER_HEADING)]
    pub(crate) entrypoint: Option<String>,
    /// Install the Python packages of this requirements file once per machine, with or without an
    /// image. The current directory is uploaded too.
    #[arg(long, value_name = "FILE", help_heading = CONTAINER_HEADING)]
    pub(crate) requirements: Option<PathBuf>,
    /// Install the Python packages of pyproject.toml and uv.lock once per machine. The current
    /// directory is uploaded too.
    #[arg(long, conflicts_with = "requirements", help_heading = CONTAINER_HEADING)]
    pub(crate) uv: bool,
    /// Run the tasks in a container with internet access, on machines that allow it.
    #[arg(long, help_heading = CONTAINER_HEADING)]
    pub(crate) internet: bool,
    /// Do not upload the current directory.
    #[arg(long, help_heading = CONTAINER_HEADING)]
    pub(crate) no_folder: bool,
    /// CPU cores per task.
    #[arg(long, visible_alias = "cpus", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..), help_heading = PLACEMENT_HEADING)]
    pub(crate) cores: u32,
    /// GPUs per task, e.g. 2, or 0.25 for a quarter of one. A task sees only its own GPUs
    /// (CUDA_VISIBLE_DEVICES).
    #[arg(long, default_value_t = 0.0, value_parser = parse_gpus, help_heading = PLACEMENT_HEADING)]
    pub(crate) gpus: f64,
    /// Required memory of each GPU: a minimum such as 24GB or 24GB.., or a range such as
    /// 16GB..48GB. Implies one GPU per task unless --gpus is given.
    #[arg(long, value_name = "RANGE", help_heading = PLACEMENT_HEADING)]
    pub(crate) gpu_memory: Option<String>,
    /// Custom resources per task, which machines declare with `worker --resources`, e.g. licence=1.
    #[arg(long, value_name = "NAME=AMOUNT", default_value = "", value_parser = parse_resources, help_heading = PLACEMENT_HEADING)]
    pub(crate) resources: Resources,
    /// Alternative resource request for a task, e.g. cores=16,weight=2; may be repeated. Each
    /// machine runs the mix of alternatives with the highest total weight.
    #[arg(long = "or", value_name = "NAME=AMOUNT,...", value_parser = str::parse::<ResourceVariant>, help_heading = PLACEMENT_HEADING)]
    pub(crate) others: Vec<ResourceVariant>,
    /// Score of the main resource request relative to the --or alternatives, from 1 to 1000.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000), help_heading = PLACEMENT_HEADING)]
    pub(crate) weight: u32,
    /// Maximum number of this job's tasks that run at once on one machine; 0 means as many as fit.
    #[arg(long, value_name = "TASKS", default_value_t = 0, help_heading = PLACEMENT_HEADING)]
    pub(crate) per_machine: u32,
    /// Maximum number of this job's tasks that run at once on all machines; 0 means no limit.
    #[arg(long, value_name = "TASKS", default_value_t = 0, help_heading = PLACEMENT_HEADING)]
    pub(crate) max_running: u32,
    /// Pin each task to its own CPU cores, within one NUMA node if possible.
    #[arg(long, help_heading = PLACEMENT_HEADING)]
    pub(crate) pin: bool,
    /// Rank idle machines by this expression and use the highest first, e.g. 'speed.fgemm'.
    #[arg(long, value_name = "EXPRESSION", allow_hyphen_values = true, help_heading = PLACEMENT_HEADING)]
    pub(crate) prefer: Option<String>,
    /// Query that each machine must match, e.g. 'speed.fgemm > 40e9 && region == "europe"'.
    #[arg(long = "where", value_name = "QUERY", help_heading = PLACEMENT_HEADING)]
    pub(crate) query: Option<String>,
    /// Memory per task, e.g. 512MiB or 1.5GiB; a plain number means MiB. The amount is reserved,
    /// and enforced as a limit where the machine supports that.
    #[arg(long = "memory", visible_alias = "memory-mib", value_name = "SIZE", default_value = "0", value_parser = mebibytes, help_heading = PLACEMENT_HEADING)]
    pub(crate) memory_mib: u64,
    /// Free disk space per task, e.g. 100GiB; a plain number means GiB. It is enforced as a limit
    /// only in containers.
    #[arg(long = "disk", visible_alias = "disk-gib", value_name = "SIZE", default_value = "0", value_parser = gibibytes, help_heading = PLACEMENT_HEADING)]
    pub(crate) disk_gib: u32,
    /// How long an unreachable machine keeps its tasks before they are rescheduled, e.g. 30s or 1h,
    /// at most 1d [default: 5min]. With 0 they are rescheduled immediately.
    #[arg(long, value_name = "TIME", value_parser = short_seconds, help_heading = PLACEMENT_HEADING)]
    pub(crate) away: Option<u32>,
    /// Disable speculative execution, so that slow final tasks are never duplicated on a second
    /// machine. A task is rerun only after its machine has been unreachable for the --away time.
    #[arg(long = "no-speculation", visible_alias = "no-copies", help_heading = PLACEMENT_HEADING)]
    pub(crate) no_copies: bool,
    /// Rent the best-value machine, billed by the second, until the job ends or this many MAI are
    /// spent, including fees.
    #[arg(long, value_name = "MAI", groups = ["rents", "limit"], help_heading = RENTAL_HEADING)]
    pub(crate) budget: Option<String>,
    /// Rent this many machines until the job ends. Requires either --budget, or --price and
    /// --total.
    #[arg(long, value_name = "MACHINES", group = "rents", requires = "limit", help_heading = RENTAL_HEADING)]
    pub(crate) rent: Option<u32>,
    /// Maximum price per rented machine, in MAI per hour, or "market" for the current price at
    /// which enough machines are available.
    #[arg(long, requires = "rents", help_heading = RENTAL_HEADING)]
    pub(crate) price: Option<String>,
    /// Maximum total cost of the rented machines, in MAI, including fees.
    #[arg(long, group = "limit", requires_all = ["rent", "price"], help_heading = RENTAL_HEADING)]
    pub(crate) total: Option<String>,
    /// Maximum rental time per machine, e.g. 90s, 30min or 2h
    /// [default: 1h, or as long as the budget lasts].
    #[arg(long = "for", value_name = "TIME", value_parser = seconds, help_heading = RENTAL_HEADING)]
    pub(crate) for_s: Option<u64>,
    /// Rent machines without asking for confirmation.
    #[arg(long, short, help_heading = RENTAL_HEADING)]
    pub(crate) yes: bool,
    /// Upload a file or directory and place it in each task's working directory; may be repeated.
    /// Tasks on one machine share the same copy, so it is read-only outside containers; to modify
    /// it, copy it first (`cp data.db own.db`). Machines download s3://BUCKET/KEY, an object or a
    /// prefix, directly from your bucket. NAME=PATH places the input under another name.
    #[arg(long, value_name = "PATH", help_heading = FILES_HEADING)]
    pub(crate) input: Vec<PathBuf>,
    /// Do not read standard input. Otherwise `run` forwards piped input to a single foreground
    /// task, which would consume the input of a surrounding `while read` loop.
    #[arg(long, help_heading = FILES_HEADING)]
    pub(crate) no_stdin: bool,
    /// Save an output from each task's working directory: a file such as 'out/{index}.png', a whole
    /// directory, or a pattern such as '**/*.png'; may be repeated. A task fails if nothing
    /// matches.
    #[arg(long, value_name = "PATH", help_heading = FILES_HEADING)]
    pub(crate) keep: Vec<String>,
    /// Upload the outputs that --keep names to this prefix in your bucket, directly from the machines.
    #[arg(long, value_name = "s3://BUCKET/PREFIX", help_heading = FILES_HEADING)]
    pub(crate) upload_to: Option<String>,
    /// Time for which the machines' presigned bucket URLs are valid, at most 7d, which is the default.
    /// Temporary credentials have a default of 1h.
    #[arg(long, value_name = "TIME", value_parser = short_seconds, help_heading = FILES_HEADING)]
    pub(crate) url_lifetime: Option<u32>,
    /// Mount a volume in the tasks' containers; may be repeated. It is saved when the task ends. With
    /// :ro at the end it is read-only, and many tasks and jobs can share it.
    #[arg(long, value_name = "NAME:/PATH", help_heading = FILES_HEADING)]
    pub(crate) volume: Vec<matrixai_client::volumes::VolumeMount>,
    /// Checkpoint directory inside each task's working directory, whose files are uploaded while
    /// the task runs. If the task restarts, on any machine, the files are restored to
    /// $MATRIXAI_CHECKPOINT.
    #[arg(long, value_name = "DIR", requires = "program", help_heading = FILES_HEADING)]
    pub(crate) checkpoint: Option<String>,
    /// Start after this job has completed, and place the output files of all its tasks in each
    /// task's working directory; may be repeated.
    #[arg(long, value_name = "JOB", help_heading = FILES_HEADING)]
    pub(crate) files_of: Vec<String>,
    /// Pair tasks with those of this job, which must have the same number of tasks. Each task
    /// starts once the task with the same index has succeeded, and receives its output files.
    #[arg(long, value_name = "JOB", help_heading = FILES_HEADING)]
    pub(crate) each_of: Option<String>,
    /// Maximum run time per task, e.g. 90 (seconds), 1h30m or 01:30:00; 0 means no limit. The task
    /// then receives SIGTERM and has the --grace period to exit.
    #[arg(long = "time-limit", visible_alias = "time-limit-s", value_name = "TIME", default_value = "0", value_parser = short_seconds, help_heading = SCHEDULING_HEADING)]
    pub(crate) time_limit_s: u32,
    /// Stop the job if it has not completed within this time after submission, e.g. 90s, 30min or
    /// 2h.
    #[arg(long, value_name = "TIME", value_parser = some_seconds, help_heading = SCHEDULING_HEADING)]
    pub(crate) within: Option<u64>,
    /// Scheduling priority, from 0 to 1000. Jobs with a higher priority run first.
    #[arg(long, default_value_t = 0, help_heading = SCHEDULING_HEADING)]
    pub(crate) priority: u32,
    /// Start only after this job has completed; may be repeated.
    #[arg(long, value_name = "JOB", help_heading = SCHEDULING_HEADING)]
    pub(crate) after: Vec<String>,
    /// Required final state of the --after jobs. Output files (--files-of) are available only from
    /// completed jobs.
    #[arg(long, value_parser = ["completed", "failed", "any"], default_value = "completed", requires = "after", help_heading = SCHEDULING_HEADING)]
    pub(crate) after_ending: String,
    /// Submit the job on hold; it starts after `job release`.
    #[arg(long, help_heading = SCHEDULING_HEADING)]
    pub(crate) held: bool,
    /// Submit the job on a recurring schedule instead of now. The schedule is a cron expression in
    /// UTC (minute, hour, day, month, weekday), e.g. '30 3 * * mon-fri' or @daily. `job cancel`
    /// ends the schedule.
    #[arg(long, value_name = "CRON", conflicts_with_all = ["wait", "open"], value_parser = clap::builder::NonEmptyStringValueParser::new(), help_heading = SCHEDULING_HEADING)]
    pub(crate) every: Option<String>,
    /// If no machine is free, preempt tasks of your jobs with a lower --priority. Preempted tasks
    /// run again later.
    #[arg(long, help_heading = SCHEDULING_HEADING)]
    pub(crate) urgent: bool,
    /// Grace period between SIGTERM and the killing of a task, e.g. 30s or 10min. It applies at the
    /// time limit, on cancellation, at the --within deadline, on preemption and when the machine
    /// shuts down. More than 5min is granted only on preemption by an urgent job. Output written
    /// until then is saved.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = seconds, help_heading = SCHEDULING_HEADING)]
    pub(crate) grace: u64,
    /// Wait until the job ends, and exit with status 0 only if every task succeeded.
    #[arg(long, help_heading = SCHEDULING_HEADING)]
    pub(crate) wait: bool,
    /// Program to run and its arguments; in an image, they are passed to the entrypoint. If
    /// omitted, the image's default command runs. Without an image either, each task prints its
    /// input line or does nothing, which is useful for benchmarking the scheduler.
    #[arg(last = true)]
    pub(crate) command: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct ForegroundArgs {
    #[command(flatten)]
    pub(crate) run: RunArgs,
    /// Print the job id and exit immediately, leaving the job running.
    #[arg(short, long, help_heading = SCHEDULING_HEADING, conflicts_with = "wait")]
    pub(crate) detach: bool,
    /// Dry run: show where the job would run, what it would cost and which files would be uploaded.
    #[arg(long, help_heading = RENTAL_HEADING)]
    pub(crate) plan: bool,
    /// Forward a port on 127.0.0.1 to the first task while this command runs; the local port 0
    /// picks a free one. May be repeated.
    #[arg(long = "port", value_name = "LOCAL:REMOTE", conflicts_with_all = ["detach", "plan"])]
    pub(crate) ports: Vec<super::ssh::PortPair>,
    /// Connect this command's standard streams directly to a single task, as `ssh` does. The
    /// output is not stored, and the task ends if the connection does.
    #[arg(short, long, conflicts_with_all = NOT_INTERACTIVE)]
    pub(crate) interactive: bool,
    /// Give the task a terminal, as in `run -it --image ubuntu -- bash`; implies --interactive.
    #[arg(short, long, conflicts_with_all = NOT_INTERACTIVE)]
    pub(crate) tty: bool,
}

#[derive(Debug, Args)]
pub(crate) struct LogsArgs {
    /// Job id, a unique prefix of the id, or the job's name.
    pub(crate) job: String,
    /// Show only the task with this index.
    #[arg(long)]
    pub(crate) task: Option<u64>,
    /// Stream new output, one task after another, until the last task has ended.
    #[arg(short, long)]
    pub(crate) follow: bool,
}

#[derive(Debug, Args)]
pub(crate) struct AppendArgs {
    pub(crate) job: String,
    /// Number of tasks to add; with --each-line, one per line by default.
    #[arg(long)]
    pub(crate) tasks: Option<u32>,
    /// Add one task per line of this file; - reads standard input.
    #[arg(long, value_name = "FILE")]
    pub(crate) each_line: Option<PathBuf>,
    /// Close the job to further tasks, so that it completes once all its tasks have finished.
    #[arg(long)]
    pub(crate) last: bool,
}

#[derive(Debug, Args)]
pub(crate) struct OutputArgs {
    pub(crate) job: String,
    /// Show only the task with this index.
    #[arg(long)]
    pub(crate) task: Option<u64>,
    /// Print standard error instead of standard output.
    #[arg(long)]
    pub(crate) stderr: bool,
    /// For retried tasks, print the output of the last failed attempt (only its end, if it is
    /// long).
    #[arg(long, conflicts_with = "follow")]
    pub(crate) failed: bool,
    /// Stream new output, one task after another, until the last task has ended. Output that is
    /// written too fast to stream appears when its task ends.
    #[arg(short, long)]
    pub(crate) follow: bool,
}

#[derive(Debug, Args)]
pub(crate) struct FetchArgs {
    pub(crate) job: String,
    /// Destination directory; by default the current directory. Existing files are overwritten.
    #[arg(short = 'o', long, value_name = "DIR")]
    pub(crate) to: Option<PathBuf>,
    /// Download only the files of the task with this index.
    #[arg(long)]
    pub(crate) task: Option<u64>,
}

/// Parses a number of GPUs. Other schedulers take a model here too, so the error explains how to
/// choose one.
pub(super) fn parse_gpus(text: &str) -> Result<f64, String> {
    text.parse().map_err(|_| {
        let query = matrixai_platform::console::quote(r#"gpu_model == "A100-SXM4-80GB""#);
        format!(
            "expected a number such as 1 or 0.5. To choose a model, give its full name in a \
             query, as in --gpus 1 --where {query}"
        )
    })
}

fn parse_env_var(text: &str) -> Result<(String, String), String> {
    let parts = text.split_once('=').filter(|(name, _)| !name.is_empty());
    parts
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .ok_or_else(|| "expected NAME=VALUE".to_owned())
}

fn layers_parser() -> impl TypedValueParser<Value = Layers> {
    PossibleValuesParser::new(["pull", "copy"])
        .map(|how| if how == "pull" { Layers::Pull } else { Layers::Copy })
}

fn network_parser() -> impl TypedValueParser<Value = Network> {
    PossibleValuesParser::new(["host", "private"])
        .map(|name| if name == "host" { Network::Host } else { Network::Private })
}
