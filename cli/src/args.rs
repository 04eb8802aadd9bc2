//! The command-line definition. The doc comments in this module and its submodules are the `--help`
//! texts.

mod access;
mod account;
mod admin;
mod audit;
mod block;
mod catalog;
mod certs;
mod cluster;
mod context;
mod coordinator;
mod description;
mod dispute;
mod drill;
mod gateway;
mod groups;
mod infer;
mod job;
mod listing;
mod machine;
mod market;
mod notify;
mod pool;
mod portal;
mod power;
mod predict;
mod proof;
#[cfg(test)]
mod quantity_tests;
mod relay;
mod rent;
mod reserve;
mod serve;
pub(crate) mod shape;
mod share;
mod spelling;
mod ssh;
mod storage;
mod table;
mod tracking;
mod train;
mod train_market;
mod train_rewards;
mod trust;
mod usage;
mod worker;

pub(crate) use access::{AccessCommand, Expiry, KeySourceArgs, TermsArgs};
pub(crate) use account::{AccountCommand, AutoWithdrawArgs, StatementArgs, WithdrawArgs};
pub(crate) use admin::{
    AdminCommand, BudgetsArgs, LimitsArgs, MoneyActionArgs, OversightCommand, RetirementArgs,
    RewardsArgs,
};
pub(crate) use audit::{AuditArgs, AuditCommand, ReplayArgs};
pub(crate) use block::{AuditBlockArgs, AuditorArgs, BlockCommand, BlockPolicyArgs, VerifyArgs};
pub(crate) use catalog::{BuyListingArgs, CatalogSubcommand, PublishListingArgs};
pub(crate) use certs::CertsCommand;
pub(crate) use cluster::{
    BackingArgs, BackupArgs, ClusterCommand, EconomyArgs, InitArgs, InviteArgs, RecoverArgs,
    ReplaceArgs, RestoreArgs, STORAGE_QUOTA_DEFAULT, SnapshotCommand,
};
pub(crate) use context::{ContextCommand, LoginArgs};
pub(crate) use dispute::{DisputeCommand, OpenDisputeArgs};
pub(crate) use drill::{Device, DrillCommand};
pub(crate) use gateway::{
    AddModelArgs, GatewayArgs, GatewayCommand, GatewayKeyCommand, KeyArgs, SetModelArgs,
};
pub(crate) use infer::{InferArgs, ModelMarketArgs};
pub(crate) use job::{
    AppendArgs, FetchArgs, ForegroundArgs, JobCommand, LogsArgs, OutputArgs, RunArgs,
};
pub(crate) use listing::{JobFilterArgs, JobListArgs, PsArgs};
pub(crate) use machine::{MachineCommand, RevokeArgs};
pub(crate) use market::{ListArgs, MarketCommand, OfferCommand, OrderArgs, OrderCommand};
pub(crate) use notify::NotifyCommand;
pub(crate) use pool::PoolCommand;
pub(crate) use portal::PortalCommand;
pub(crate) use power::{PowerCommand, PowerPolicyArgs};
pub(crate) use predict::PredictArgs;
pub(crate) use proof::ProofCommand;
pub(crate) use relay::RelayArgs;
pub(crate) use rent::RentArgs;
pub(crate) use reserve::{
    ApproveArgs, ChainUrl, DeployArgs, GuardianAction, PauseArgs, PayerArgs, ReserveCommand,
    SendArgs,
};
pub(crate) use serve::{ServeArgs, ServedModelArgs};
pub(crate) use share::ShareArgs;
pub(crate) use ssh::{PortArgs, PortPair, SshArgs, TaskArgs};
pub(crate) use storage::{StorageCommand, VolumeCommand};
pub(crate) use table::{TableArgs, date_order};
pub(crate) use tracking::TrackingArgs;
pub(crate) use train::{GenerateArgs, SyncArg, TrainArgs, TrainOptions};
pub(crate) use train_rewards::RewardArgs;
pub(crate) use trust::TrustArgs;
pub(crate) use usage::UsageArgs;
pub(crate) use worker::WorkerCommand;

