//! What `cluster` takes.

use super::power::PowerPolicyArgs;
use crate::duration::{milliseconds, seconds};
use clap::{Args, Subcommand};
use std::path::PathBuf;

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
    #[command(flatten)]
    pub(crate) blocks: super::BlockPolicyArgs,
}
