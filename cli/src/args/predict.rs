//! What `predict` takes.

use super::table::DATE_ORDERS;
use clap::Args;
use std::path::PathBuf;

#[derive(Debug, Args)]
pub(crate) struct PredictArgs {
    /// A model that was trained on a table: the folder that `train --label` wrote, or the model's file.
    pub(crate) model: PathBuf,
    /// A table with the same columns; others, and the label, may be there or not.
    #[arg(value_name = "TABLE")]
    pub(crate) table: PathBuf,
    /// Write the rows with their predictions here, as CSV; to the standard output if absent.
    #[arg(short = 'o', long = "to", value_name = "FILE")]
    pub(crate) to: Option<PathBuf>,
    /// The sign before fractions in the table, "." or ",", where the table does not show it.
    #[arg(long, value_name = "SIGN", value_parser = ["." , ","])]
    pub(crate) decimal: Option<String>,
    /// The order of day and month in dates; by default that of the training table.
    #[arg(long, value_name = "ORDER", value_parser = DATE_ORDERS)]
    pub(crate) dates: Option<String>,
    /// Read this word as a missing value, in addition to those of the training. Can be repeated.
    #[arg(long, value_name = "WORD", allow_negative_numbers = true)]
    pub(crate) missing: Vec<String>,
    /// Add the probability of each class.
    #[arg(long)]
    pub(crate) probabilities: bool,
}
