//! Arguments of the `offer`, `market` and `order` subcommands.

use super::machine::RevokeArgs;
use clap::{Args, Subcommand};
use matrixai_client::{
    duration::{hours, minutes, seconds},
    sizes::gibibytes,
};

#[derive(Debug, Subcommand)]
pub(crate) enum OfferCommand {
    /// Offer one of your machines for rent.
    #[command(group(clap::ArgGroup::new("notice").args(["grace", "grace_min"])))]
    Make {
        /// Id of the machine to offer.
        machine: String,
        /// Asking price, in MAI per hour, e.g. 0.5.
        #[arg(long, allow_hyphen_values = true)]
        price: String,
        /// Shortest rental that an order may request, e.g. 10min.
        #[arg(long = "min", alias = "min-s", value_name = "TIME", default_value = "1s", value_parser = seconds)]
        min_s: u64,
        /// Longest rental that an order may request, e.g. 12h or 7d.
        #[arg(long = "max", alias = "max-s", value_name = "TIME", default_value = "1d", value_parser = seconds)]
        max_s: u64,
        /// Time until the offer expires, e.g. 12h or 7d.
        #[arg(long, value_name = "TIME", default_value = "1d", value_parser = seconds)]
        valid: u64,
        /// Same as --valid, but a plain number means hours.
        #[arg(long, hide = true, value_parser = hours, conflicts_with = "valid")]
        hours: Option<u64>,
        /// Disk space included in the rental, e.g. 100GiB; by default all that the machine has.
        #[arg(long, value_name = "SIZE", value_parser = gibibytes)]
        disk: Option<u32>,
        /// Make the offer interruptible: a rental may be preempted by an order that pays at least
        /// this price, in MAI per hour.
        #[arg(long, requires = "notice")]
        reserve: Option<String>,
        /// Paid grace period that the buyer gets before preemption, from 1min to 12h.
        #[arg(long, value_name = "TIME", value_parser = seconds, requires = "reserve")]
        grace: Option<u64>,
        /// Same as --grace, but a plain number means minutes.
        #[arg(long, hide = true, value_parser = minutes, requires = "reserve")]
        grace_min: Option<u64>,
        /// Query that a buyer must match, e.g. 'age > 24h && reliability > 0.9' (see
        /// docs/use/queries.md).
        #[arg(long, value_name = "QUERY", default_value = "")]
        buyers: String,
        /// Bill a buyer who ends a rental early for the full started hour, instead of by the second
        /// (at least 60 s).
        #[arg(long)]
        by_hour: bool,
        /// Skip the confirmation prompt for a machine on which renters cannot run programs.
        #[arg(long, short)]
        yes: bool,
    },
    /// Change an offer's price or expiry. The offer moves behind other offers at the same price.
    #[command(group(clap::ArgGroup::new("new").required(true).multiple(true).args(["price", "valid", "hours", "reserve"])))]
    Amend {
        offer: String,
        /// New price, in MAI per hour; unchanged by default.
        #[arg(long)]
        price: Option<String>,
        /// New time from now until the offer expires, e.g. 12h or 7d; unchanged by default.
        #[arg(long, value_name = "TIME", value_parser = seconds)]
        valid: Option<u64>,
        /// Same as --valid, but a plain number means hours.
        #[arg(long, hide = true, value_parser = hours, conflicts_with = "valid")]
        hours: Option<u64>,
        /// For an interruptible offer, the new minimum price at which an order preempts a rental,
        /// in MAI per hour; unchanged by default.
        #[arg(long)]
        reserve: Option<String>,
    },
    /// Withdraw an offer.
    Withdraw {
        /// Id of the offer, or of a machine that has exactly one offer.
        offer: String,
    },
    /// Suggest a price for a machine from the asking and agreed prices of machines of similar
    /// speed.
    Suggest {
        /// Id of the machine to price.
        machine: String,
    },
    /// Explain how an offer compares with its competition.
    ///
    /// The report shows which waiting orders the offer misses and why, which orders went to cheaper
    /// offers, the price that would win an order, and what similar machines earn.
    Explain { offer: String },
    /// List the offers that are available now, cheapest first.
    List {
        /// List your own offers, including those of rented machines.
        #[arg(long)]
        mine: bool,
        /// Include withdrawn and expired offers, newest first.
        #[arg(long)]
        all: bool,
        /// Continue the list at the cursor that its previous page has printed.
        #[arg(long, requires = "all")]
        cursor: Option<String>,
    },
    /// Alias of `machine revoke`, which revokes the machine itself. To end only an offer, use
    /// `offer withdraw`.
    #[command(hide = true)]
    Revoke(RevokeArgs),
}