use crate::output::Format;
use clap::{Args, Parser, Subcommand};
use std::path::PathBuf;

/// The help heading of the global options, which are listed after a subcommand's own options.
const GLOBAL_HEADING: &str = "Options of every command";

/// A decentralised computing market and job scheduler.
#[derive(Debug, Parser)]
#[command(name = "matrixai", version, about)]
pub(crate) struct Cli {
    /// Addresses of the coordinators to connect to, as comma-separated host:port pairs, or the name
    /// of a context that `login` has stored.
    #[arg(long, global = true, help_heading = GLOBAL_HEADING, env = "MATRIXAI_CLUSTER", value_delimiter = ',', default_value = "127.0.0.1:7600")]
    pub(crate) cluster: Vec<String>,
    /// Key file of the account that signs commands.
    #[arg(long, global = true, help_heading = GLOBAL_HEADING, env = "MATRIXAI_KEY", default_value = "account.key")]
    pub(crate) key: PathBuf,
    #[arg(skip)]
    pub(crate) defaulted: Defaulted,
    // An invalid query is a refusal with exit status 1, so the parser must not report it itself.
    #[arg(skip)]
    pub(crate) option_error: Option<matrixai_client::Error>,
    /// Read consistency: linearizable (sees every acknowledged write), bounded:MS (sees every write
    /// acknowledged at least MS milliseconds ago, e.g. bounded:500), or stale (whatever state the
    /// contacted coordinator has).
    #[arg(long, global = true, help_heading = GLOBAL_HEADING, default_value = "linearizable", hide_short_help = true)]
    pub(crate) read: String,
    /// CA certificate (PEM) of the cluster, which enables TLS. Without it, connections are
    /// plaintext and limited to this machine.
    #[arg(long, global = true, help_heading = GLOBAL_HEADING, env = "MATRIXAI_TLS_CA", value_name = "FILE")]
    pub(crate) tls_ca: Option<PathBuf>,
    /// Append a coordinator's signed acknowledgement of each command's outcome to this file.
    /// `auditor` checks these acknowledgements against the log.
    #[arg(long, global = true, help_heading = GLOBAL_HEADING, env = "MATRIXAI_ACKNOWLEDGEMENTS", value_name = "FILE", hide_short_help = true)]
    pub(crate) acknowledgements: Option<PathBuf>,
    /// Project to which new jobs, rentals and purchases are attributed. `usage`, `ps` and `job list` show only
    /// this project.
    #[arg(long, global = true, help_heading = GLOBAL_HEADING, env = "MATRIXAI_PROJECT", value_name = "NAME", hide_short_help = true)]
    pub(crate) project: Option<String>,
    /// Output format; `json` prints one JSON object on the last line.
    #[arg(long, global = true, help_heading = GLOBAL_HEADING, value_enum, default_value = "table")]
    pub(crate) output: Format,
    /// Print every table column in full, even if the terminal is too narrow.
    #[arg(long, global = true, help_heading = GLOBAL_HEADING)]
    pub(crate) wide: bool,
    #[command(subcommand)]
    pub(crate) verb: Subcommands,
}

/// The options that were not given, which a running `up` or a context may therefore supply.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Defaulted {
    pub(crate) cluster: bool,
    pub(crate) key: bool,
    /// Whether the subcommand connects to an existing cluster.
    pub(crate) needs_cluster: bool,
    /// Whether the subcommand needs an existing cluster, or the key of an account in one.
    pub(crate) uses_current_context: bool,
}

