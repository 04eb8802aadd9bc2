//! The options that say how `train --label` reads its table. Each is also a field of `[data]` in a job file.

use clap::Args;

/// The values of `--dates`.
pub(super) const DATE_ORDERS: [&str; 2] = ["day-first", "month-first"];

#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Tables (with --label)")]
#[group(id = "table_options", multiple = true, requires = "label")]
pub(crate) struct TableArgs {
    /// Whether the label holds classes or a quantity; by default its values decide.
    #[arg(long, value_parser = ["classification", "regression"])]
    pub(crate) task: Option<String>,
    /// Read this word as a missing value, in addition to NA, null and the like. Can be repeated.
    #[arg(long, value_name = "WORD", allow_negative_numbers = true)]
    pub(crate) missing: Vec<String>,
    /// Do not learn from this column. Can be repeated.
    #[arg(long, value_name = "COLUMN")]
    pub(crate) leave_out: Vec<String>,
    /// Learn from this column although it looks like a counter or an identifier. Can be repeated.
    #[arg(long, value_name = "COLUMN")]
    pub(crate) keep: Vec<String>,
    /// Read this column as categories exactly as written: case matters, and NA is a value. Can be repeated.
    #[arg(long, value_name = "COLUMN")]
    pub(crate) verbatim: Vec<String>,
    /// The decimal separator, if the table leaves it open.
    #[arg(long, value_name = "SIGN", value_parser = [".", ","])]
    pub(crate) decimal: Option<String>,
    /// The order of day and month in dates, if the table leaves it open.
    #[arg(long, value_name = "ORDER", value_parser = DATE_ORDERS)]
    pub(crate) dates: Option<String>,
}
