//! Arguments of the `access` subcommands.

use clap::{Args, Subcommand};
use matrixai_client::moment::Moment;
use std::{path::PathBuf, str::FromStr};

const ROLES: [&str; 3] = ["read", "submit", "admin"];

#[derive(Debug, Subcommand)]
pub(crate) enum AccessCommand {
    /// Add a member to your account, with a key of its own.
    ///
    /// The member's jobs belong to your account, and your account pays for them. Only the account's own key can
    /// transfer money, sell machines or change the account's keys.
    #[command(group(clap::ArgGroup::new("source").required(true).args(["out", "public_key"])))]
    Add {
        /// Name of the member, of at most 64 bytes. It is public and can never be erased.
        name: String,
        /// "read" sees the team's jobs and results; "submit" also runs jobs and manages its own; "admin" also
        /// manages members and all of the team's jobs.
        #[arg(long, value_parser = ROLES)]
        role: String,
        #[command(flatten)]
        key: KeySourceArgs,
        #[command(flatten)]
        terms: TermsArgs,
    },
    /// Create a key on your own computer, and print the public text with which a team can add it.
    Request {
        /// Full id of the team's account.
        account: String,
        /// New file for the key.
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
    },
    /// Change a member's terms, extend its keys, or give it a further key.
    ///
    /// Omitted options keep their current values. Only the account's own key, and the member that has added this
    /// one, can do this.
    Update {
        /// Name of the member.
        name: String,
        /// New role: read, submit or admin.
        #[arg(long, value_parser = ROLES)]
        role: Option<String>,
        #[command(flatten)]
        key: KeySourceArgs,
        #[command(flatten)]
        terms: TermsArgs,
    },
    /// List an account's members, with their roles, budgets and expiries.
    List {
        /// Account id; by default the account of --key.
        account: Option<String>,
    },
    /// Remove a member. Its keys stop working at once, and its open shells end within seconds.
    ///
    /// The members that it has added are revoked too. Running jobs and rentals go on unless you give --cancel-jobs,
    /// and recurring jobs start no further runs.
    Revoke {
        /// Name of the member.
        name: String,
        /// Also cancel its jobs, orders and rentals. This works for a member that was revoked earlier, too.
        #[arg(long)]
        cancel_jobs: bool,
        /// Keep the members that it has added.
        #[arg(long)]
        keep_members: bool,
    },
    /// Print a bearer token with which scripts can read the HTTP API of a closed network for a day.
    Token,
}

#[derive(Debug, Args)]
pub(crate) struct KeySourceArgs {
    /// Create the member's key in this new file.
    #[arg(long, value_name = "FILE")]
    pub(crate) out: Option<PathBuf>,
    /// Use the key whose text `access request` has printed, so that no secret has to be sent.
    #[arg(long, value_name = "TEXT", conflicts_with = "out")]
    pub(crate) public_key: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct TermsArgs {
    /// Money that the member may reserve in each UTC day. Without it, the member runs only free jobs.
    #[arg(long, value_name = "MAI")]
    pub(crate) daily_budget: Option<String>,
    /// Expiry of the key: a duration such as 12h or 90d, a date in UTC such as 2027-09-30, or "never". A new key
    /// lasts as long as yours by default.
    #[arg(long, value_name = "TIME")]
    pub(crate) expires: Option<Expiry>,
    /// Ids of the only accounts that the member may pay, at most 16 and comma-separated, or "any".
    #[arg(long, value_name = "ACCOUNTS", value_delimiter = ',')]
    pub(crate) sellers: Option<Vec<String>>,
    /// Maximum number of CPU cores that the member's jobs use at once; "any" or 0 means no limit.
    #[arg(long, value_name = "N", value_parser = parse_limit)]
    pub(crate) cores: Option<u32>,
    /// Maximum number of GPUs that the member's jobs use at once; "any" or 0 means no limit.
    #[arg(long, value_name = "N", value_parser = parse_limit)]
    pub(crate) gpus: Option<u32>,
    /// Fair-share weight among the team's members, from 1 to 1000 [default: 1].
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub(crate) weight: Option<u32>,
}

fn parse_limit(text: &str) -> Result<u32, &'static str> {
    if text == "any" { Ok(0) } else { text.parse().map_err(|_| "give a whole number, or \"any\"") }
}

/// The expiry of a key, as the user has written it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Expiry {
    Never,
    /// The time in ms since the Unix epoch.
    At(u64),
    /// The number of seconds from now.
    After(u64),
}

impl FromStr for Expiry {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.parse() {
            Ok(Moment::At(ms)) => Ok(Self::At(ms)),
            Ok(Moment::Ago(seconds)) => Ok(Self::After(seconds)),
            Err(_) if text == "never" => Ok(Self::Never),
            Err(_) => Err(
                "give a duration such as 12h or 90d, a date in UTC such as 2027-09-30, or never",
            ),
        }
    }
}
