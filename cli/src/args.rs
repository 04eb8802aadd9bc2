//! The command line: every verb a person types.

mod account;
mod admin;
mod block;
mod cluster;
mod drill;
mod job;
mod machine;
mod market;
mod power;
mod predict;
mod proof;
mod shape;
mod share;
mod table;
mod train;
mod train_market;

pub(crate) use account::{AccountVerb, StatementArgs};
pub(crate) use admin::{AdminVerb, DeedArgs, LimitsArgs};
pub(crate) use block::{AuditBlockArgs, AuditorArgs, BlockPolicyArgs, BlockVerb, VerifyArgs};
pub(crate) use cluster::{ClusterVerb, EconomyArgs, InitArgs, SnapshotVerb};
pub(crate) use drill::{Device, DrillVerb};
pub(crate) use job::{AppendArgs, FetchArgs, ForegroundArgs, JobVerb, LogsArgs, OutputArgs, RunArgs};
pub(crate) use machine::{MachineVerb, RevokeArgs};
pub(crate) use market::{ListArgs, MarketVerb, OfferVerb, OrderArgs, OrderVerb};
pub(crate) use power::{PowerPolicyArgs, PowerVerb};
pub(crate) use predict::PredictArgs;
pub(crate) use proof::ProofVerb;
pub(crate) use shape::{read, wants_json};
pub(crate) use share::ShareArgs;
pub(crate) use table::TableArgs;
pub(crate) use train::{EXAMPLE_DATA, GenerateArgs, Method, Schedule, TrainArgs, TrainWishes};
pub(crate) use train_market::MarketWishes;

use crate::{duration::days, output::Format};
use clap::{Args, Parser, Subcommand};
use std::path::PathBuf;

/// Under what the options of every verb stand, behind its own.
const EVERYWHERE: &str = "Options of every command";

