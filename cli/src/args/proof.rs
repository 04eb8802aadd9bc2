//! What the `proof` verbs take.

use clap::Subcommand;
use matrixai_protocol::Hash;
use std::path::PathBuf;

#[derive(Debug, Subcommand)]
pub(crate) enum ProofVerb {
    /// Fetch a settled training's model, receipt and proof into a folder.
    Make {
        /// The model's folder; it is made if it is not there.
        folder: PathBuf,
        /// The job: its id, the first digits of that, or its name. That of the folder's receipt if absent.
        #[arg(long)]
        job: Option<String>,
    },
    /// Show a folder's conditions, and draw loss, step size and distance. Needs no cluster.
    Show {
        /// The model's folder.
        folder: PathBuf,
    },
    /// Check every claim of a folder's receipt, and replay the challenged segments. Needs no cluster.
    Verify {
        /// The model's folder.
        folder: PathBuf,
        /// Skip the replays.
        #[arg(long, conflicts_with = "all")]
        quick: bool,
        /// Recompute the whole training, too.
        #[arg(long)]
        all: bool,
        /// Refuse a proof of any other cluster.
        #[arg(long, value_name = "ID", value_parser = hex_32)]
        cluster_id: Option<Hash>,
        /// Demand a majority of these node keys instead of the genesis's, where coordinators have changed since.
        #[arg(long = "coordinator", value_name = "KEY", value_delimiter = ',', value_parser = hex_32)]
        coordinators: Vec<Hash>,
    },
}

pub(super) fn hex_32(text: &str) -> Result<Hash, &'static str> {
    hex::FromHex::from_hex(text).map_err(|_| "it must have 64 hex digits")
}
