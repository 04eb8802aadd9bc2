//! What the verbs about blocks take.

use super::proof::hex_32;
use clap::{Args, Subcommand};
use matrixai_protocol::Hash;
use std::path::PathBuf;

#[derive(Debug, Subcommand)]
pub(crate) enum BlockVerb {
    /// The newest blocks, and who wrote them.
    List {
        /// At most 1,000.
        #[arg(long, default_value_t = 20)]
        limit: u32,
    },
    /// What a block says, and what became of its seats.
    Show {
        /// Its number.
        #[arg(value_parser = clap::value_parser!(u64).range(1..))]
        number: u64,
        /// Write what writers and coordinators have signed of it to a file, for `audit block`.
        #[arg(long)]
        out: Option<PathBuf>,
    },
    /// What machines weigh, may expect a day, and have earned by blocks.
    Weights {
        /// One machine: its id, or the first digits of that.
        machine: Option<String>,
        /// At most 1,000.
        #[arg(long, default_value_t = 20)]
        limit: u32,
    },
    /// Write a closed training's receipt with the proof that a block holds it, for `verify`.
    Receipt {
        /// The job: its id, the first digits of that, or its name.
        job: String,
        /// The file.
        #[arg(long, default_value = "receipt.json")]
        out: PathBuf,
    },
}

#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    /// A receipt of `up` or of `block receipt`, or a proof of `auditor`.
    pub(crate) file: PathBuf,
    /// Refuse one of any other cluster. Anybody can found one, so without this compare the id that is shown.
    #[arg(long, value_name = "ID", value_parser = hex_32)]
    pub(crate) cluster_id: Option<Hash>,
}

#[derive(Debug, Args)]
pub(crate) struct AuditBlockArgs {
    /// A file of `block show --out`.
    pub(crate) file: PathBuf,
    /// Take the log from a folder of `audit export` instead of the cluster.
    #[arg(long, value_name = "FOLDER")]
    pub(crate) export: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct AuditorArgs {
    /// Coordinators, host:port separated by commas; those of --cluster if absent. One is enough to find the others.
    #[arg(long, value_name = "ADDRESSES", value_delimiter = ',')]
    pub(crate) join: Vec<String>,
    /// Refuse to follow any other cluster.
    #[arg(long, value_name = "ID", value_parser = hex_32)]
    pub(crate) cluster_id: Option<Hash>,
    /// Begin with a file of `cluster snapshot save` instead of the genesis.
    #[arg(long, value_name = "SNAPSHOT")]
    pub(crate) from: Option<PathBuf>,
    /// Where proofs are written.
    #[arg(long, value_name = "FOLDER", default_value = ".")]
    pub(crate) out: PathBuf,
    /// End on having caught up.
    #[arg(long)]
    pub(crate) exit: bool,
    /// End when standard input closes.
    #[arg(long, hide = true)]
    pub(crate) exit_with_parent: bool,
}

/// Whether machines write blocks.
#[derive(Debug, Clone, Copy, Default, Args)]
pub(crate) struct BlockPolicyArgs {
    /// Share of the emission for blocks, in basis points, out of the treasury's. With 0 there are no blocks.
    #[arg(long, default_value_t = 0)]
    pub(crate) block_bp: u32,
    /// Epochs that a block covers; 0: ten minutes' worth.
    #[arg(long, default_value_t = 0)]
    pub(crate) block_epochs: u32,
}
