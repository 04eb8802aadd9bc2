//! Arguments of the `admin` subcommands.

use super::PowerPolicyArgs;
use clap::{Args, Subcommand};
use matrixai_client::{duration, sizes};

/// Every subcommand that changes a setting creates a proposal. The proposal is executed once the
/// number of approving administrators, including the proposer, reaches the cluster's threshold.
/// With a threshold of one, it is executed immediately.
#[derive(Debug, Subcommand)]
pub(crate) enum AdminCommand {
    /// List the administrators, the coordinator nodes and the open proposals.
    List,
    /// Approve a proposal.
    Approve {
        /// Proposal id, or a unique prefix of it.
        proposal: String,
        /// Skip the confirmation prompt.
        #[arg(long)]
        yes: bool,
    },
    /// Withdraw one of your proposals.
    Withdraw { proposal: String },
    /// Set the network fee for jobs submitted after the change.
    Fee {
        /// Fee in basis points (100 = 1%).
        basis_points: u32,
    },
    /// Set an account's role.
    Role {
        /// Account id, or a unique prefix of it.
        account: String,
        /// New role: admin, operator, auditor or user.
        role: String,
    },
    /// Set how many administrators must approve a proposal.
    Threshold {
        /// Number of approvals required.
        admins: u32,
    },
    /// Set rate limits and quotas, for one account or as the network's default.
    Limits(LimitsArgs),
    /// Set how long closed jobs stay in the coordinators' memory.
    ///
    /// Closed jobs, ended offers, settled rentals and deleted volumes retire into records on disk,
    /// where every command still finds them. The oldest one retires as soon as any of the three limits
    /// is reached, so a limit of 0 retires them at once. Omitted options keep their current values.
    Retirement(RetirementArgs),
    /// Set the budgets for the coordinators' state and log.
    ///
    /// An account that has used up a budget for state cannot create new work, but its reports,
    /// payments and cancellations go on. Omitted options keep their current values.
    Budgets(BudgetsArgs),
    /// Set the minimum balance that every account must keep.
    Minimum {
        /// Minimum balance, in MAI.
        amount: String,
    },
    /// Set the formula for machines' effective power. It applies from each machine's next full
    /// hour.
    Power(PowerPolicyArgs),
    /// Set who is credited when the results of a drilling work unit differ.
    Disagreement {
        /// "all_lose" credits no machine; "wrong_lose" credits the machines whose result was
        /// correct.
        policy: String,
    },
    /// Set the stake (security deposit) required for each machine offered for rent.
    Stake {
        /// Stake in MAI; 0 requires none.
        amount: String,
    },
    /// Set the price that accounts pay for the data that the coordinators store for them.
    ///
    /// A higher price applies after a notice of seven days, and a lower one at once.
    StoragePrice {
        /// Price in MAI per GiB and day; 0 makes storage free.
        amount: String,
    },
    /// Raise the number of dishonest coordinators against which the ledger stays correct.
    ///
    /// F needs 3F + 1 voters and a threshold of at least two administrators. It cannot be lowered
    /// again.
    Tolerate {
        /// Number of dishonest coordinators.
        #[arg(value_name = "F")]
        tolerates: u32,
    },
    /// Set how long a party to a dispute may be offline without any loss.
    Outage {
        /// Duration, such as 30m or 2h, of at most 7 days. A new cluster allows one hour.
        #[arg(value_name = "TIME", value_parser = duration::short_seconds)]
        outage_s: u32,
    },
    /// Lift the suspension of a machine that was proven wrong, for example after a repair.
    ///
    /// Its deposit, its pay and its computing power do not return. Its owner must offer it again, with a
    /// new deposit.
    Pardon {
        /// Machine id, or a unique prefix of it.
        machine: String,
    },
    /// Enable or disable signed log blocks, or change their reward and length.
    Blocks {
        /// Share of newly emitted money that rewards block writers, in basis points, taken from the
        /// treasury's share; 0 disables blocks. In a backed network any other value enables them, and
        /// `admin rewards` sets their reward.
        block_bp: u32,
        /// Number of epochs per block; 0 chooses ten minutes' worth.
        #[arg(long, default_value_t = 0)]
        block_epochs: u32,
    },
    /// Set the most that a backed network pays as rewards in a day.
    ///
    /// All rewards start at 0, and an omitted one stays as it is. Each is paid only as far as its budget has
    /// money, which anybody can give with `account fund`.
    Rewards(RewardsArgs),
    /// Upgrade to the next version of the protocol rules, once every voting coordinator supports
    /// it.
    Rules {
        /// Version number of the rules.
        version: u32,
    },
    /// Create money in the issuer's account, for a payment received outside the network.
    Issue(MoneyActionArgs),
    /// Destroy money in the issuer's account, for a payout made outside the network.
    Redeem(MoneyActionArgs),
    /// Pay an account from one of the network's budgets.
    Grant {
        /// Budget to pay from: "treasury", "subsidy" or "campaigns".
        budget: String,
        /// Id of the receiving account.
        to: String,
        #[command(flatten)]
        deed: MoneyActionArgs,
    },
    #[command(flatten)]
    Oversight(OversightCommand),
}

