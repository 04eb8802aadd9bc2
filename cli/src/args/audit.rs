//! Arguments of `audit`.

use super::{
    block::AuditBlockArgs,
    reserve::{ChainUrl, chain_url},
};
use clap::{Args, Subcommand};
use std::path::PathBuf;

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct AuditArgs {
    #[command(subcommand)]
    pub(crate) verb: Option<AuditCommand>,
    #[command(flatten)]
    pub(crate) replay: ReplayArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ReplayArgs {
    /// Starting point of the replay: `genesis`, a snapshot file (from `cluster snapshot save`), or
    /// an epoch number (1 or higher). A snapshot is checked against the log and saves replaying the
    /// entries before it. With an epoch number, the whole log is still replayed from genesis, but
    /// the report covers only that epoch and later ones.
    #[arg(long)]
    pub(crate) from: Option<String>,
    /// Audit the data directory of a stopped coordinator: first its archive files, then the rest of
    /// its log.
    #[arg(long, requires = "from")]
    pub(crate) data: Option<PathBuf>,
    /// Audit only a directory of sealed log archive files (segments).
    #[arg(long, requires_all = ["from", "genesis"], conflicts_with = "data")]
    pub(crate) segments: Option<PathBuf>,
    /// Genesis file that the log must belong to; by default the genesis of the audited source.
    #[arg(long, requires = "from")]
    pub(crate) genesis: Option<PathBuf>,
    /// URL of your own chain node, against which the ledger of a backed network is checked: the
    /// reserve contract's code, every event that the ledger has applied, and the contract's balance.
    #[arg(long, value_name = "URL", env = "MATRIXAI_CHAIN_URL", hide_env_values = true, value_parser = chain_url)]
    pub(crate) chain_url: Option<ChainUrl>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum AuditCommand {
    /// Replay the log up to the end of a block, and report which of its signers were correct.
    Block(AuditBlockArgs),
    /// Repeat the coordinators' findings in a dispute. You must be able to read the dispute's job.
    Dispute {
        /// Dispute id, or a unique prefix of it.
        dispute: String,
    },
    /// Export the genesis, log, accounts, statements and jobs for independent checks.
    Export {
        /// Destination directory, created if it does not exist.
        #[arg(long)]
        out: PathBuf,
    },
}