#[derive(Debug, Subcommand)]
pub(crate) enum MarketCommand {
    /// Attest a machine property that cannot be measured remotely (auditors only).
    Attest {
        machine: String,
        /// Property to attest: cores, ram, disk, disk.speed, network or gpu_ram.
        quality: String,
        /// Attested value, in cores, bytes or bytes per second, e.g. 16GiB or 125MB; 0 withdraws
        /// the attestation.
        value: String,
    },
    /// List the machines available for rent, best first.
    ///
    /// A machine that has not been benchmarked yet can be rented once it has completed drilling.
    /// With a key, the list includes restricted offers whose conditions your account meets.
    List(ListArgs),
    /// Show the order book: available offers and waiting orders, best first.
    Book {
        /// Number of offers and of orders to show.
        #[arg(long, default_value_t = 20)]
        limit: usize,
    },
    /// Explain why an order or job is waiting for machines, and suggest the cheapest change that
    /// would fill it now.
    Explain { order: String },
    /// List past rental agreements, newest first.
    History {
        /// Number of agreements to list, at most 1,000.
        #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1_000))]
        limit: u32,
    },
}

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Query that the machine and its offer must match, e.g. 'cores >= 8 && region == "europe"'.
    #[arg(long = "where", value_name = "QUERY", default_value = "")]
    pub(crate) query: String,
    /// Minimum number of GPUs.
    #[arg(long, default_value_t = 0)]
    pub(crate) gpus: u32,
    /// Text that the CPU or GPU model name must contain, e.g. 4090.
    #[arg(long, default_value = "")]
    pub(crate) model: String,
    /// Region that the machine's owner has declared, e.g. europe.
    #[arg(long)]
    pub(crate) region: Option<String>,
    /// Sort order; auto lists the lowest price per unit of speed first.
    #[arg(long, default_value = "auto", value_parser = ["auto", "price", "price-per-speed", "speed", "power", "reliability"])]
    pub(crate) sort: String,
    /// Page number, starting at 1.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) page: u32,
    /// Number of rows per page, at most 100.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=100))]
    pub(crate) per_page: u32,
    /// List the machines of a pool separately, instead of in one row. JSON output always does.
    #[arg(long)]
    pub(crate) expand_pools: bool,
    /// List every machine of the cluster, whether offered or not, sorted by id.
    #[arg(long, conflicts_with_all = ["query", "gpus", "model", "region", "sort", "page", "per_page"])]
    pub(crate) all: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum OrderCommand {
    /// Place an order to rent machines. The amount of --total is reserved immediately.
    Place(OrderArgs),
    /// Change a waiting order. The order moves behind other orders with the same price limit.
    #[command(group(clap::ArgGroup::new("new").required(true).multiple(true).args(["machines", "price", "total", "waits", "minutes"])))]
    Amend {
        order: String,
        /// New number of machines still wanted.
        #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
        machines: Option<u32>,
        /// New maximum price per machine, in MAI per hour.
        #[arg(long)]
        price: Option<String>,
        /// New maximum total cost of the order's future rentals, in MAI.
        #[arg(long)]
        total: Option<String>,
        /// New time from now until the order expires, e.g. 30min or 2h.
        #[arg(long, value_name = "TIME", value_parser = seconds)]
        waits: Option<u64>,
        /// Same as --waits, but a plain number means minutes.
        #[arg(long, hide = true, value_parser = minutes, conflicts_with = "waits")]
        minutes: Option<u64>,
    },
    /// Cancel a waiting order. Rentals that it has already started continue.
    Cancel { order: String },
    /// End a rental agreement early, as its buyer or seller.
    ///
    /// The seller is paid after the dispute period (see `cluster economy`), and the unspent escrow
    /// is refunded immediately. A buyer who ends the rental pays for at least the first minute, or
    /// for the started hour if the offer bills by the hour. A seller who ends it lowers the
    /// machine's reliability score.
    End {
        agreement: String,
        /// Skip the confirmation prompt.
        #[arg(long)]
        yes: bool,
    },
    /// Extend a rental at its agreed price.
    Renew {
        agreement: String,
        /// Additional rental time, e.g. 90s, 30min or 2h.
        #[arg(long = "for", value_name = "TIME", value_parser = seconds)]
        for_s: u64,
    },
    /// Explain why an order or job is waiting for machines, and suggest the cheapest change that
    /// would fill it now.
    Explain { order: String },
    /// List your waiting orders and active rental agreements.
    List {
        /// List the orders and agreements of all accounts.
        #[arg(long)]
        everybody: bool,
        /// Include closed agreements.
        #[arg(long)]
        all: bool,
        /// Continue the list at the cursor that its previous page has printed.
        #[arg(long)]
        cursor: Option<String>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct OrderArgs {
    /// Number of machines to rent.
    #[arg(long, default_value_t = 1)]
    pub(crate) machines: u32,
    /// Start as soon as this many machines are available, and add the others as they appear. With
    /// 0, the order is filled completely or not at all.
    #[arg(long = "min-machines", visible_alias = "least", value_name = "N", default_value_t = 0)]
    pub(crate) least: u32,
    /// Maximum price per machine, in MAI per hour, or "market" for the current price at which
    /// enough machines are available. An existing offer is taken at its asking price; an offer that
    /// arrives while the order waits is paid this maximum.
    #[arg(long, allow_hyphen_values = true)]
    pub(crate) price: String,
    /// Maximum total cost, in MAI, including fees.
    #[arg(long, allow_hyphen_values = true)]
    pub(crate) total: String,
    /// Rental time per machine, e.g. 90s, 30min or 2h.
    #[arg(long = "for", value_name = "TIME", default_value = "1h", value_parser = seconds)]
    pub(crate) for_s: u64,
    /// Time for which the order waits for machines before it expires, e.g. 30min or 2h.
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = seconds)]
    pub(crate) waits: u64,
    /// Same as --waits, but a plain number means minutes.
    #[arg(long, hide = true, value_parser = minutes, conflicts_with = "waits")]
    pub(crate) minutes: Option<u64>,
    /// Match only against the offers available now, and do not wait for more.
    #[arg(long)]
    pub(crate) now: bool,
    /// Rent exactly the offer with this id, immediately or not at all.
    #[arg(long)]
    pub(crate) offer: Option<String>,
    /// Time within which a matched machine must start, e.g. 2min. Otherwise the rental is cancelled
    /// free of charge.
    #[arg(long = "start", alias = "start-s", value_name = "TIME", default_value = "2min", value_parser = seconds)]
    pub(crate) start_s: u64,
    /// Time for which a rented machine may be offline, e.g. 5min. After that, its remaining time is
    /// ordered again from another owner.
    #[arg(long = "away", alias = "away-s", value_name = "TIME", default_value = "5min", value_parser = seconds)]
    pub(crate) away_s: u64,
    /// Also accept interruptible offers (`offer make --reserve`), whose rentals can be preempted.
    /// By default only on-demand offers match.
    #[arg(long)]
    pub(crate) interruptible: bool,
    /// Query that each machine must match, e.g. 'cores >= 8' (see docs/use/queries.md). Machines
    /// must also allow renters' containers or programs, unless the query itself mentions
    /// `containers` or `programs`.
    #[arg(long = "where", value_name = "QUERY", default_value = "")]
    pub(crate) query: String,
    /// Also accept machines that allow neither programs nor containers of renters.
    #[arg(long)]
    pub(crate) any_programs: bool,
    /// Choose the machines with the highest value of this expression instead of the cheapest, e.g.
    /// 'speed.fgemm / price'. --total must cover all machines at --price.
    #[arg(long, value_name = "EXPRESSION", default_value = "", hide_default_value = true)]
    pub(crate) prefer: String,
}
