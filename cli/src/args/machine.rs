//! Arguments of the `machine` subcommands.

use clap::{Args, Subcommand};

#[derive(Debug, Subcommand)]
pub(crate) enum MachineCommand {
    /// List your machines.
    List,
    /// Sign again that an enrolled machine is yours, so that buyers can encrypt jobs for it. Only a machine that was
    /// enrolled before the cluster had encryption needs this.
    Confirm {
        /// Full id of the machine, as its worker prints it.
        machine: String,
    },
    /// Confirm that a machine is yours, after starting its worker with `share` or
    /// `worker --owner-account`.
    Enrol {
        /// Invitation code that the worker printed (16 hex digits).
        #[arg(value_parser = super::share::invitation)]
        invitation: String,
        /// Machine id or a unique prefix of it, if several machines are waiting with this
        /// invitation.
        #[arg(long)]
        machine: Option<String>,
        /// Skip the confirmation prompt.
        #[arg(long, short)]
        yes: bool,
    },
    /// Show what a machine is doing, or why it receives no work.
    Explain { machine: String },
    /// Let a machine finish its current work and rental, and assign it nothing new until `resume`.
    Drain { machine: String },
    /// Let a drained machine receive work again.
    Resume { machine: String },
    /// Lend your machines to another account free of charge.
    ///
    /// The workers must allow other accounts' programs (`worker --programs renters`).
    Lend {
        /// Id of the borrowing account, or your own id to set your own share.
        #[arg(required_unless_present = "all")]
        account: Option<String>,
        /// Lend to every account of a closed network. Each still has to accept the loan, and a loan to one
        /// account overrides these terms.
        #[arg(long, conflicts_with = "account")]
        all: bool,
        /// Fair-share weight of the account, from 1 to 1000. The account with the lowest usage
        /// relative to its weight is scheduled first.
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000))]
        weight: u32,
        /// Maximum CPU cores that the account may use at once, where each machine in use counts
        /// with all its cores; 0 means no limit.
        #[arg(long, default_value_t = 0)]
        cores: u32,
        /// Start no new work for the account while its recent usage exceeds this many core-hours.
        /// Usage decays with a half-life of one day; 0 means no limit.
        #[arg(long, default_value_t = 0)]
        hours: u32,
        /// Stop lending to the account. Running tasks finish.
        #[arg(long, conflicts_with_all = ["weight", "cores", "hours"])]
        end: bool,
    },
    /// Let your jobs also run on machines that another account lends you. Their owner can see your
    /// programs and files.
    Borrow {
        /// Id of the lending account.
        account: String,
        /// Stop using the account's machines. Running tasks finish.
        #[arg(long)]
        end: bool,
    },
    /// List the accounts that you lend machines to or borrow from, with their usage.
    Loans,
    /// Revoke a machine permanently.
    ///
    /// Its key becomes invalid, its benchmark results and reliability record are lost, and its
    /// offers and rentals end. To enrol the computer again as a new machine, start a worker with a
    /// new data directory.
    Revoke(RevokeArgs),
}

#[derive(Debug, Args)]
pub(crate) struct RevokeArgs {
    pub(crate) machine: String,
    /// Skip the confirmation prompt.
    #[arg(long)]
    pub(crate) yes: bool,
}
