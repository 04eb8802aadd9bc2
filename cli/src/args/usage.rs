//! Arguments of `usage`.

use clap::Args;
use matrixai_client::moment::Moment;

#[derive(Debug, Args)]
pub(crate) struct UsageArgs {
    /// Columns by which the usage is grouped, comma-separated.
    #[arg(long, value_name = "COLUMNS", value_delimiter = ',', default_value = "member", value_parser = ["member", "project", "machine", "day", "account"])]
    pub(crate) by: Vec<String>,
    /// First day: a date such as 2027-01-01, or a time before now such as 7d. The default is the first day of the
    /// month of --to.
    #[arg(long, value_name = "DATE")]
    pub(crate) from: Option<Moment>,
    /// Last day, which is included. The default is today.
    #[arg(long, value_name = "DATE")]
    pub(crate) to: Option<Moment>,
    /// Count only the jobs of this member.
    #[arg(long, value_name = "NAME")]
    pub(crate) member: Option<String>,
    /// Report on this account instead of your own.
    #[arg(long)]
    pub(crate) account: Option<String>,
    /// Report on all accounts.
    #[arg(long, conflicts_with = "account")]
    pub(crate) all: bool,
    /// Report what all accounts have used of the account's machines.
    #[arg(long, conflicts_with = "all")]
    pub(crate) machines: bool,
    /// Print the report as CSV (RFC 4180).
    #[arg(long)]
    pub(crate) csv: bool,
}