// Each subcommand also has a row in `args/description.rs`, which decides its place in the help.
#[derive(Debug, Subcommand)]
pub(crate) enum Subcommands {
    /// Start a complete local cluster and train a demo model on it.
    Up(UpArgs),
    /// Store a cluster and your key for all later commands.
    ///
    /// This command verifies the cluster by its fingerprint, and stores it as the current context
    /// in your configuration directory. It copies your key (--key, or account.key in this
    /// directory) or creates one, and opens an account for it. With --sso, it gets a short-lived key
    /// of your team instead.
    Login(LoginArgs),
    /// List, switch and remove the contexts that `login` has stored.
    #[command(subcommand)]
    Context(ContextCommand),
    /// Train or fine-tune a language model, or train a model on a table.
    Train(Box<TrainArgs>),
    /// Generate text from a prompt with a language model, on this machine.
    Generate(GenerateArgs),
    /// Answer a batch of requests to a language model, with a proof.
    ///
    /// Rented machines compute the answers and check a sample of each other's. A model that fits on
    /// no machine is split over several. The same command continues a batch that was interrupted.
    Infer(Box<InferArgs>),
    /// Serve a language model with the OpenAI API, from rented machines or from this one.
    ///
    /// The server prints its base URL and the names of its models, and runs until Ctrl-C. It offers
    /// chat completions, text completions and embeddings.
    Serve(Box<ServeArgs>),
    /// Run a lasting endpoint for several models and API keys, or manage one.
    ///
    /// Without a subcommand, the gateway serves the models and keys in its directory until Ctrl-C. The
    /// subcommands change that directory, and a running gateway follows at once.
    Gateway(Box<GatewayArgs>),
    /// Run a program on the cluster, stream its output and exit with its status.
    Run(Box<ForegroundArgs>),
    /// Rent a machine as a workspace, and open a shell in it.
    ///
    /// The workspace is a container that keeps running until you stop it, it has been idle for too
    /// long, or its budget is spent. `ssh` and `port` connect to it again.
    Rent(Box<RentArgs>),
    /// List your running and waiting jobs.
    Ps(PsArgs),
    /// Show where a job runs and what it is waiting for, or list your jobs.
    Show { job: Option<String> },
    /// Print the output of a job's tasks, including running ones.
    Logs(LogsArgs),
    /// Open a shell or run a command inside a running task.
    ///
    /// This works with any image, and the machine needs no open port. The command exits with the
    /// status of the remote shell or COMMAND. Only the job's owner can connect.
    Ssh(SshArgs),
    /// Forward local ports to a running task.
    ///
    /// The ports are opened on 127.0.0.1, until Ctrl-C or the end of the task.
    Port(PortArgs),
    /// Cancel jobs.
    ///
    /// For a workspace that keeps a directory, the command waits for the final save.
    Stop {
        /// Job ids, unique prefixes of the ids, or job names.
        #[arg(required = true, value_name = "JOB")]
        jobs: Vec<String>,
    },
    /// Download a job's output files (`run --keep`) or a workspace's kept directory.
    Fetch(FetchArgs),
    /// Share this computer: install a worker that starts automatically.
    ///
    /// The worker does not need your account's key.
    Share(ShareArgs),
    /// Run a coordinator.
    Coordinator(CoordinatorArgs),
    /// Run a worker, or pause, resume or limit a running one.
    Worker(Box<WorkerArgs>),
    /// Run a relay for shells, ports and gangs, apart from any coordinator.
    ///
    /// Coordinators use it instead of their own if their setting relay.address names it.
    Relay(RelayArgs),
    /// Bootstrap a cluster, check its health and change its members.
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Propose and approve changes to network settings (administrators).
    #[command(subcommand)]
    Admin(AdminCommand),
    /// Create an account, show its balance and transfer money.
    #[command(subcommand)]
    Account(AccountCommand),
    /// Give members of a team, or a CI system, limited keys for your account.
    #[command(subcommand)]
    Access(AccessCommand),
    /// Report the computing time, storage and money that jobs have used.
    ///
    /// The report includes free jobs, and work that is still running. Days are those of UTC.
    Usage(UsageArgs),
    /// Get e-mail or webhooks about jobs, budgets, rentals, machines and disputes.
    #[command(subcommand)]
    Notify(NotifyCommand),
    /// Run an organisation's service for single sign-on and notifications.
    #[command(subcommand)]
    Portal(PortalCommand),
    /// Operate the reserve contract of a backed network, and send its transactions.
    #[command(subcommand)]
    Reserve(ReserveCommand),
    /// Get free test money (test networks only).
    Faucet {
        /// Amount to request, in MAI (the network's currency).
        #[arg(default_value = "100")]
        amount: String,
    },
    /// List, enrol, drain and lend your machines.
    #[command(subcommand, visible_alias = "node")]
    Machine(MachineCommand),
    /// Offer a machine for rent.
    #[command(subcommand)]
    Offer(OfferCommand),
    /// Sell many owners' machines together, as a computing pool.
    #[command(subcommand)]
    Pool(PoolCommand),
    /// Order machines for rent, and manage your orders and rentals.
    #[command(subcommand)]
    Order(OrderCommand),
    /// Browse available machines, offers and past trades.
    #[command(subcommand)]
    Market(MarketCommand),
    /// Show what the coordinators store for you, and your quota.
    #[command(subcommand)]
    Storage(StorageCommand),
    /// Manage volumes, which are directories that outlive jobs and move between machines.
    #[command(subcommand)]
    Volume(VolumeCommand),
    /// Sell and buy models, data sets and applications.
    #[command(subcommand)]
    Catalog(CatalogSubcommand),
    /// Show the computing power that machines and accounts contribute.
    #[command(subcommand)]
    Power(PowerCommand),
    /// Submit and follow jobs.
    #[command(subcommand)]
    Job(JobCommand),
    /// Predict a label for each row of a table with a trained model.
    Predict(PredictArgs),
    /// Download, inspect and verify the proof of a training, a batch or a WASI program.
    #[command(subcommand)]
    Proof(ProofCommand),
    /// Challenge a wrong result, and follow the disputes that the coordinators decide.
    #[command(subcommand)]
    Dispute(DisputeCommand),
    /// Verify a job's receipt or an auditor's proof, offline.
    ///
    /// For a receipt, this checks the coordinators' signatures, and its block if it names one. For
    /// a proof written by `auditor` or `cluster evidence`, this checks that coordinators misbehaved.
    /// No cluster is needed.
    ///
    /// This command checks signatures and recomputes no training. To check the computation itself,
    /// use `proof verify` on a downloaded directory, or `job verify` on a job in the cluster.
    Verify(VerifyArgs),
    /// Inspect the log's blocks, their writers and block rewards.
    #[command(subcommand)]
    Block(BlockCommand),
    /// Upload and download files, addressed by their SHA-256.
    #[command(subcommand)]
    Artifact(ArtifactCommand),
    /// Publish drilling (verified benchmarking) and see its verdicts.
    #[command(subcommand)]
    Drill(DrillCommand),
    /// Open a local web interface to rent, share and run jobs with your key.
    Open {
        /// Print the address instead of opening a browser.
        #[arg(long)]
        no_browser: bool,
        /// Port to listen on at 127.0.0.1; by default any free port.
        #[arg(long, default_value_t = 0, hide_default_value = true)]
        port: u16,
    },
    /// Watch machines, jobs and events in the terminal.
    Top {
        /// Print one screen and exit.
        #[arg(long)]
        once: bool,
    },
    /// Replay and check the whole log locally, or export it for an audit.
    Audit(AuditArgs),
    /// Monitor the log and write proofs of coordinator misbehaviour.
    ///
    /// The auditor follows the replicated log without voting. It writes a proof if coordinators
    /// alter, drop or duplicate an entry; `verify` checks that proof.
    Auditor(AuditorArgs),
    /// Create a certificate authority and TLS certificates for coordinators.
    #[command(subcommand)]
    Certs(CertsCommand),
    /// Resend a command that got no reply, and print its outcome.
    ///
    /// Resending is safe: a command is executed at most once, however often it is sent.
    Resend {
        /// The signed command (envelope) that the failed invocation printed, in hex.
        envelope: String,
    },
    /// Print a shell's completion script.
    Completion {
        /// Shell to generate the script for.
        shell: clap_complete::Shell,
    },
    /// Suggest what to do next. Running `matrixai` without arguments on a terminal does the same.
    #[command(hide = true)]
    Next,
    /// Write the man pages to a directory, for packaging.
    #[command(hide = true)]
    Manual {
        /// Destination directory, created if it does not exist.
        folder: PathBuf,
    },
}

