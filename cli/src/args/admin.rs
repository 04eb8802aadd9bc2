//! What `admin` takes.

use super::PowerPolicyArgs;
use crate::sizes;
use clap::{Args, Subcommand};

/// Every verb that changes something makes a proposal. It is executed when as many admins as the cluster's threshold
/// says have approved it, the proposer included; where that is one, at once.
#[derive(Debug, Subcommand)]
pub(crate) enum AdminVerb {
    /// Who administers the cluster, its nodes, and the open proposals.
    List,
    /// Approve a proposal.
    Approve {
        /// The proposal: its id, or the first digits of that.
        proposal: String,
        /// Do not ask.
        #[arg(long)]
        yes: bool,
    },
    /// Take a proposal of the signing account back.
    Withdraw { proposal: String },
    /// The fee on jobs submitted from then on.
    Fee {
        /// Hundredths of a per cent.
        basis_points: u32,
    },
    /// What an account may do: admin, operator, auditor or user.
    Role {
        /// The account: its id, or the first digits of that.
        account: String,
        /// One of those four.
        role: String,
    },
    /// How many admins must approve.
    Threshold {
        /// How many.
        admins: u32,
    },
    /// What accounts may use.
    Limits(LimitsArgs),
    /// What every account must keep.
    Minimum {
        /// MAI.
        amount: String,
    },
    /// How effective power is made of what machines earn; counts from each machine's next full hour on.
    Power(PowerPolicyArgs),
    /// What becomes of a drilling unit whose results differ.
    Disagreement {
        /// "all_lose": nobody is credited; "wrong_lose": those who were right are.
        policy: String,
    },
    /// What each machine that is offered deposits.
    Stake {
        /// MAI; 0 for none.
        amount: String,
    },
    /// Begin or end blocks, or change their reward and length.
    Blocks {
        /// Their share of the emission, in basis points, out of the treasury's; 0 ends them.
        block_bp: u32,
        /// Epochs that one covers; 0: ten minutes' worth.
        #[arg(long, default_value_t = 0)]
        block_epochs: u32,
    },
    /// Switch to the next rules, once every voter's build applies them.
    Rules {
        /// Their number.
        version: u32,
    },
    /// Make money for the issuer's account, which somebody paid for outside.
    Issue(DeedArgs),
    /// Burn money of the issuer's account, which was paid out outside.
    Redeem(DeedArgs),
    /// Pay an account out of a budget.
    Grant {
        /// "treasury", "subsidy" or "campaigns".
        budget: String,
        /// Account id of the receiver.
        to: String,
        #[command(flatten)]
        deed: DeedArgs,
    },
}

#[derive(Debug, Args)]
pub(crate) struct DeedArgs {
    /// MAI.
    pub(crate) amount: String,
    /// What it answers to outside, 1 to 64 bytes. Nothing is ever done twice under one reference.
    #[arg(long)]
    pub(crate) reference: String,
    /// Do not ask.
    #[arg(long)]
    pub(crate) yes: bool,
}

#[derive(Debug, Args)]
pub(crate) struct LimitsArgs {
    /// Whose; the network's default if absent.
    #[arg(long)]
    pub(crate) account: Option<String>,
    /// Take the account's own limits away.
    #[arg(long, conflicts_with_all = ["rate", "burst", "open_max", "storage_bytes"])]
    pub(crate) default: bool,
    /// Commands a second of each key; 0 is no limit.
    #[arg(long, default_value_t = 0)]
    pub(crate) rate: u32,
    /// Commands that may come at once; needed with --rate.
    #[arg(long, default_value_t = 0)]
    pub(crate) burst: u32,
    /// Open offers and jobs; 0 is no limit.
    #[arg(long, default_value_t = 0)]
    pub(crate) open_max: u32,
    /// Artifacts that one coordinator takes, e.g. 10GiB; 0 is no limit.
    #[arg(long = "storage", alias = "storage-bytes", value_name = "SIZE", default_value = "0", value_parser = sizes::bytes)]
    pub(crate) storage_bytes: u64,
}
