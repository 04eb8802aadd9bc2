//! Arguments of the `cluster` subcommands.

use super::{
    power::PowerPolicyArgs,
    reserve::{ChainUrl, chain_url},
};
use clap::{Args, Subcommand};
use matrixai_client::duration::{milliseconds, seconds, short_seconds, some_seconds};
use std::path::PathBuf;

/// The storage quota of each account in a new cluster.
pub(crate) const STORAGE_QUOTA_DEFAULT: &str = "32GiB";

/// The help headings of `cluster init`.
const MEMBERS: &str = "Initial members";
const NETWORK: &str = "Network and administrators";
const PAYMENTS: &str = "Fees and deposits";
const DRILLING: &str = "Drilling and effective power";
const NEW_MONEY: &str = "Emission, burning and issued money";
const BACKING: &str = "Money backed by a token";

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Bootstrap a new cluster from the running coordinators listed in --cluster.
    ///
    /// The coordinators must not belong to a cluster yet. If they were started with join tokens,
    /// run this command on the first one's machine with --data instead of --cluster.
    Init(Box<InitArgs>),
    /// Show the members, the leader, log positions and attested state roots.
    Status,
    /// Show the money supply, the budgets and the next epoch's emission.
    Economy {
        /// Look up the issue, redemption or grant that has this external reference.
        #[arg(long)]
        reference: Option<String>,
    },
    /// Back up everything that a restore needs, on the machine of a running coordinator.
    ///
    /// The backup holds the state, the account statements, the log archive, the stored files and
    /// the coordinator's private keys. Run the command as the user that owns the data directory.
    Backup(BackupArgs),
    /// Create a coordinator's data directory from a backup, after a majority of members lost their
    /// disks.
    ///
    /// Everything committed after the backup is lost. Restore every returning member from the same
    /// backup. Members that still have a newer log must stay switched off.
    Restore(RestoreArgs),
    /// Save only the cluster's state, inspect such a snapshot, or restore from one.
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Print a join token for a further coordinator, and make that coordinator a voter.
    ///
    /// Run this command on the machine of the coordinator that was started with --new-cluster. It
    /// prints a token that works once, and waits until a coordinator is started with it. The
    /// command then adds and promotes that coordinator with the administrator's key in --key.
    /// Before the cluster is bootstrapped, it only prints the token.
    Invite(InviteArgs),
    /// Add a coordinator as a learner, which replicates the log but does not vote.
    Add {
        /// The coordinator, as printed in its startup ("ready") line:
        /// NODE_KEY@GRPC_ADDRESS@WEB_ADDRESS.
        node: String,
    },
    /// Promote a learner to a voter once it has caught up with the log.
    Promote {
        /// Node number of the learner, as shown by `cluster status`.
        node: u64,
    },
    /// Remove a coordinator permanently. Its node number and key cannot be reused.
    Remove {
        /// Node number of the coordinator, as shown by `cluster status`.
        node: u64,
    },
    /// Replace a voting coordinator by a new one, which may have the same addresses.
    ///
    /// The new coordinator becomes a voter once it replicates the log, and the old one is then
    /// removed permanently. Both steps need no further command.
    Replace(ReplaceArgs),
    /// Announce a coordinator's new addresses to the cluster.
    Move {
        /// Node number of the coordinator, as shown by `cluster status`.
        node: u64,
        /// New address of the gRPC server, as host:port.
        grpc: String,
        /// New address of the web server, as host:port.
        web: String,
    },
    /// Transfer leadership to another voting coordinator.
    TransferLeader {
        /// Node number of the new leader, as shown by `cluster status`.
        node: u64,
    },
    /// Save the proof that a coordinator has signed two different entries for one position of the log.
    ///
    /// Anyone can check the file with `matrixai verify`, and `cluster recover` accepts it.
    Evidence {
        /// File to write the proof to.
        #[arg(long, default_value = "evidence.json")]
        out: PathBuf,
    },
    /// Continue the cluster without a coordinator that has been proven dishonest.
    ///
    /// Every other operator stops its coordinator and runs this command twice. The first run writes
    /// a report, and the coordinator cannot start again until the second run has been given the
    /// reports of all of them. No certified command is lost. Without evidence, nothing is changed.
    Recover(RecoverArgs),
    /// Stream the cluster's events as they happen.
    Watch {
        /// Log index to start from; 0 shows only new events.
        #[arg(long, default_value_t = 0)]
        from: u64,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Download a snapshot of the current state, including every acknowledged command.
    Save {
        /// File to write; it must not exist, unless --force is given.
        file: PathBuf,
        /// Overwrite the file if it exists.
        #[arg(long)]
        force: bool,
    },
    /// Verify a snapshot's checksums and state root, and summarise its contents.
    Inspect {
        /// Snapshot file to inspect, or a directory written by `cluster backup`.
        file: PathBuf,
    },
    /// Create a coordinator's data directory from a snapshot, after a majority of members lost
    /// their disks.
    ///
    /// Everything committed after the snapshot is lost. Restore every returning member from the
    /// same file, each with its own original node key. Members that still have a newer log must
    /// stay switched off.
    Restore {
        /// Snapshot file to restore from.
        file: PathBuf,
        /// Data directory to create; it must be new or empty.
        #[arg(long)]
        data: PathBuf,
        /// The member's original node key file: `node.key` from its lost data directory.
        #[arg(long)]
        node_key: PathBuf,
        /// Confirm that no majority of members survives and that log entries after the snapshot are
        /// discarded.
        #[arg(long)]
        lose_later_entries: bool,
    },
    /// Upgrade a stopped coordinator whose state is too large for a rolling upgrade.
    ///
    /// Disconnect all clients and workers, save a snapshot with the previous release, and stop all
    /// coordinators. Then convert every member's data directory with that same file. Stored files,
    /// account statements, certificates and ports are kept. The command refuses if the coordinator's
    /// log has a command of a client or a worker after the snapshot.
    Convert {
        /// Snapshot file that the previous release has saved.
        file: PathBuf,
        /// Data directory of the stopped coordinator.
        #[arg(long, value_name = "DIR")]
        data: PathBuf,
        /// Only check that the conversion is possible, and change nothing.
        #[arg(long)]
        dry_run: bool,
        /// Convert even if commands after the snapshot are lost.
        #[arg(long)]
        lose_later_entries: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// Directory to write the backup to; it must be new or empty.
    pub(crate) directory: PathBuf,
    /// Data directory of the coordinator.
    #[arg(long, value_name = "DIR")]
    pub(crate) data: PathBuf,
    /// Earlier backup on the same file system. Unchanged files become hard links to its files, and
    /// either backup can still be deleted.
    #[arg(long, value_name = "DIR")]
    pub(crate) link_to: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Directory written by `cluster backup`.
    pub(crate) backup: PathBuf,
    /// Data directory to create; it must be new or empty.
    #[arg(long, value_name = "DIR")]
    pub(crate) data: PathBuf,
    /// Member to restore, given as any backup of its own or as its `node.key`. By default it is
    /// the member on which the backup was made.
    #[arg(long, value_name = "PATH")]
    pub(crate) member: Option<PathBuf>,
    /// Confirm that no majority of members survives and that log entries after the backup are
    /// discarded.
    #[arg(long)]
    pub(crate) lose_later_entries: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ReplaceArgs {
    /// Node number of the coordinator to replace, as shown by `cluster status`.
    pub(crate) node: u64,
    /// The new coordinator, as printed in its startup ("ready") line:
    /// NODE_KEY@GRPC_ADDRESS@WEB_ADDRESS. Give either this or --data.
    #[arg(required_unless_present = "data", conflicts_with = "data")]
    pub(crate) new: Option<String>,
    /// Data directory of the coordinator that issues join tokens. The command then prints a token,
    /// and waits up to an hour until the new coordinator is started with it.
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct RecoverArgs {
    /// Data directory of your stopped coordinator.
    #[arg(long, value_name = "DIR")]
    pub(crate) data: PathBuf,
    /// File written by `cluster evidence`. By default, the evidence in the data directory is used.
    #[arg(long, value_name = "FILE")]
    pub(crate) evidence: Option<PathBuf>,
    /// File to write the report to [default: node-N.report].
    #[arg(long, value_name = "FILE", conflicts_with = "reports")]
    pub(crate) out: Option<PathBuf>,
    /// Report of a remaining voter; repeat it for each of them, including your own.
    #[arg(long = "report", value_name = "FILE")]
    pub(crate) reports: Vec<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct InviteArgs {
    /// Data directory of the coordinator that was started with --new-cluster.
    #[arg(long, value_name = "DIR")]
    pub(crate) data: PathBuf,
    /// Validity period of the token, at most 7d.
    #[arg(long = "valid", value_name = "TIME", default_value = "1h", value_parser = some_seconds)]
    pub(crate) valid_s: u64,
    /// Only print the token, which needs no key. An administrator must then run `cluster add` and
    /// `cluster promote`.
    #[arg(long)]
    pub(crate) no_wait: bool,
}

#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    /// Data directory of a coordinator that was started with --new-cluster. That coordinator and
    /// those that used its join tokens become the initial members; replaces --cluster and --tls-ca.
    #[arg(long, value_name = "DIR", conflicts_with = "nodes", help_heading = MEMBERS)]
    pub(crate) data: Option<PathBuf>,
    /// An initial member, as printed in its startup ("ready") line:
    /// NODE_KEY@GRPC_ADDRESS@WEB_ADDRESS. Repeat for each member; replaces the list in --cluster.
    #[arg(long = "node", value_name = "NODE", help_heading = MEMBERS)]
    pub(crate) nodes: Vec<String>,
    /// Copy of the bootstrap (founding) key of a coordinator on another machine; its startup line
    /// names the file. Use - to read one key per line from standard input. Keys of coordinators on
    /// this machine are found automatically.
    #[arg(long = "bootstrap-key", visible_alias = "founding-key", value_name = "FILE", help_heading = MEMBERS)]
    pub(crate) founding_keys: Vec<PathBuf>,
    /// Public key (hex) of an initial administrator; may be repeated. By default the account of
    /// --key.
    #[arg(long = "admin", value_name = "PUBLIC_KEY", help_heading = NETWORK)]
    pub(crate) admins: Vec<String>,
    /// Name of the network.
    #[arg(long, default_value = "matrixai", help_heading = NETWORK)]
    pub(crate) network: String,
    /// Create a test network, whose money has no value and comes from a faucet.
    #[arg(long, help_heading = NETWORK)]
    pub(crate) test: bool,
    /// Network fee on payments, in basis points (100 = 1%).
    #[arg(long, default_value_t = 100, help_heading = PAYMENTS)]
    pub(crate) fee_bp: u32,
    /// Interval between rounds of the random beacon, e.g. 200ms or 1s.
    #[arg(long = "beat", alias = "beat-ms", value_name = "TIME", default_value = "1s", value_parser = milliseconds, help_heading = NETWORK)]
    pub(crate) beat_ms: u64,
    /// Number of administrators who must approve a change.
    #[arg(long, default_value_t = 1, help_heading = NETWORK)]
    pub(crate) admin_threshold: u32,
    /// Number of dishonest coordinators against which the ledger stays correct. F needs 3F + 1
    /// coordinators and an --admin-threshold of at least 2. A dishonest one can still halt the
    /// cluster.
    #[arg(long, value_name = "F", default_value_t = 0, help_heading = NETWORK)]
    pub(crate) tolerate: u32,
    /// Public notice before a new coordinator votes while the cluster tolerates a dishonest one, at
    /// most 30d [default: 1d].
    #[arg(long = "voter-notice", value_name = "TIME", value_parser = short_seconds, help_heading = NETWORK)]
    pub(crate) voter_notice_s: Option<u32>,
    /// Minimum balance that every account must keep, in MAI.
    #[arg(long, default_value = "0", help_heading = PAYMENTS)]
    pub(crate) minimum_balance: String,
    /// Stake (security deposit) for each machine offered for rent, in MAI. If the owner cannot pay
    /// it, half of the machine's earnings are withheld until it is paid. The stake is destroyed if
    /// the machine cheats.
    #[arg(long, default_value = "5", help_heading = PAYMENTS)]
    pub(crate) stake: String,
    /// Storage that each account may use on the coordinators; 0 sets no limit. `admin limits` changes it,
    /// and `admin storage-price` sets a price.
    #[arg(long, value_name = "SIZE", default_value = STORAGE_QUOTA_DEFAULT, value_parser = matrixai_client::sizes::bytes, help_heading = PAYMENTS)]
    pub(crate) storage_quota: u64,
    /// Machines to credit when the results of a drilling work unit differ: "all_lose" credits none,
    /// "wrong_lose" credits the correct ones.
    #[arg(long, default_value = "all_lose", help_heading = DRILLING)]
    pub(crate) on_disagreement: String,
    /// Do not benchmark new machines automatically. An administrator must then publish drilling
    /// with `drill publish`.
    #[arg(long, help_heading = DRILLING)]
    pub(crate) no_measuring: bool,
    #[command(flatten, next_help_heading = DRILLING)]
    pub(crate) power: PowerPolicyArgs,
    #[command(flatten, next_help_heading = NEW_MONEY)]
    pub(crate) economy: EconomyArgs,
    #[command(flatten, next_help_heading = BACKING)]
    pub(crate) backing: BackingArgs,
}

/// Options of a backed network, whose money is a token on an EVM chain.
#[derive(Debug, Default, Args)]
pub(crate) struct BackingArgs {
    /// Address of the reserve contract that `reserve deploy` has created for these coordinators.
    /// One MAI is then one of its tokens, and there is no faucet, emission or issuer. Needs
    /// --tolerate 1 or more.
    #[arg(long, value_name = "CONTRACT", requires = "chain_url")]
    pub(crate) reserve: Option<String>,
    /// URL of a chain node that you trust, from which the contract is read and verified.
    #[arg(long, value_name = "URL", env = "MATRIXAI_CHAIN_URL", hide_env_values = true, value_parser = chain_url)]
    pub(crate) chain_url: Option<ChainUrl>,
    /// Time for which a coordinator's signature of a withdrawal is valid, from 4s to 7d. After a
    /// restore from a backup, withdrawals wait this long [default: 1h].
    #[arg(long = "signature-lifetime", value_name = "TIME", requires = "reserve", value_parser = seconds)]
    pub(crate) signature_lifetime_s: Option<u64>,
    /// Highest price that `admin storage-price` may ever set, in MAI per GiB and day
    /// [default: 0.01].
    #[arg(long, value_name = "PRICE", requires = "reserve")]
    pub(crate) storage_price_max: Option<String>,
}

/// Options for sources of money other than the faucet. All are disabled by default.
#[derive(Debug, Default, Args)]
pub(crate) struct EconomyArgs {
    /// New money emitted per epoch, in MAI, until the first halving (see --halving-epochs). An
    /// epoch is eight beacon rounds.
    #[arg(long, requires = "halving_epochs")]
    pub(crate) emission: Option<String>,
    /// Number of epochs after which the emission halves; required with `--emission`.
    #[arg(long, default_value_t = 0)]
    pub(crate) halving_epochs: u64,
    /// Share of the emission for the subsidy budget, in basis points.
    #[arg(long, default_value_t = 0)]
    pub(crate) subsidy_bp: u32,
    /// Share of the emission for drilling campaigns, in basis points. The remainder goes to the
    /// treasury.
    #[arg(long, default_value_t = 0)]
    pub(crate) campaign_bp: u32,
    /// Share of each fee that is burned, in basis points.
    #[arg(long, default_value_t = 0)]
    pub(crate) burn_bp: u32,
    /// Public key (hex) of the issuer's account, which `admin issue` credits and `admin redeem`
    /// debits.
    #[arg(long, requires = "issue_max")]
    pub(crate) issuer: Option<String>,
    /// Maximum amount of issued money that has not been redeemed, in MAI.
    #[arg(long, requires = "issuer")]
    pub(crate) issue_max: Option<String>,
    /// Dispute period for which a machine's rental earnings stay locked, e.g. 30min. If a proof of
    /// its work is rejected in that time, the buyer is refunded. With 0, earnings are paid as soon
    /// as the agreement closes.
    #[arg(long = "dispute", alias = "dispute-s", value_name = "TIME", default_value = "1h", value_parser = seconds, help_heading = PAYMENTS)]
    pub(crate) dispute_s: u64,
    #[command(flatten)]
    pub(crate) blocks: super::BlockPolicyArgs,
}
