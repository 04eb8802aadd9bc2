//! The options that say how `train --label` reads its table. Each is also a field of `[data]` in a
//! job file.

use clap::Args;
use matrixai_client::training::table::DateOrder;

/// The values of `--dates`.
pub(super) const DATE_ORDERS: [&str; 2] = ["day-first", "month-first"];

#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Tables (with --label)")]
#[group(id = "table_options", multiple = true, requires = "label")]
pub(crate) struct TableArgs {
    /// Whether the label is a class or a number; by default inferred from its values.
    #[arg(long, value_parser = ["classification", "regression"])]
    pub(crate) task: Option<String>,
    /// Treat this text as a missing value, in addition to NA, null and similar; may be repeated.
    #[arg(long, value_name = "WORD", allow_negative_numbers = true)]
    pub(crate) missing: Vec<String>,
    /// Do not use this column as a feature; may be repeated.
    #[arg(long, value_name = "COLUMN")]
    pub(crate) leave_out: Vec<String>,
    /// Use this column as a feature even if it looks like a counter or an identifier; may be
    /// repeated.
    #[arg(long, value_name = "COLUMN")]
    pub(crate) keep: Vec<String>,
    /// Read this column as categories exactly as written, so that case matters and NA is a value;
    /// may be repeated.
    #[arg(long, value_name = "COLUMN")]
    pub(crate) verbatim: Vec<String>,
    /// Decimal separator of the table, if it cannot be detected.
    #[arg(long, value_name = "SIGN", value_parser = [".", ","])]
    pub(crate) decimal: Option<String>,
    /// Order of day and month in dates, if it cannot be detected.
    #[arg(long, value_name = "ORDER", value_parser = DATE_ORDERS)]
    pub(crate) dates: Option<String>,
}

/// Converts one of [`DATE_ORDERS`].
pub(crate) fn date_order(value: &str) -> DateOrder {
    if value == "month-first" { DateOrder::MonthFirst } else { DateOrder::DayFirst }
}
