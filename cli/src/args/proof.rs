//! Arguments of the `proof` subcommands.

use clap::Subcommand;
use matrixai_protocol::Hash;
use std::path::PathBuf;

#[derive(Debug, Subcommand)]
pub(crate) enum ProofCommand {
    /// Download a settled training job's model, receipt and proof of training into a directory.
    ///
    /// For a job in the virtual machine, this downloads its module, inputs, results and receipt.
    Make {
        /// Model directory, created if it does not exist.
        folder: PathBuf,
        /// Job id, a unique prefix of the id, or the job's name; by default the job of the receipt
        /// in the directory.
        #[arg(long)]
        job: Option<String>,
    },
    /// Show a proof's conditions, and plot loss, step size and weight distance. Needs no cluster.
    Show {
        /// Model directory that contains the proof.
        folder: PathBuf,
    },
    /// Check the proof of a trained model, a batch of answers or a WASI program. Needs no cluster.
    ///
    /// For a model, this checks every claim of its receipt and replays the challenged training
    /// segments. For a batch, it traces every answer to its machine's commitment and recomputes 16.
    /// For a job in the virtual machine, it traces every result and replays 16 tasks. For an adapter
    /// that was trained in stages, it checks every step's signatures and repeats the first and the
    /// last step.
    ///
    /// To check only the signatures of a receipt file, use `verify`. To recompute a job that is in
    /// the cluster, without a downloaded proof, use `job verify`.
    Verify {
        /// Directory of the model, the batch or the receipt.
        folder: PathBuf,
        /// Skip replaying segments and recomputing answers.
        #[arg(long, conflicts_with = "all")]
        quick: bool,
        /// Also recompute the whole training job, or all answers or tasks.
        #[arg(long)]
        all: bool,
        /// Recompute the answer to the request with this `custom_id`. May be repeated.
        #[arg(long = "answer", value_name = "ID", conflicts_with_all = ["quick", "all"])]
        answers: Vec<String>,
        /// Path or name of the model that answered the batch, or of the base model of a training in
        /// stages, if it has moved.
        #[arg(long, value_name = "MODEL", conflicts_with = "quick")]
        model: Option<String>,
        /// Require the proof to come from the cluster with this id (64 hex digits).
        #[arg(long, value_name = "ID", value_parser = hex_32)]
        cluster_id: Option<Hash>,
        /// Require signatures from a majority of these node keys (comma-separated) instead of the
        /// genesis members. Use this if the coordinators have changed since the genesis.
        #[arg(long = "coordinator", value_name = "KEY", value_delimiter = ',', value_parser = hex_32)]
        coordinators: Vec<Hash>,
    },
}

pub(super) fn hex_32(text: &str) -> Result<Hash, &'static str> {
    hex::FromHex::from_hex(text).map_err(|_| "expected 64 hex digits")
}