/// A decentralised computing market and job scheduler.
#[derive(Debug, Parser)]
#[command(name = "matrixai", version, about, max_term_width = 100)]
pub(crate) struct Cli {
    /// Coordinators to talk to, host:port separated by commas.
    #[arg(long, global = true, help_heading = EVERYWHERE, env = "MATRIXAI_CLUSTER", value_delimiter = ',', default_value = "127.0.0.1:7600")]
    pub(crate) cluster: Vec<String>,
    /// Key file of the account that signs.
    #[arg(long, global = true, help_heading = EVERYWHERE, env = "MATRIXAI_KEY", default_value = "account.key")]
    pub(crate) key: PathBuf,
    /// Whether the verb asks a cluster and none was named, and whether no key was.
    #[arg(skip)]
    pub(crate) unnamed: (bool, bool),
    /// How new what is read has to be: linearizable (everything acknowledged so far), bounded:MS (everything acknowledged so
    /// many milliseconds ago), or stale (whatever the coordinator that is asked has).
    #[arg(long, global = true, help_heading = EVERYWHERE, default_value = "linearizable", hide_short_help = true)]
    pub(crate) read: String,
    /// The cluster's CA (PEM): connections are TLS. Without it they are plaintext, and stay on this machine.
    #[arg(long, global = true, help_heading = EVERYWHERE, env = "MATRIXAI_TLS_CA", value_name = "FILE")]
    pub(crate) tls_ca: Option<PathBuf>,
    /// Add to this file a coordinator's signature on what became of each command. `auditor` holds them against the log.
    #[arg(long, global = true, help_heading = EVERYWHERE, env = "MATRIXAI_ACKNOWLEDGEMENTS", value_name = "FILE", hide_short_help = true)]
    pub(crate) acknowledgements: Option<PathBuf>,
    /// How results are printed; `json` prints one object on the last line.
    #[arg(long, global = true, help_heading = EVERYWHERE, value_enum, default_value = "table")]
    pub(crate) output: Format,
    /// Print all columns of tables whole, however narrow the terminal is.
    #[arg(long, global = true, help_heading = EVERYWHERE)]
    pub(crate) wide: bool,
    #[command(subcommand)]
    pub(crate) verb: Verb,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Start a whole cluster on this machine and train a model on it.
    Up(UpArgs),
    /// Train a language model on your texts or chats, or learn a column of a table.
    Train(Box<TrainArgs>),
    /// Let a language model answer or continue a prompt, on this machine.
    Generate(GenerateArgs),
    /// Run a program on whatever machine takes it, as if it ran here: it writes to this terminal, and gives its status.
    Run(Box<ForegroundArgs>),
    /// Your jobs that run or wait.
    Ps {
        /// Also those that are over.
        #[arg(short, long)]
        all: bool,
    },
    /// Where a job runs, and what it waits for.
    Show {
        /// The job: its id, the first digits of that, or its name.
        job: String,
    },
    /// What a job's tasks wrote, also while they run.
    Logs(LogsArgs),
    /// End jobs.
    Stop {
        /// The jobs: their ids, the first digits of those, or their names.
        #[arg(required = true, value_name = "JOB")]
        jobs: Vec<String>,
    },
    /// Write the files that a job has kept (`run --keep`) to a folder.
    Fetch(FetchArgs),
    /// Share this computer: install a worker that starts with it, and needs no key of yours.
    Share(ShareArgs),
    /// Run a coordinator.
    Coordinator(CoordinatorArgs),
    /// Run a worker, change the limit of a running one, or pause it.
    Worker(WorkerArgs),
    /// Found a cluster, see its health, change its members.
    #[command(subcommand)]
    Cluster(ClusterVerb),
    /// Change what the network's admins decide, and approve what others propose.
    #[command(subcommand)]
    Admin(AdminVerb),
    /// Make, show and use an account.
    #[command(subcommand)]
    Account(AccountVerb),
    /// Draw test money.
    Faucet {
        /// MAI to draw.
        #[arg(default_value = "100")]
        amount: String,
    },
    /// See your machines, and let them rest.
    #[command(subcommand, visible_alias = "node")]
    Machine(MachineVerb),
    /// Offer a machine for rent.
    #[command(subcommand)]
    Offer(OfferVerb),
    /// Order machines, and see what is ordered and rented.
    #[command(subcommand)]
    Order(OrderVerb),
    /// See machines, offers and trades.
    #[command(subcommand)]
    Market(MarketVerb),
    /// Who contributes how much computing power.
    #[command(subcommand)]
    Power(PowerVerb),
    /// Submit and follow jobs.
    #[command(subcommand)]
    Job(JobVerb),
    /// Say with a trained model what the label of each row of a table is.
    Predict(PredictArgs),
    /// Fetch the proof of a training, show it, and verify it offline.
    #[command(subcommand)]
    Proof(ProofVerb),
    /// Check that a block holds a training's receipt. Needs no cluster.
    Verify(VerifyArgs),
    /// Blocks, who wrote them, and what machines earn by them.
    #[command(subcommand)]
    Block(BlockVerb),
    /// Store and fetch files by SHA-256.
    #[command(subcommand)]
    Artifact(ArtifactVerb),
    /// Publish drilling and see its verdicts.
    #[command(subcommand)]
    Drill(DrillVerb),
    /// Rent, share and start jobs in your browser, with your own key file.
    Open {
        /// Only print the address of the pages.
        #[arg(long)]
        no_browser: bool,
        /// The port on 127.0.0.1; any free one if absent.
        #[arg(long, default_value_t = 0, hide_default_value = true)]
        port: u16,
    },
    /// Watch machines, jobs and events in the terminal.
    Top {
        /// Print one page and end.
        #[arg(long)]
        once: bool,
    },
    /// Check the whole log on this machine, or export what an auditor needs.
    Audit(AuditArgs),
    /// Follow the log without a vote, and prove it if coordinators change, drop or double an entry.
    Auditor(AuditorArgs),
    /// Make a certificate authority and certificates for coordinators.
    #[command(subcommand)]
    Certs(CertsVerb),
    /// Ask what became of a command that got no answer. It is done once at most, however often it is sent.
    Resend {
        /// The signed envelope that was printed (hex).
        envelope: String,
    },
    /// Print a shell's completion script.
    Completion {
        /// Which shell.
        shell: clap_complete::Shell,
    },
    /// What to do next here: what `matrixai` alone says on a terminal.
    #[command(hide = true)]
    Next,
    /// Write the pages for `man` into a folder, as packages do.
    #[command(hide = true)]
    Manual {
        /// The folder; it is made if there is none.
        folder: PathBuf,
    },
}

