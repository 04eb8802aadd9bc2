//! Arguments of `predict`.

use super::table::DATE_ORDERS;
use clap::Args;
use std::path::PathBuf;

#[derive(Debug, Args)]
pub(crate) struct PredictArgs {
    /// Model trained on a table: the directory that `train --label` wrote, or the model file in it.
    pub(crate) model: PathBuf,
    /// Table with the feature columns used in training. The label column and additional columns are
    /// optional.
    #[arg(value_name = "TABLE")]
    pub(crate) table: PathBuf,
    /// Write the rows and their predictions to this CSV file; standard output by default.
    #[arg(short = 'o', long = "to", value_name = "FILE")]
    pub(crate) to: Option<PathBuf>,
    /// Decimal separator of the table, "." or ",", if it cannot be detected.
    #[arg(long, value_name = "SIGN", value_parser = ["." , ","])]
    pub(crate) decimal: Option<String>,
    /// The order of day and month in dates; by default that of the training table.
    #[arg(long, value_name = "ORDER", value_parser = DATE_ORDERS)]
    pub(crate) dates: Option<String>,
    /// Treat this text as a missing value, in addition to those used in training, e.g. N/A; may be
    /// repeated.
    #[arg(long, value_name = "WORD", allow_negative_numbers = true)]
    pub(crate) missing: Vec<String>,
    /// Add a column with the probability of each class.
    #[arg(long)]
    pub(crate) probabilities: bool,
}
