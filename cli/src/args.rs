//! The command line: every verb a person types.

mod account;
mod admin;
mod drill;
mod job;
mod machine;
mod market;
mod power;
mod predict;
mod proof;
mod shape;
mod train;
mod train_market;

pub(crate) use account::{AccountVerb, StatementArgs};
pub(crate) use admin::{AdminVerb, DeedArgs, LimitsArgs};
pub(crate) use drill::{Device, DrillVerb};
pub(crate) use job::{AppendArgs, FetchArgs, ForegroundArgs, JobVerb, LogsArgs, OutputArgs, RunArgs};
pub(crate) use machine::{MachineVerb, RevokeArgs};
pub(crate) use market::{ListArgs, MarketVerb, OfferVerb, OrderArgs, OrderVerb};
pub(crate) use power::{PowerPolicyArgs, PowerVerb};
pub(crate) use predict::PredictArgs;
pub(crate) use proof::ProofVerb;
pub(crate) use shape::{read, wants_json};
pub(crate) use train::{EXAMPLE_DATA, GenerateArgs, Method, Schedule, TrainArgs, TrainWishes};
pub(crate) use train_market::MarketWishes;

use crate::{
    duration::{days, milliseconds, seconds},
    output::Format,
};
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
    /// Store and fetch files by SHA-256.
    #[command(subcommand)]
    Artifact(ArtifactVerb),
    /// Publish drilling and see its verdicts.
    #[command(subcommand)]
    Drill(DrillVerb),
    /// Watch machines, jobs and events in the terminal.
    Top {
        /// Print one page and end.
        #[arg(long)]
        once: bool,
    },
    /// Check the whole log on this machine, or export what an auditor needs.
    Audit(AuditArgs),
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
pub(crate) enum ClusterVerb {
    /// Found a cluster on running coordinators that are part of none: those of --cluster.
    Init(Box<InitArgs>),
    /// Members, leader, log positions and attested state roots.
    Status,
    /// Where all money came from and went, the budgets, and what the next epoch emits.
    Economy {
        /// Look up what admins did under an external reference.
        #[arg(long)]
        reference: Option<String>,
    },
    /// Back up the state, look at a backup, begin again from one.
    #[command(subcommand)]
    Snapshot(SnapshotVerb),
    /// Have a coordinator join as a learner: it copies the log and has no vote.
    Add {
        /// As its ready line shows it: NODE_KEY@GRPC_ADDRESS@WEB_ADDRESS.
        node: String,
    },
    /// Have a learner become a voter once it has caught up.
    Promote {
        /// Its number.
        node: u64,
    },
    /// Have a coordinator leave for good; its number and key never come back.
    Remove {
        /// Its number.
        node: u64,
    },
    /// Tell everybody that a coordinator has moved.
    Move {
        /// Its number.
        node: u64,
        /// host:port of its gRPC server.
        grpc: String,
        /// host:port of its web server.
        web: String,
    },
    /// Have the leader hand its office to another voter.
    TransferLeader {
        /// Its number.
        node: u64,
    },
    /// The event feed, live.
    Watch {
        /// First log index wanted; 0 starts now.
        #[arg(long, default_value_t = 0)]
        from: u64,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotVerb {
    /// Have a coordinator write a snapshot of now, and keep it here. It holds everything acknowledged before.
    Save {
        /// File to write; it must not be there yet.
        file: PathBuf,
        /// Replace the file.
        #[arg(long)]
        force: bool,
    },
    /// Check a snapshot's checksums and the root of its state, and say what is in it.
    Inspect {
        /// The snapshot.
        file: PathBuf,
    },
    /// Make a data folder in which a member begins again from a snapshot, when a majority's disks are gone: whatever was
    /// decided after the snapshot is lost. Do it for every member that is to come back, from the same file, each
    /// with its own old node key; members with a later log must stay off.
    Restore {
        /// The snapshot.
        file: PathBuf,
        /// Folder to make; must be new or empty.
        #[arg(long)]
        data: PathBuf,
        /// The member's node key: `node.key` of its lost data folder.
        #[arg(long)]
        node_key: PathBuf,
        /// Say that no majority of the members lives, and that later entries are given up.
        #[arg(long)]
        lose_later_entries: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    /// Instead of those of --cluster, a coordinator as its ready line shows it: NODE_KEY@GRPC_ADDRESS@WEB_ADDRESS. Once for each.
    #[arg(long = "node", value_name = "NODE")]
    pub(crate) nodes: Vec<String>,
    /// Copies of the founding keys of coordinators on other machines (their ready lines name the files), or - for standard input
    /// with one a line. Those of this machine are read where they are.
    #[arg(long = "founding-key", value_name = "FILE")]
    pub(crate) founding_keys: Vec<PathBuf>,
    /// Public key (hex) of an account that is an administrator from the start, once for each; that of --key if absent.
    #[arg(long = "admin", value_name = "PUBLIC_KEY")]
    pub(crate) admins: Vec<String>,
    /// Name of the network.
    #[arg(long, default_value = "matrixai")]
    pub(crate) network: String,
    /// Flag it as a test network: money from a faucet, without value.
    #[arg(long)]
    pub(crate) test: bool,
    /// Fee on what is paid, in basis points.
    #[arg(long, default_value_t = 100)]
    pub(crate) fee_bp: u32,
    /// Time between two beats of the beacon, e.g. 200ms or 1s.
    #[arg(long = "beat", alias = "beat-ms", value_name = "TIME", default_value = "1s", value_parser = milliseconds)]
    pub(crate) beat_ms: u64,
    /// How many administrators must approve a change.
    #[arg(long, default_value_t = 1)]
    pub(crate) admin_threshold: u32,
    /// MAI that every account must keep.
    #[arg(long, default_value = "0")]
    pub(crate) minimum_balance: String,
    /// MAI that each machine deposits which is offered: out of half of what it earns, as far as its owner has no money. Burned where it lies.
    #[arg(long, default_value = "5")]
    pub(crate) stake: String,
    /// What becomes of a drilling unit whose results differ: "all_lose" or "wrong_lose".
    #[arg(long, default_value = "all_lose")]
    pub(crate) on_disagreement: String,
    /// Do not measure machines that join by itself: an administrator publishes drilling (`drill publish`).
    #[arg(long)]
    pub(crate) no_measuring: bool,
    #[command(flatten)]
    pub(crate) power: PowerPolicyArgs,
    #[command(flatten)]
    pub(crate) economy: EconomyArgs,
}

/// Where money comes from besides the faucet; nothing of it by default.
#[derive(Debug, Default, Args)]
pub(crate) struct EconomyArgs {
    /// MAI that each of the first epochs emits; half as much after every so many. An epoch has eight beats.
    #[arg(long, requires = "halving_epochs")]
    pub(crate) emission: Option<String>,
    /// Epochs between two halvings of the emission.
    #[arg(long, default_value_t = 0)]
    pub(crate) halving_epochs: u64,
    /// Share of the emission for the subsidy budget, in basis points.
    #[arg(long, default_value_t = 0)]
    pub(crate) subsidy_bp: u32,
    /// Share of the emission for drilling campaigns, in basis points; the rest is the treasury's.
    #[arg(long, default_value_t = 0)]
    pub(crate) campaign_bp: u32,
    /// Share of each fee that is burned, in basis points.
    #[arg(long, default_value_t = 0)]
    pub(crate) burn_bp: u32,
    /// Public key (hex) of the account that admins issue money to and redeem it from.
    #[arg(long, requires = "issue_max")]
    pub(crate) issuer: Option<String>,
    /// Most MAI that may be issued and not redeemed.
    #[arg(long, requires = "issuer")]
    pub(crate) issue_max: Option<String>,
    /// Time for which what a machine earns under an agreement is locked: a proof of it that is rejected meanwhile gives it
    /// back to the buyer. 0 pays at the close, at once.
    #[arg(long = "dispute", alias = "dispute-s", value_name = "TIME", default_value = "1h", value_parser = seconds)]
    pub(crate) dispute_s: u64,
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
    /// Write genesis, log, accounts, statements and jobs to a folder, for independent checks.
    Export {
        /// The folder; made if there is none.
        #[arg(long)]
        out: PathBuf,
    },
}
