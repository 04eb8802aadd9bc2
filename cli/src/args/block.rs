//! Arguments of `block`, `verify`, `audit block` and `auditor`.

use super::proof::hex_32;
use clap::{Args, Subcommand};
use matrixai_protocol::Hash;
use std::path::PathBuf;

#[derive(Debug, Subcommand)]
pub(crate) enum BlockCommand {
    /// List the newest blocks and the machines that wrote them.
    List {
        /// Number of blocks to list, at most 1,000.
        #[arg(long, default_value_t = 20)]
        limit: u32,
    },
    /// Show a block's contents and the status of each elected writer.
    Show {
        /// Block number.
        #[arg(value_parser = clap::value_parser!(u64).range(1..))]
        number: u64,
        /// Save the statements that writers and coordinators signed for this block to a file, for
        /// `audit block`.
        #[arg(long)]
        out: Option<PathBuf>,
    },
    /// List machines' weights, expected daily block rewards and block rewards so far.
    ///
    /// A machine's weight reflects its recent computation and determines its chance of being
    /// elected to write a block.
    Weights {
        /// Show only this machine (its id, or a unique prefix of it).
        machine: Option<String>,
        /// Number of machines to list, at most 1,000.
        #[arg(long, default_value_t = 20)]
        limit: u32,
    },
    /// Save a finished training job's receipt with a proof that a block contains it, for `verify`.
    Receipt {
        /// Job id, a unique prefix of the id, or the job's name.
        job: String,
        /// File to write the receipt to.
        #[arg(long, default_value = "receipt.json")]
        out: PathBuf,
    },
}

#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    /// File to verify: a receipt written by `job result --output json`, `block receipt` or `up`, or
    /// a proof written by `auditor` or `cluster evidence`.
    pub(crate) file: PathBuf,
    /// Require the file to come from the cluster with this id (64 hex digits). Anyone can create a
    /// cluster, so without this option you should compare the printed id yourself.
    #[arg(long, value_name = "ID", value_parser = hex_32)]
    pub(crate) cluster_id: Option<Hash>,
}

#[derive(Debug, Args)]
pub(crate) struct AuditBlockArgs {
    /// Block file written by `block show --out`.
    pub(crate) file: PathBuf,
    /// Read the log from a directory written by `audit export` instead of from the cluster.
    #[arg(long, value_name = "DIR")]
    pub(crate) export: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct AuditorArgs {
    /// Coordinators to follow, as comma-separated host:port pairs; by default those of --cluster.
    /// One address is enough to discover the others.
    #[arg(long, value_name = "ADDRESSES", value_delimiter = ',')]
    pub(crate) join: Vec<String>,
    /// Require the cluster to have this id (64 hex digits).
    #[arg(long, value_name = "ID", value_parser = hex_32)]
    pub(crate) cluster_id: Option<Hash>,
    /// Start from a snapshot written by `cluster snapshot save` instead of from the genesis.
    #[arg(long, value_name = "SNAPSHOT")]
    pub(crate) from: Option<PathBuf>,
    /// Directory to write proofs of misbehaviour to.
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub(crate) out: PathBuf,
    /// Exit after catching up with the log.
    #[arg(long)]
    pub(crate) exit: bool,
    /// Exit when standard input closes.
    #[arg(long, hide = true)]
    pub(crate) exit_with_parent: bool,
}

/// Options that control whether machines write signed blocks of the log.
#[derive(Debug, Clone, Copy, Default, Args)]
pub(crate) struct BlockPolicyArgs {
    /// Share of newly emitted money that rewards block writers, in basis points, taken from the
    /// treasury's share; 0 disables blocks.
    #[arg(long, default_value_t = 0)]
    pub(crate) block_bp: u32,
    /// Number of epochs per block; 0 chooses ten minutes' worth.
    #[arg(long, default_value_t = 0)]
    pub(crate) block_epochs: u32,
}