#[derive(Debug, Args)]
pub(crate) struct UpArgs {
    /// CPU cores of each worker, comma-separated; fractions are allowed and at least three workers
    /// are needed [default: 1,0.5,0.25; for a language model 1,1,1].
    #[arg(long, value_delimiter = ',')]
    pub(crate) workers: Option<Vec<f64>>,
    /// Store the cluster's data in this directory. Running `up` on it again continues with the same
    /// ledger, and runs a training job only with --job, --csv or --exit.
    #[arg(long)]
    pub(crate) data: Option<PathBuf>,
    /// Train on this table (CSV, Parquet, .xlsx, .xls or .ods) instead of the bundled handwritten
    /// digits.
    #[arg(long)]
    pub(crate) csv: Option<PathBuf>,
    /// Name or number of the --csv column to predict. For a headerless table of integers, the
    /// default is the last column.
    #[arg(long, value_name = "COLUMN", requires = "csv")]
    pub(crate) label: Option<String>,
    /// Run this job file instead of the bundled one.
    #[arg(long, conflicts_with = "csv")]
    pub(crate) job: Option<PathBuf>,
    /// Random seed of the training job.
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// Number of training rounds; overrides the job file.
    #[arg(long)]
    pub(crate) rounds: Option<u32>,
    /// Start 3F + 1 coordinators whose ledger stays correct if F of them are dishonest [default: 0,
    /// with three coordinators].
    #[arg(long, value_name = "F", value_parser = clap::value_parser!(u32).range(0..=4))]
    pub(crate) tolerate: Option<u32>,
    /// Exit after printing the receipt, with status 0 only if every check passed.
    #[arg(long)]
    pub(crate) exit: bool,
}

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct CoordinatorArgs {
    #[command(subcommand)]
    pub(crate) verb: Option<CoordinatorCommand>,
    /// Configuration file (TOML). Command-line options override its settings.
    #[arg(long)]
    pub(crate) config: Option<PathBuf>,
    /// Data directory of this coordinator.
    #[arg(long)]
    pub(crate) data: Option<PathBuf>,
    /// Listen address of the gRPC server, as host:port. Port 0 picks a free port and reuses it
    /// after restarts.
    #[arg(long)]
    pub(crate) grpc: Option<String>,
    /// Listen address of the web server, as host:port.
    #[arg(long)]
    pub(crate) web: Option<String>,
    /// Join an existing cluster through these coordinators (comma-separated host:port). The new
    /// coordinator fetches the genesis from one of them and waits until the administrators add it.
    /// Needed only at the first start.
    #[arg(long, value_delimiter = ',')]
    pub(crate) join: Vec<String>,
    /// Fetch the current member list from these coordinators at startup (comma-separated
    /// host:port). Use this when all members that this coordinator knows were replaced while it was
    /// offline, so that it rejects the current ones.
    #[arg(
        long = "members-from",
        visible_alias = "introduce",
        value_name = "ADDRESSES",
        value_delimiter = ','
    )]
    pub(crate) introduce: Vec<String>,
    /// TLS certificate of this coordinator (PEM).
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    pub(crate) tls_cert: Option<PathBuf>,
    /// Private key of the TLS certificate (PEM).
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    pub(crate) tls_key: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) access: Box<coordinator::AccessArgs>,
    /// Exit when standard input closes.
    #[arg(long, hide = true)]
    pub(crate) exit_with_parent: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum CoordinatorCommand {
    /// Print every setting with its default value, in configuration file format.
    Settings,
    /// Print the coordinator's node key, creating it if needed. `certs node` takes this key.
    Key {
        /// Data directory of the coordinator.
        #[arg(long)]
        data: PathBuf,
    },
}

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct WorkerArgs {
    #[command(subcommand)]
    pub(crate) verb: Option<WorkerCommand>,
    /// Coordinators to connect to: comma-separated host:port pairs, the ADDRESS#FINGERPRINT of
    /// `login`, or a context's name. By default, the worker uses the context that --cluster names,
    /// or the current one.
    #[arg(long, value_delimiter = ',')]
    pub(crate) join: Vec<String>,
    /// Configuration file (TOML). Command-line options override its settings.
    #[arg(long)]
    pub(crate) config: Option<PathBuf>,
    /// Data directory of this worker.
    #[arg(long)]
    pub(crate) data: Option<PathBuf>,
    /// Key file of the owner's account. Needed only at the first start, to enrol the machine. With
    /// a context, the default is the context's key.
    #[arg(long)]
    pub(crate) owner: Option<PathBuf>,
    /// Id of the owner's account, as an alternative to --owner. The worker prints a link and waits
    /// until the owner confirms the enrolment there or with `machine enrol`.
    #[arg(long, value_name = "ID", conflicts_with = "owner")]
    pub(crate) owner_account: Option<String>,
    /// Invitation code (16 hex digits) that identifies the pending enrolment to the owner; random
    /// by default.
    #[arg(long, value_name = "HEX", conflicts_with = "owner")]
    pub(crate) invitation: Option<String>,
    /// Detach from the terminal session and limit the size of the log file.
    #[arg(long, hide = true)]
    pub(crate) detached: bool,
    /// CPU cores that drilling (verified benchmarking), training and inference may use, e.g. 0.5;
    /// all by default. For programs, see --cores.
    #[arg(long)]
    pub(crate) cpu_limit: Option<f64>,
    /// Fraction of each GPU's time that drilling (benchmarks) and language models may use, from
    /// 0.01 to 1, e.g. 0.5.
    #[arg(long)]
    pub(crate) gpu_limit: Option<f64>,
    /// Device for language models: auto (the default), cpu, cuda:N, or all to make each GPU a
    /// machine of its own. A GPU is used only if it passes a self-test.
    #[arg(long, value_name = "DEVICE")]
    pub(crate) device: Option<String>,
    /// Total CPU cores that the tasks of array jobs may use; all by default.
    #[arg(long)]
    pub(crate) cores: Option<u32>,
    /// GPUs that the tasks of array jobs may use: all, none, or numbers such as 0,2, as nvidia-smi
    /// shows them.
    #[arg(long)]
    pub(crate) task_gpus: Option<String>,
    /// Custom resources that tasks can request by name, e.g. licence=2,radio=1.
    #[arg(long, value_name = "NAME=AMOUNT")]
    pub(crate) resources: Option<String>,
    /// Host name or address at which other machines of a gang job reach this one; by default the
    /// local address of the worker's connection to the coordinators.
    #[arg(long)]
    pub(crate) host: Option<String>,
    /// Accounts that may run programs outside containers: none (the default), owner, or renters
    /// (the owner, renters and borrowers).
    #[arg(long, value_parser = ["none", "owner", "renters"])]
    pub(crate) programs: Option<String>,
    /// Accounts that may run containers: none, owner or renters; by default the same as --programs.
    #[arg(long, value_parser = ["none", "owner", "renters"])]
    pub(crate) containers: Option<String>,
    /// Accounts whose containers may access the internet: none, owner (the default) or renters.
    #[arg(long, value_parser = ["none", "owner", "renters"])]
    pub(crate) internet: Option<String>,
    /// Region of the machine, e.g. europe, which orders can filter by. The region is recorded at
    /// enrolment.
    #[arg(long)]
    pub(crate) region: Option<String>,
    /// Serve Prometheus metrics at /metrics on this address, e.g. 127.0.0.1:7691.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) metrics: Option<String>,
    /// Exit when standard input closes.
    #[arg(long, hide = true)]
    pub(crate) exit_with_parent: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ArtifactCommand {
    /// Upload a file, and print its SHA-256 once a quorum of coordinators has stored it.
    Put { file: PathBuf },
    /// Download an artifact and verify it against its hash.
    Get {
        /// SHA-256 of the artifact, as 64 hex digits.
        sha256: String,
        /// Destination file; standard output by default.
        #[arg(long)]
        to: Option<PathBuf>,
    },
}
