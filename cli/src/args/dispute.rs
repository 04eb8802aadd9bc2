//! Arguments of the `dispute` subcommands.

use clap::{Args, Subcommand};
use std::path::PathBuf;

#[derive(Debug, Subcommand)]
pub(crate) enum DisputeCommand {
    /// Challenge a wrong result that you have bought, before the cluster's dispute window ends.
    ///
    /// The command recomputes the results in a directory as `proof verify` does, and declines if it
    /// finds no difference. Otherwise it stakes a bond, and plays against the machine until the
    /// coordinators have recomputed the first step in which the two differ. The loser pays for the
    /// repeated work. Run the command again to continue after an interruption.
    Open(OpenDisputeArgs),
    /// Challenge a result again before the pay that its machine lost by silence returns to it.
    ///
    /// That pay returns one dispute window after the machine's opponent has been convicted, which does
    /// not show that the result was right. The command downloads the inputs, recomputes the result, and
    /// declines if it is correct. Otherwise it stakes a bond and plays as `dispute open` does.
    Reopen {
        /// Id of the dispute that the machine has lost by silence, or a unique prefix of it.
        dispute: String,
        /// An input that the coordinators do not store, such as the weights of a model from the Hub. May
        /// be repeated.
        #[arg(long = "file", value_name = "FILE")]
        files: Vec<PathBuf>,
        /// Largest bond to stake, in MAI. The bond is the price of repeating the disputed work twice.
        #[arg(long, value_name = "AMOUNT", default_value = "1")]
        max_bond: String,
    },
    /// List disputes, newest first, in pages of 200.
    List {
        /// List only the disputes of this job (its id, a unique prefix of the id, or its name).
        #[arg(long)]
        job: Option<String>,
        /// List only the disputes of this machine (its id, or a unique prefix of it).
        #[arg(long)]
        machine: Option<String>,
        /// List only the disputes about your jobs and your machines.
        #[arg(long)]
        mine: bool,
        /// Continue the list at the cursor that its previous page has printed.
        #[arg(long)]
        cursor: Option<String>,
    },
    /// Explain a dispute: who claimed what, which step was recomputed, and who pays.
    Show {
        /// Dispute id, or a unique prefix of it.
        dispute: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct OpenDisputeArgs {
    /// Directory of the model, the batch or the WASI program's receipt.
    #[arg(value_name = "DIRECTORY")]
    pub(crate) folder: PathBuf,
    /// Recompute the whole training job, or all answers or tasks, instead of a sample.
    #[arg(long)]
    pub(crate) all: bool,
    /// Recompute the answer to the request with this `custom_id`. May be repeated. If the model is
    /// sold by use, another of its hosts checks the answer instead.
    #[arg(long = "answer", value_name = "ID", conflicts_with = "all")]
    pub(crate) answers: Vec<String>,
    /// Path or name of the model that answered the batch, if it has moved.
    #[arg(long, value_name = "MODEL")]
    pub(crate) model: Option<String>,
    /// Keep playing after a machine has lost by silence, until its game is closed. The machine may
    /// resume the game, and its deposit is burned only if you then reply.
    #[arg(long)]
    pub(crate) until_closed: bool,
    /// Largest bond to stake, in MAI. The bond is the price of repeating the disputed work twice.
    #[arg(long, value_name = "AMOUNT", default_value = "1")]
    pub(crate) max_bond: String,
}