#[derive(Debug, clap::Args)]
#[group(required = true)]
pub(crate) struct RewardsArgs {
    /// Daily limit on subsidies, which return half of the fee to providers, from the subsidy budget.
    #[arg(long, value_name = "MAI")]
    pub(crate) subsidy: Option<String>,
    /// Daily reward that machines share for drilling, from the campaigns budget.
    #[arg(long, value_name = "MAI")]
    pub(crate) campaigns: Option<String>,
    /// Daily reward that machines share for blocks, from the treasury.
    #[arg(long, value_name = "MAI")]
    pub(crate) blocks: Option<String>,
}

// None of these subcommands can move an account's money.
#[derive(Debug, Subcommand)]
pub(crate) enum OversightCommand {
    /// Close the network to outsiders, or open it again.
    ///
    /// In a closed network, only admitted accounts can be opened, and every read needs the key of an account, a
    /// member or a machine.
    Membership {
        /// "required" closes the network, and "open" opens it.
        #[arg(value_parser = ["required", "open"])]
        mode: String,
    },
    /// Let people open accounts in a closed network.
    Admit {
        /// Public keys, as `account key` prints them, or full account ids.
        #[arg(required = true, value_name = "KEY")]
        accounts: Vec<String>,
    },
    /// Stop an account and its members from starting work, spending money and reading private data.
    ///
    /// Its running jobs go on until you cancel them. It can still end its own work and take part in disputes.
    Suspend {
        /// Account id, or a unique prefix of it.
        account: String,
    },
    /// End the suspension of an account.
    Resume {
        /// Account id, or a unique prefix of it.
        account: String,
    },
    /// Cancel jobs of any owner. They are billed as if the owner had cancelled them.
    Cancel {
        /// Job ids, or unique prefixes of them.
        #[arg(required_unless_present = "account", value_name = "JOB")]
        jobs: Vec<String>,
        /// Cancel all open jobs of this account.
        #[arg(long, conflicts_with = "jobs")]
        account: Option<String>,
    },
    /// Keep new work from a machine of any owner. Its owner cannot undo this.
    Drain {
        /// Machine id, or a unique prefix of it.
        machine: String,
        /// Let the machine get work again.
        #[arg(long)]
        resume: bool,
    },
    /// Delete the stored inputs and outputs of an account's closed jobs, and its volumes.
    ///
    /// The log keeps names, hashes and payments. Data that a dispute could need is deleted once it no longer can.
    Erase {
        /// Account id, or a unique prefix of it.
        account: String,
        /// Delete only the data of this member's jobs, and the volumes named with --volume.
        #[arg(long, value_name = "NAME")]
        member: Option<String>,
        /// Delete only this volume, and the jobs of --member. The option can be repeated.
        #[arg(long = "volume", value_name = "NAME")]
        volumes: Vec<String>,
        /// Skip the confirmation prompt.
        #[arg(long)]
        yes: bool,
    },
    /// Name the portal, which provides single sign-on and notifications.
    Portal {
        /// Origin of the portal, such as https://portal.example.org.
        #[arg(required_unless_present = "remove")]
        url: Option<String>,
        /// Remove the portal.
        #[arg(long, conflicts_with = "url")]
        remove: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct MoneyActionArgs {
    /// Amount, in MAI.
    pub(crate) amount: String,
    /// External reference, such as an invoice number, 1 to 64 bytes. Each reference can be used
    /// only once, which prevents duplicate payments.
    #[arg(long)]
    pub(crate) reference: String,
    /// Skip the confirmation prompt.
    #[arg(long)]
    pub(crate) yes: bool,
}

#[derive(Debug, Args)]
pub(crate) struct LimitsArgs {
    /// Account to set the limits for; omit it to set the network's default limits.
    #[arg(long)]
    pub(crate) account: Option<String>,
    /// Remove the account's own limits, so that the network's defaults apply.
    #[arg(long, conflicts_with_all = ["rate", "burst", "open_max", "storage_bytes"])]
    pub(crate) default: bool,
    /// Maximum commands per second for each key; 0 means no limit.
    #[arg(long, default_value_t = 0)]
    pub(crate) rate: u32,
    /// Maximum burst of commands; required with --rate.
    #[arg(long, default_value_t = 0)]
    pub(crate) burst: u32,
    /// Maximum number of open offers, orders and jobs; 0 means no limit.
    #[arg(long, default_value_t = 0)]
    pub(crate) open_max: u32,
    /// Maximum total size of the artifacts that each coordinator accepts from the account, e.g.
    /// 10GiB; 0 means no limit. Default: the current quota.
    #[arg(long = "storage", alias = "storage-bytes", value_name = "SIZE", value_parser = sizes::bytes)]
    pub(crate) storage_bytes: Option<u64>,
}

#[derive(Debug, Default, Args)]
#[group(required = true, multiple = true)]
pub(crate) struct RetirementArgs {
    /// Time for which a closed job stays in memory, such as 1h; at most 30d.
    #[arg(long = "after", value_name = "TIME", value_parser = duration::short_seconds)]
    pub(crate) after_s: Option<u32>,
    /// Maximum number of closed jobs in memory; at most 1,000,000.
    #[arg(long, value_name = "N")]
    pub(crate) count: Option<u32>,
    /// Maximum total size of the closed jobs in memory, such as 16MiB; at most 1GiB.
    #[arg(long, value_name = "SIZE", value_parser = sizes::bytes)]
    pub(crate) bytes: Option<u64>,
}

#[derive(Debug, Default, Args)]
#[group(required = true, multiple = true)]
pub(crate) struct BudgetsArgs {
    /// State that all accounts together may use, such as 2GiB; at least 64KiB.
    #[arg(long, value_name = "SIZE", value_parser = sizes::bytes)]
    pub(crate) total_state: Option<u64>,
    /// State that one account may use; 0 means no limit.
    #[arg(long, value_name = "SIZE", value_parser = sizes::bytes)]
    pub(crate) account_state: Option<u64>,
    /// Bytes that one key may add to the log in a day; 0 means no limit.
    #[arg(long, value_name = "SIZE", value_parser = sizes::bytes)]
    pub(crate) daily_log: Option<u64>,
    /// State that all unfunded accounts together may use; 0 means no limit.
    #[arg(long, value_name = "SIZE", value_parser = sizes::bytes)]
    pub(crate) unfunded_state: Option<u64>,
    /// Bytes that all unfunded accounts together may add to the log or upload in a day; 0 means no
    /// limit.
    #[arg(long, value_name = "SIZE", value_parser = sizes::bytes)]
    pub(crate) unfunded_daily_log: Option<u64>,
    /// Balance in MAI, including reserved money, from which an account counts as funded.
    #[arg(long, value_name = "AMOUNT")]
    pub(crate) funded_balance: Option<String>,
}
