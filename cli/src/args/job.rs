//! What `job` takes.

use crate::{
    arrayfile::{self, CRASHES, Layers, Other},
    duration::{seconds, short_seconds, some_seconds},
    sizes::mebibytes,
};
use clap::{ArgGroup, Args, Subcommand};
use matrixai_protocol::array::Resources;
use matrixai_worker::config::parse_resources;
use std::path::PathBuf;

/// Under what the options of `run` stand.
const WHAT: &str = "What runs";
const CONTAINER: &str = "Image and packages";
const WHERE: &str = "Where";
const MONEY: &str = "Money";
const FILES: &str = "Files";
const WHEN: &str = "When";

#[derive(Debug, Subcommand)]
pub(crate) enum JobVerb {
    /// Run a program on your machines and those that you rent, once or many times.
    Run(Box<RunArgs>),
    /// What came of each task of an array.
    Tasks {
        job: String,
        /// Only those that failed.
        #[arg(long)]
        failed: bool,
        /// Those that machines have now, instead of those that are done.
        #[arg(long, conflicts_with = "failed")]
        running: bool,
    },
    /// Run again those tasks of an array that did not succeed, as a new job with the same indices, lines and files.
    Retry {
        job: String,
        /// Rent the best machine for the money, as `run --budget` does.
        #[arg(long, value_name = "MAI")]
        budget: Option<String>,
        /// Wait until it is closed; status 0 only when every task succeeded.
        #[arg(long)]
        wait: bool,
    },
    /// Add tasks to a job that was submitted with `run --open`; their indices go on from the last.
    Append(AppendArgs),
    /// What an array's tasks wrote, in order, and the newest lines of those that run.
    Output(OutputArgs),
    /// Write the files that an array's tasks have made (`run --keep`) to a folder; with several tasks into one folder for each.
    Fetch(FetchArgs),
    /// Upload a job's data and submit it: a training, an array, or several that follow each other.
    Submit {
        /// A job file (TOML). `matrixai train` takes a table or texts without one.
        file: PathBuf,
        /// What each machine must be, e.g. 'cores >= 8 && speed.fgemm > 40e9', instead of what the file says.
        #[arg(long = "where", value_name = "QUERY")]
        query: Option<String>,
        /// Wait until it is closed and print its receipt.
        #[arg(long)]
        wait: bool,
        /// Do not ask before machines are rented.
        #[arg(long, short)]
        yes: bool,
    },
    /// Let another account read what a private job of yours is given and makes, but for its secrets; also of its retries.
    Share {
        job: String,
        account: String,
        /// Not any more.
        #[arg(long)]
        end: bool,
    },
    /// Where a job is, and why.
    #[command(visible_alias = "progress")]
    Status { job: String },
    /// Where an array runs, how many are before it, and what it waits for.
    Explain { job: String },
    /// What submitting a file of arrays or a training on a table would do, without doing it.
    Plan { file: PathBuf },
    /// Follow a job until it is closed.
    Watch { job: String },
    /// What happened to a job, from its beginning.
    Logs { job: String },
    /// Let machines begin no more of arrays; what they have they finish.
    Hold {
        #[arg(required = true, value_name = "JOB")]
        jobs: Vec<String>,
    },
    /// Let them go on.
    Release {
        #[arg(required = true, value_name = "JOB")]
        jobs: Vec<String>,
    },
    /// End jobs of the signing account.
    Cancel {
        #[arg(required = true, value_name = "JOB")]
        jobs: Vec<String>,
    },
    /// The receipt; with --model also fetches the trained model.
    Result {
        job: String,
        /// Write the model here as safetensors; a language model is waited for, and is a folder.
        #[arg(long)]
        model: Option<PathBuf>,
    },
    /// Train the whole job again on this machine, and compare every checkpoint and the proof's root; or have others run a few tasks of a
    /// job of programs again, and compare what comes of them.
    Verify {
        job: String,
        /// Of programs: how many tasks are drawn.
        #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=1_000))]
        sample: u32,
    },
    /// Jobs, newest first.
    List {
        /// Only those of the signing account.
        #[arg(long)]
        mine: bool,
        /// Only those in this state.
        #[arg(long, value_parser = ["waiting", "held", "scheduled", "running", "completed", "seeding", "training", "challenging", "verifying", "settled", "failed", "cancelled", "expired", "rejected"])]
        state: Option<String>,
        /// So many of the newest are looked at.
        #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1_000))]
        limit: u32,
    },
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("rents").multiple(true)), group(ArgGroup::new("limit")))]
#[command(group(ArgGroup::new("program").multiple(true).args(["command", "image"])))]
pub(crate) struct RunArgs {
    /// Shown to everybody; the program's name if absent.
    #[arg(long, help_heading = WHAT)]
    pub(crate) name: Option<String>,
    /// How often it runs, with an index from 0 each: {index} in arguments, MATRIXAI_INDEX in the environment. ({{index}} leaves {index} to the
    /// program.) Of more lines or elements (--each-line, --from-json) it takes the first.
    #[arg(short = 'n', long, help_heading = WHAT)]
    pub(crate) tasks: Option<u64>,
    /// Runs for these indices only, e.g. 3,7,100-199, or 0-99:4 for every fourth.
    #[arg(long, value_name = "LIST", conflicts_with = "tasks", help_heading = WHAT)]
    pub(crate) indices: Option<String>,
    /// Runs once for each line of this file, also an empty one, or of the standard input (-): {line} in arguments, MATRIXAI_LINE in the
    /// environment, which is safer in a shell.
    #[arg(long, value_name = "FILE", help_heading = WHAT)]
    pub(crate) each_line: Option<PathBuf>,
    /// Runs once for each element of the JSON array in this file, or of the standard input (-): {line} is a string as it is, anything else
    /// as it is written.
    #[arg(long, value_name = "FILE", conflicts_with = "each_line", help_heading = WHAT)]
    pub(crate) from_json: Option<PathBuf>,
    /// A variable of its environment; may be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = variable, help_heading = WHAT)]
    pub(crate) env: Vec<(String, String)>,
    /// A variable whose value is taken from your environment, and given only to machines that run it; outputs have *** in its place. May be
    /// repeated.
    #[arg(long, value_name = "NAME", help_heading = WHAT)]
    pub(crate) secret: Vec<String>,
    /// Let everybody read its command line, its files and what it writes. Otherwise only you do, and whom you name (`job share`).
    #[arg(long, help_heading = WHAT)]
    pub(crate) public: bool,
    /// Run all its tasks at once or not at all; they find each other with MATRIXAI_HOSTS. If one fails or loses its machine, all begin anew.
    #[arg(long, conflicts_with_all = ["open", "indices"], help_heading = WHAT)]
    pub(crate) gang: bool,
    /// End the job when machines were lost so often while they ran the same tasks; 0: never.
    #[arg(long, value_name = "TIMES", default_value_t = CRASHES, help_heading = WHAT)]
    pub(crate) crash_limit: u32,
    /// How often a task that failed is tried again. `job output --failed` prints what it wrote before.
    #[arg(long, default_value_t = 0, help_heading = WHAT)]
    pub(crate) retries: u32,
    /// End the job when so many tasks have failed; 0: never.
    #[arg(long, visible_alias = "max-fails", default_value_t = 0, help_heading = WHAT)]
    pub(crate) stop_after_fails: u64,
    /// Take more tasks (`job append`) until the last ones are there.
    #[arg(long, help_heading = WHAT)]
    pub(crate) open: bool,
    /// Compute a kernel of drilling for each index instead of a program, and print its seed and digest; e.g. fgemm:512,512,512,34.
    #[arg(long, value_name = "KERNEL:PARAMS", conflicts_with = "command", help_heading = WHAT)]
    pub(crate) drill: Option<String>,
    /// Run it in a container image: a name such as python:3.12, an archive of `docker save`, or an OCI folder. With a command this folder goes
    /// along, without what .gitignore lists.
    #[arg(long, value_name = "IMAGE", conflicts_with = "drill", value_parser = clap::builder::NonEmptyStringValueParser::new(), help_heading = CONTAINER)]
    pub(crate) image: Option<String>,
    /// Whether machines pull the image's layers from its registry, or get a copy with the job; by default they pull public ones of Docker Hub.
    #[arg(long, value_name = "HOW", requires = "image", help_heading = CONTAINER)]
    pub(crate) layers: Option<Layers>,
    /// Which of the image's platforms: linux/amd64 (the default) or linux/arm64.
    #[arg(long, requires = "image", help_heading = CONTAINER)]
    pub(crate) platform: Option<String>,
    /// The working folder, instead of the image's.
    #[arg(long, value_name = "PATH", requires = "image", help_heading = CONTAINER)]
    pub(crate) workdir: Option<String>,
    /// The program that gets the command as its arguments, instead of the image's entrypoint; '' for none. The image's default command is
    /// then not used.
    #[arg(long, value_name = "PROGRAM", requires = "image", help_heading = CONTAINER)]
    pub(crate) entrypoint: Option<String>,
    /// Python packages that each machine installs once, with or without an image. This folder goes along.
    #[arg(long, value_name = "FILE", help_heading = CONTAINER)]
    pub(crate) requirements: Option<PathBuf>,
    /// The same with those of pyproject.toml and uv.lock.
    #[arg(long, conflicts_with = "requirements", help_heading = CONTAINER)]
    pub(crate) uv: bool,
    /// Run it in a container that reaches the internet, on machines that allow that.
    #[arg(long, help_heading = CONTAINER)]
    pub(crate) internet: bool,
    /// Do not take this folder along.
    #[arg(long, help_heading = CONTAINER)]
    pub(crate) no_folder: bool,
    /// Cores that a task takes.
    #[arg(long, visible_alias = "cpus", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..), help_heading = WHERE)]
    pub(crate) cores: u32,
    /// GPUs that a task takes, e.g. 2, or 0.25 for a quarter of one. It sees no others (CUDA_VISIBLE_DEVICES).
    #[arg(long, default_value_t = 0.0, help_heading = WHERE)]
    pub(crate) gpus: f64,
    /// Memory of each GPU: 24GB.. or 24GB for at least so much, or 16GB..48GB. Without --gpus a task takes one.
    #[arg(long, value_name = "RANGE", help_heading = WHERE)]
    pub(crate) gpu_memory: Option<String>,
    /// What else a task takes, of machines that have it (`worker --resources`), e.g. licence=1.
    #[arg(long, value_name = "NAME=AMOUNT", default_value = "", value_parser = parse_resources, help_heading = WHERE)]
    pub(crate) resources: Resources,
    /// What a task may take instead, e.g. cores=16,weight=2; may be repeated. A machine runs those that are worth most together.
    #[arg(long = "or", value_name = "NAME=AMOUNT,...", value_parser = arrayfile::other, help_heading = WHERE)]
    pub(crate) others: Vec<Other>,
    /// What a task is worth that takes the above, beside one in another form.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000), help_heading = WHERE)]
    pub(crate) weight: u32,
    /// Run at most so many of its tasks at once on one machine; 0: as many as there is room for.
    #[arg(long, value_name = "TASKS", default_value_t = 0, help_heading = WHERE)]
    pub(crate) per_machine: u32,
    /// Keep each task to cores of its own, of one NUMA node if that has enough.
    #[arg(long, help_heading = WHERE)]
    pub(crate) pin: bool,
    /// What it likes of machines without work, e.g. 'speed.fgemm'; the highest goes first.
    #[arg(long, value_name = "EXPRESSION", allow_hyphen_values = true, help_heading = WHERE)]
    pub(crate) prefer: Option<String>,
    /// What a machine must be, e.g. 'speed.fgemm > 40e9 && region == "europe"'.
    #[arg(long = "where", value_name = "QUERY", help_heading = WHERE)]
    pub(crate) query: Option<String>,
    /// Memory that a task needs, e.g. 512MiB or 2GiB; a number alone is MiB. Its machine has as much, and where the system can see to it, a task
    /// gets no more.
    #[arg(long, visible_alias = "memory", value_name = "SIZE", default_value = "0", value_parser = mebibytes, help_heading = WHERE)]
    pub(crate) memory_mib: u64,
    /// Free disk that a task needs, GiB; only in a container it can write no more.
    #[arg(long, value_name = "GIB", default_value_t = 0, help_heading = WHERE)]
    pub(crate) disk_gib: u32,
    /// How long a machine that has become unreachable keeps its tasks, e.g. 30s or 1h, at most 1d [default: 5min]. With 0 they run elsewhere at once.
    #[arg(long, value_name = "TIME", value_parser = short_seconds, help_heading = WHERE)]
    pub(crate) away: Option<u32>,
    /// Never run a task on two machines at once, also where the last ones are late. A task runs again only after its machine has been unreachable for --away.
    #[arg(long, help_heading = WHERE)]
    pub(crate) no_copies: bool,
    /// Rent the best machine for the money, by the second, until the job ends or so many MAI are spent, fees included.
    #[arg(long, value_name = "MAI", groups = ["rents", "limit"], help_heading = MONEY)]
    pub(crate) budget: Option<String>,
    /// Rent so many machines for it, and let them go when it is closed: with --budget, or with --price and --total.
    #[arg(long, value_name = "MACHINES", group = "rents", requires = "limit", help_heading = MONEY)]
    pub(crate) rent: Option<u32>,
    /// Highest price of such a machine, MAI per hour; "market": what as many as are wanted cost now.
    #[arg(long, requires = "rents", help_heading = MONEY)]
    pub(crate) price: Option<String>,
    /// Highest cost of all of them, fees included, MAI.
    #[arg(long, group = "limit", requires_all = ["rent", "price"], help_heading = MONEY)]
    pub(crate) total: Option<String>,
    /// Longest time for which each is rented, e.g. 90s, 30min or 2h [default: 1h, or what the budget lasts].
    #[arg(long = "for", value_name = "TIME", value_parser = seconds, help_heading = MONEY)]
    pub(crate) for_s: Option<u64>,
    /// Do not ask before machines are rented.
    #[arg(long, short, help_heading = MONEY)]
    pub(crate) yes: bool,
    /// A file or a folder that each task finds in its folder; may be repeated. All tasks of a machine share it, so outside containers it is
    /// read-only: a program that changes it copies it first (`cp data.db own.db`).
    #[arg(long, value_name = "PATH", help_heading = FILES)]
    pub(crate) input: Vec<PathBuf>,
    /// Do not read the standard input. Otherwise `run` forwards piped input to a single task in the foreground, which would consume the input
    /// of a surrounding `while read` loop.
    #[arg(long, help_heading = FILES)]
    pub(crate) no_stdin: bool,
    /// What is kept of each task's folder: a file, e.g. 'out/{index}.png', a folder with all that is in it, or a pattern such as '**/*.png'; may
    /// be repeated. A task that leaves nothing there has failed.
    #[arg(long, value_name = "PATH", help_heading = FILES)]
    pub(crate) keep: Vec<String>,
    /// A folder in each task's folder whose files are stored while it runs. If the task has to run again, on whatever machine, they are there again:
    /// in $MATRIXAI_CHECKPOINT.
    #[arg(long, value_name = "FOLDER", requires = "program", help_heading = FILES)]
    pub(crate) checkpoint: Option<String>,
    /// A job that must be completed before it begins, and whose tasks' files are in each task's folder; may be repeated.
    #[arg(long, value_name = "JOB", help_heading = FILES)]
    pub(crate) files_of: Vec<String>,
    /// A job with as many tasks: each begins once the one of its index there has succeeded, and finds that one's files.
    #[arg(long, value_name = "JOB", help_heading = FILES)]
    pub(crate) each_of: Option<String>,
    /// Longest time that a task may run, e.g. 90 (seconds), 30min or 2h; 0: no limit. Then it is told to end, and has --grace for that.
    #[arg(long, visible_alias = "time-limit", value_name = "TIME", default_value = "0", value_parser = short_seconds, help_heading = WHEN)]
    pub(crate) time_limit_s: u32,
    /// End the job if it is not completed so long after its submission, e.g. 90s, 30min or 2h.
    #[arg(long, value_name = "TIME", value_parser = some_seconds, help_heading = WHEN)]
    pub(crate) within: Option<u64>,
    /// Jobs of higher priority go first, at most 1000.
    #[arg(long, default_value_t = 0, help_heading = WHEN)]
    pub(crate) priority: u32,
    /// A job that must be completed before it begins; may be repeated.
    #[arg(long, value_name = "JOB", help_heading = WHEN)]
    pub(crate) after: Vec<String>,
    /// How the jobs of --after must have ended for it to begin; files are found (--files-of) only of completed ones.
    #[arg(long, value_parser = ["completed", "failed", "any"], default_value = "completed", requires = "after", help_heading = WHEN)]
    pub(crate) after_ending: String,
    /// Wait for `job release`.
    #[arg(long, help_heading = WHEN)]
    pub(crate) held: bool,
    /// Submit it again and again, not now: minute, hour, day, month and weekday in UTC as for cron, e.g. '30 3 * * mon-fri', or @daily.
    /// `job cancel` ends that.
    #[arg(long, value_name = "CRON", conflicts_with_all = ["wait", "open"], value_parser = clap::builder::NonEmptyStringValueParser::new(), help_heading = WHEN)]
    pub(crate) every: Option<String>,
    /// Where no machine is free, stop tasks of your jobs with a lower --priority; they run again later.
    #[arg(long, help_heading = WHEN)]
    pub(crate) urgent: bool,
    /// Notice that its tasks get (SIGTERM) before they are ended, e.g. 30s or 10min: at their time limit, when the job is cancelled or runs into
    /// --within, when others need the machine or it stops. More than 5min only for urgent jobs. What they have written by then is kept.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = seconds, help_heading = WHEN)]
    pub(crate) grace: u64,
    /// Wait until it is closed; status 0 only when every task succeeded.
    #[arg(long, help_heading = WHEN)]
    pub(crate) wait: bool,
    /// The program and its arguments; in an image they follow its entrypoint. None: the image's own, or else tasks write their lines, or do
    /// nothing, which measures the scheduler.
    #[arg(last = true)]
    pub(crate) command: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct ForegroundArgs {
    #[command(flatten)]
    pub(crate) run: RunArgs,
    /// Print the job's id and end at once; the job goes on.
    #[arg(short, long, help_heading = WHEN, conflicts_with = "wait")]
    pub(crate) detach: bool,
    /// Only say where it would run, what that costs and what goes along.
    #[arg(long, help_heading = MONEY)]
    pub(crate) plan: bool,
}

#[derive(Debug, Args)]
pub(crate) struct LogsArgs {
    /// The job: its id, the first digits of that, or its name.
    pub(crate) job: String,
    /// Only this task.
    #[arg(long)]
    pub(crate) task: Option<u64>,
    /// Go on as tasks write, one after the other, until the last has ended.
    #[arg(short, long)]
    pub(crate) follow: bool,
}

#[derive(Debug, Args)]
pub(crate) struct AppendArgs {
    pub(crate) job: String,
    /// How many; as many as there are lines if --each-line is given.
    #[arg(long)]
    pub(crate) tasks: Option<u32>,
    /// A line for each of them; - reads the standard input.
    #[arg(long, value_name = "FILE")]
    pub(crate) each_line: Option<PathBuf>,
    /// No more come: the job is completed once all its tasks are.
    #[arg(long)]
    pub(crate) last: bool,
}

#[derive(Debug, Args)]
pub(crate) struct OutputArgs {
    pub(crate) job: String,
    /// Only this one.
    #[arg(long)]
    pub(crate) task: Option<u64>,
    /// The standard error instead of the standard output.
    #[arg(long)]
    pub(crate) stderr: bool,
    /// Of tasks that were tried again what the last attempt wrote that failed, or the end of it.
    #[arg(long, conflicts_with = "follow")]
    pub(crate) failed: bool,
    /// Go on as tasks write, one after the other, until the last has ended. What one writes faster than it can be followed comes at its end.
    #[arg(short, long)]
    pub(crate) follow: bool,
}

#[derive(Debug, Args)]
pub(crate) struct FetchArgs {
    pub(crate) job: String,
    /// The folder; the present one if absent. Files that are there already are replaced.
    #[arg(short = 'o', long, value_name = "FOLDER")]
    pub(crate) to: Option<PathBuf>,
    /// Only those of this task.
    #[arg(long)]
    pub(crate) task: Option<u64>,
}

fn variable(text: &str) -> Result<(String, String), String> {
    let parts = text.split_once('=').filter(|(name, _)| !name.is_empty());
    parts.map(|(name, value)| (name.to_owned(), value.to_owned())).ok_or_else(|| "write NAME=VALUE".to_owned())
}
