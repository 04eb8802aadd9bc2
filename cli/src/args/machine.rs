//! What `machine` takes.

use clap::{Args, Subcommand};

#[derive(Debug, Subcommand)]
pub(crate) enum MachineVerb {
    /// The signing account's machines.
    List,
    /// Say that a machine is yours whose worker waits for that (`share`, `worker --owner-account`).
    Enrol {
        /// The 16 hex digits that its worker has printed.
        #[arg(value_parser = super::share::invitation)]
        invitation: String,
        /// Which of several that wait: its id, or the first digits of that.
        #[arg(long)]
        machine: Option<String>,
        /// Do not ask.
        #[arg(long, short)]
        yes: bool,
    },
    /// What a machine does, and why it gets nothing.
    Explain { machine: String },
    /// Let a machine finish what it has, a rent included, and get nothing new until `resume`.
    Drain { machine: String },
    /// Let it get work again.
    Resume { machine: String },
    /// Lend another account your machines without a price. Their workers must run others' programs (`worker --programs renters`).
    Lend {
        /// Account id; your own, to say your own part.
        account: String,
        /// Its part beside the others' who use them: whoever has used least for its weight goes first.
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000))]
        weight: u32,
        /// Cores that it may have at once, each machine counting with all of its own; 0 for all.
        #[arg(long, default_value_t = 0)]
        cores: u32,
        /// Core hours that it may have used lately when it begins something new, of which half count after a day; 0 for any number.
        #[arg(long, default_value_t = 0)]
        hours: u32,
        /// Lend it nothing any more; what runs is finished.
        #[arg(long, conflicts_with_all = ["weight", "cores", "hours"])]
        end: bool,
    },
    /// Have your jobs run on machines that another account lends you, too. Their owner can see your programs and files.
    Borrow {
        /// Account id.
        account: String,
        /// Use them no more; what runs is finished.
        #[arg(long)]
        end: bool,
    },
    /// Whom you lend machines, whose you use, and how much.
    Loans,
    /// End a machine for good: its key can do nothing from now on, and its measurements and its reliability are lost. Its offers and rents
    /// end, and a worker with a new data folder makes the computer another machine.
    Revoke(RevokeArgs),
}

#[derive(Debug, Args)]
pub(crate) struct RevokeArgs {
    pub(crate) machine: String,
    /// Do not ask.
    #[arg(long)]
    pub(crate) yes: bool,
}