#[derive(Debug, Args)]
pub(crate) struct UpArgs {
    /// Cores of each worker, also parts of one; at least three [default: 1,0.5,0.25; for a language model 1,1,1].
    #[arg(long, value_delimiter = ',')]
    pub(crate) workers: Option<Vec<f64>>,
    /// Keep the cluster in this folder; another `up` on it goes on with its ledger.
    #[arg(long)]
    pub(crate) data: Option<PathBuf>,
    /// Train on this table (CSV, Parquet, .xlsx, .xls or .ods) instead of the digits.
    #[arg(long)]
    pub(crate) csv: Option<PathBuf>,
    /// The column of --csv that is learnt, by its name or its number; of integers without names it is the last.
    #[arg(long, value_name = "COLUMN", requires = "csv")]
    pub(crate) label: Option<String>,
    /// Run this job file instead of the shipped one.
    #[arg(long, conflicts_with = "csv")]
    pub(crate) job: Option<PathBuf>,
    /// Seed of the training.
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// Rounds of the training, instead of the job file's.
    #[arg(long)]
    pub(crate) rounds: Option<u32>,
    /// End after the receipt; status 0 only when all of it held.
    #[arg(long)]
    pub(crate) exit: bool,
}

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct CoordinatorArgs {
    #[command(subcommand)]
    pub(crate) verb: Option<CoordinatorVerb>,
    /// Configuration file (TOML); flags override it.
    #[arg(long)]
    pub(crate) config: Option<PathBuf>,
    /// Folder of this coordinator.
    #[arg(long)]
    pub(crate) data: Option<PathBuf>,
    /// Address of the gRPC server, host:port; port 0 picks one and keeps it.
    #[arg(long)]
    pub(crate) grpc: Option<String>,
    /// Address of the web server.
    #[arg(long)]
    pub(crate) web: Option<String>,
    /// Coordinators of the cluster to join, host:port separated by commas: fetches its genesis from one of them and
    /// waits until the admins add this coordinator. Needed at the first start only.
    #[arg(long, value_delimiter = ',')]
    pub(crate) join: Vec<String>,
    /// Coordinators that say at the start who the members are now, host:port separated by commas: for one that was away
    /// while those that it knows were replaced, and listens to nobody.
    #[arg(long, value_delimiter = ',')]
    pub(crate) introduce: Vec<String>,
    /// This coordinator's certificate (PEM).
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    pub(crate) tls_cert: Option<PathBuf>,
    /// Its private key (PEM).
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    pub(crate) tls_key: Option<PathBuf>,
    /// End when standard input closes.
    #[arg(long, hide = true)]
    pub(crate) exit_with_parent: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum CoordinatorVerb {
    /// Print every setting with its default, as a configuration file has it.
    Settings,
    /// Print the node key of a folder, made now if there is none: what its certificate names.
    Key {
        /// The coordinator's folder.
        #[arg(long)]
        data: PathBuf,
    },
}

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct WorkerArgs {
    #[command(subcommand)]
    pub(crate) verb: Option<WorkerVerb>,
    /// Coordinators to join, host:port separated by commas.
    #[arg(long, value_delimiter = ',')]
    pub(crate) join: Vec<String>,
    /// Configuration file (TOML); flags override it.
    #[arg(long)]
    pub(crate) config: Option<PathBuf>,
    /// Folder of this worker.
    #[arg(long)]
    pub(crate) data: Option<PathBuf>,
    /// Key file of the owner's account; needed at the first start, to enrol the machine.
    #[arg(long)]
    pub(crate) owner: Option<PathBuf>,
    /// Instead of that file, the account's id: the worker prints a link, and waits until its owner enrols it there or with `machine enrol`.
    #[arg(long, value_name = "ID", conflicts_with = "owner")]
    pub(crate) owner_account: Option<String>,
    /// 16 hex digits under which that account sees it waiting; made up if absent.
    #[arg(long, value_name = "HEX", conflicts_with = "owner")]
    pub(crate) invitation: Option<String>,
    /// Leave the terminal's session, and keep the file short that the log goes to.
    #[arg(long, hide = true)]
    pub(crate) detached: bool,
    /// Cores that drilling and trainings may use, also a part of one, such as 0.5; all if absent. Programs have --cores.
    #[arg(long)]
    pub(crate) cpu_limit: Option<f64>,
    /// Part of each GPU's time that drilling may use, above 0 and at most 1.
    #[arg(long)]
    pub(crate) gpu_limit: Option<f64>,
    /// Cores that programs of arrays may use together; all if absent.
    #[arg(long)]
    pub(crate) cores: Option<u32>,
    /// GPUs that programs of arrays may use: all, none, or numbers such as 0,2.
    #[arg(long)]
    pub(crate) task_gpus: Option<String>,
    /// What else programs of arrays may use, e.g. licence=2,radio=1; jobs ask for it by name.
    #[arg(long, value_name = "NAME=AMOUNT")]
    pub(crate) resources: Option<String>,
    /// Under which name or address others reach this machine, for gangs; the one that coordinators see if absent.
    #[arg(long)]
    pub(crate) host: Option<String>,
    /// Whose programs it runs: none, owner (the account that owns it) or renters (who rents it, or is lent it, too); none if absent.
    #[arg(long, value_parser = ["none", "owner", "renters"])]
    pub(crate) programs: Option<String>,
    /// Whose containers it runs: none, owner or renters; as --programs if absent.
    #[arg(long, value_parser = ["none", "owner", "renters"])]
    pub(crate) containers: Option<String>,
    /// Whose containers may reach the internet; the owner's if absent.
    #[arg(long, value_parser = ["none", "owner", "renters"])]
    pub(crate) internet: Option<String>,
    /// Where the machine stands, e.g. europe, for orders that ask for it; told at the enrolment.
    #[arg(long)]
    pub(crate) region: Option<String>,
    /// Serve /metrics for Prometheus there, e.g. 127.0.0.1:7690.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) metrics: Option<String>,
    /// End when standard input closes.
    #[arg(long, hide = true)]
    pub(crate) exit_with_parent: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum WorkerVerb {
    /// Print every setting with its default, as a configuration file has it.
    Settings,
    /// Change how many cores a running worker's drilling and trainings may use.
    Limit {
        /// The worker's folder.
        #[arg(long)]
        data: PathBuf,
        /// Cores, also a part of one, such as 0.5.
        limit: f64,
    },
    /// Be away until `resume`, also after a restart. What it runs has 30 s to end, while it computes only where nobody else wants to.
    Pause {
        /// The worker's folder.
        #[arg(long)]
        data: PathBuf,
        /// End it at once.
        #[arg(long)]
        now: bool,
    },
    /// Finish what it has and take nothing new until `resume`, also after a restart.
    Drain {
        /// The worker's folder.
        #[arg(long)]
        data: PathBuf,
    },
    /// Work again after `pause` or `drain`.
    Resume {
        /// The worker's folder.
        #[arg(long)]
        data: PathBuf,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum ArtifactVerb {
    /// Store a file; prints its SHA-256 once a quorum holds it on disk.
    Put { file: PathBuf },
    /// Fetch an artifact, checked against its hash.
    Get {
        /// Its hash, 64 hex digits.
        sha256: String,
        /// Where to write it; standard output if absent.
        #[arg(long)]
        to: Option<PathBuf>,
    },
}

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct AuditArgs {
    #[command(subcommand)]
    pub(crate) verb: Option<AuditVerb>,
    #[command(flatten)]
    pub(crate) replay: ReplayArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ReplayArgs {
    /// Where the replay begins: `genesis`, or a snapshot file (`cluster snapshot save`), which the log then has to vouch for. With an
    /// epoch (a number from 1 on) everything is replayed and checked from genesis too, and the report is of that epoch and
    /// later ones; from a snapshot taken then it is as much faster as it is shorter.
    #[arg(long)]
    pub(crate) from: Option<String>,
    /// Audit the folder of a stopped coordinator: its segments, then the rest of its log.
    #[arg(long, requires = "from")]
    pub(crate) data: Option<PathBuf>,
    /// Audit a folder of sealed segments alone.
    #[arg(long, requires_all = ["from", "genesis"], conflicts_with = "data")]
    pub(crate) segments: Option<PathBuf>,
    /// The genesis that the log must belong to, instead of that of the source.
    #[arg(long, requires = "from")]
    pub(crate) genesis: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum CertsVerb {
    /// Make a certificate authority: DIR/ca.pem, which everyone needs, and DIR/ca.key, which signs and stays here.
    Ca {
        /// Where it is kept.
        #[arg(long, default_value = "certs")]
        dir: PathBuf,
        /// Time for which it is valid.
        #[arg(long = "valid", alias = "days", value_name = "TIME", default_value = "3650d", value_parser = days)]
        days: u32,
    },
    /// Make a certificate for a coordinator, signed by the authority: DIR/node-….pem and DIR/node-….key.
    Node {
        /// Its node key (64 hex digits), from `matrixai coordinator key`.
        node_key: String,
        /// Host names and addresses under which it is reached.
        #[arg(long = "host", required = true, value_delimiter = ',')]
        hosts: Vec<String>,
        /// Where the authority is, and the certificate goes.
        #[arg(long, default_value = "certs")]
        dir: PathBuf,
        /// Time for which it is valid.
        #[arg(long = "valid", alias = "days", value_name = "TIME", default_value = "365d", value_parser = days)]
        days: u32,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum AuditVerb {
    /// Replay the log to the end of a block, and say who of those that signed it was right.
    Block(AuditBlockArgs),
    /// Write genesis, log, accounts, statements and jobs to a folder, for independent checks.
    Export {
        /// The folder; made if there is none.
        #[arg(long)]
        out: PathBuf,
    },
}
