//! Arguments of the `power` subcommands.

use clap::{Args, Subcommand};
use std::path::PathBuf;

#[derive(Debug, Subcommand)]
pub(crate) enum PowerCommand {
    /// Rank machines by effective power: the credit that their verified work has earned recently.
    List {
        /// Rank accounts, each with the sum of its machines, instead.
        #[arg(long)]
        accounts: bool,
        /// Number of rows to list, at most 1,000.
        #[arg(long, default_value_t = 20)]
        limit: u32,
    },
    /// Show the computing power that a machine or an account contributes, with its daily history.
    Show {
        /// Machine or account id; by default the account of --key.
        id: Option<String>,
    },
    /// Compute hourly effective power from a file of earned credit. Needs no cluster.
    Replay {
        /// File of `hour ut` lines in ascending order of hour, where ut is the unit of computing
        /// credit. Omitted hours earned nothing.
        file: PathBuf,
    },
}

/// The formula that combines drilling credit (D) and training credit (T) into effective power.
#[derive(Debug, Clone, Args)]
pub(crate) struct PowerPolicyArgs {
    /// Formula for effective power from drilling credit D and training credit T: additive (0.4 D +
    /// 0.6 T) or literal-product (0.4 D + 0.6 T·D).
    #[arg(long = "power", default_value = "additive")]
    pub(crate) combination: String,
    /// Cap a machine's training credit at this multiple of its drilling credit, plus
    /// --training-free-ut.
    #[arg(long, default_value_t = 10)]
    pub(crate) training_times: u32,
    /// Training credit that counts in addition to the --training-times cap, in ut (units of
    /// computing credit) per day.
    #[arg(long, default_value_t = 2_000)]
    pub(crate) training_free_ut: u32,
}

impl Default for PowerPolicyArgs {
    fn default() -> Self {
        Self { combination: "additive".to_owned(), training_times: 10, training_free_ut: 2_000 }
    }
}
