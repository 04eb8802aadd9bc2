//! Arguments of `ps` and `job list`.

use clap::{Args, builder::NonEmptyStringValueParser};
use matrixai_client::{jobs::JobCursor, moment::Moment};

/// The ledger's states and `held`, in the order in which the help lists them.
const STATES: [&str; 14] = [
    "waiting",
    "held",
    "scheduled",
    "running",
    "completed",
    "seeding",
    "training",
    "challenging",
    "verifying",
    "settled",
    "failed",
    "cancelled",
    "expired",
    "rejected",
];

#[derive(Debug, Args)]
pub(crate) struct PsArgs {
    /// Include finished jobs. --state, --limit and --cursor imply this.
    #[arg(short, long)]
    pub(crate) all: bool,
    #[command(flatten)]
    pub(crate) filter: JobFilterArgs,
    /// Number of jobs on a page. With --all, the default is 1,000.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) limit: Option<u32>,
}

#[derive(Debug, Args)]
pub(crate) struct JobListArgs {
    /// List only your own jobs.
    #[arg(long)]
    pub(crate) mine: bool,
    /// List only the jobs of this account (its id, or a unique prefix of it).
    #[arg(long, value_name = "ACCOUNT", conflicts_with = "mine")]
    pub(crate) owner: Option<String>,
    #[command(flatten)]
    pub(crate) filter: JobFilterArgs,
    /// Number of jobs on a page.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) limit: u32,
}

#[derive(Debug, Default, Args)]
pub(crate) struct JobFilterArgs {
    /// List only jobs with exactly this name.
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    pub(crate) name: Option<String>,
    /// List only the jobs of this member. The option --project selects a project's jobs.
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) member: Option<String>,
    /// List only jobs in this state.
    #[arg(long, value_parser = STATES)]
    pub(crate) state: Option<String>,
    /// List only jobs submitted at or after this time: a date in UTC, such as 2026-12-01 or
    /// '2026-12-01 08:30', or a time before now, such as 2h or 7d.
    #[arg(long, value_name = "WHEN")]
    pub(crate) since: Option<Moment>,
    /// List only jobs submitted before this time, which is written as for --since.
    #[arg(long, value_name = "WHEN")]
    pub(crate) until: Option<Moment>,
    /// Continue a list at the cursor that its previous page has printed.
    #[arg(long)]
    pub(crate) cursor: Option<JobCursor>,
}

#[cfg(test)]
mod tests {
    use super::STATES;
    use std::collections::BTreeSet;

    #[test]
    fn the_state_filter_accepts_every_state_of_the_ledger() {
        let mut expected = BTreeSet::from(matrixai_protocol::jobs::STATES);
        expected.insert("held");
        assert_eq!(BTreeSet::from(STATES), expected);
    }
}
