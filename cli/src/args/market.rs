//! Verbs of the market.

use super::machine::RevokeArgs;
use crate::{
    duration::{hours, minutes, seconds},
    sizes::gibibytes,
};
use clap::{Args, Subcommand};

#[derive(Debug, Subcommand)]
pub(crate) enum OfferVerb {
    /// Offer a machine of the signing account.
    #[command(group(clap::ArgGroup::new("notice").args(["grace", "grace_min"])))]
    Make {
        /// Machine id.
        machine: String,
        /// MAI per hour.
        #[arg(long, allow_hyphen_values = true)]
        price: String,
        /// Shortest rent that an order may ask for, e.g. 10min.
        #[arg(long = "min", alias = "min-s", value_name = "TIME", default_value = "1s", value_parser = seconds)]
        min_s: u64,
        /// Longest rent, e.g. 12h or 7d.
        #[arg(long = "max", alias = "max-s", value_name = "TIME", default_value = "1d", value_parser = seconds)]
        max_s: u64,
        /// Time until the offer lapses, e.g. 12h or 7d.
        #[arg(long, value_name = "TIME", default_value = "1d", value_parser = seconds)]
        valid: u64,
        /// The same, a number alone being hours.
        #[arg(long, hide = true, value_parser = hours, conflicts_with = "valid")]
        hours: Option<u64>,
        /// Disk that goes with it, e.g. 100GiB; all that the machine has if none.
        #[arg(long, value_name = "SIZE", value_parser = gibibytes)]
        disk: Option<u32>,
        /// Interruptible: the machine may be taken back for an order that pays at least so much, MAI per hour.
        #[arg(long, requires = "notice")]
        reserve: Option<String>,
        /// Notice that the buyer has then, paid for: 1min to 12h.
        #[arg(long, value_name = "TIME", value_parser = seconds, requires = "reserve")]
        grace: Option<u64>,
        /// The same, a number alone being minutes.
        #[arg(long, hide = true, value_parser = minutes, requires = "reserve")]
        grace_min: Option<u64>,
        /// What a buyer must be, e.g. 'age > 24h && reliability > 0.9' (docs/use/queries.md).
        #[arg(long, value_name = "QUERY", default_value = "")]
        buyers: String,
        /// Who ends a rent early pays the hour that has begun, instead of the seconds that it lasted (at least 60).
        #[arg(long)]
        by_hour: bool,
        /// Do not ask before offering a machine on which renters can run no programs.
        #[arg(long, short)]
        yes: bool,
    },
    /// Give an offer a new price or more time; it goes to the end of those at its price.
    #[command(group(clap::ArgGroup::new("new").required(true).multiple(true).args(["price", "valid", "hours", "reserve"])))]
    Amend {
        offer: String,
        /// MAI per hour; as before if none.
        #[arg(long)]
        price: Option<String>,
        /// Time from now until the offer lapses, e.g. 12h or 7d; as before if none.
        #[arg(long, value_name = "TIME", value_parser = seconds)]
        valid: Option<u64>,
        /// The same, a number alone being hours.
        #[arg(long, hide = true, value_parser = hours, conflicts_with = "valid")]
        hours: Option<u64>,
        /// Of an interruptible offer: what an order pays at least for which the machine is taken back; as before if none.
        #[arg(long)]
        reserve: Option<String>,
    },
    /// Withdraw an offer.
    Withdraw {
        /// Its id, or that of a machine with one offer.
        offer: String,
    },
    /// What machines like one cost: what is asked and what was agreed on, for its speed.
    Suggest {
        /// Machine id.
        machine: String,
    },
    /// How an offer fares: which waiting orders it loses to what, which ones went to others for less, the price that would win one, what
    /// like machines earn.
    Explain { offer: String },
    /// Offers that can be taken now, cheapest first.
    List {
        /// What the signing account offers, rented machines included.
        #[arg(long)]
        mine: bool,
        /// Also those that were withdrawn or have lapsed, newest first.
        #[arg(long)]
        all: bool,
    },
    /// Another name of `machine revoke`: it ends the machine, not an offer. See `offer withdraw`.
    #[command(hide = true)]
    Revoke(RevokeArgs),
}

#[derive(Debug, Subcommand)]
pub(crate) enum MarketVerb {
    /// Say how much a machine has of something that nobody can measure from outside (auditors).
    Attest {
        machine: String,
        /// cores, ram, disk, disk.speed, network or gpu_ram.
        quality: String,
        /// Cores, bytes or bytes a second, e.g. 16GiB or 125MB; 0 takes back what was said.
        value: String,
    },
    /// Machines that are offered and free, best first (unmeasured ones can be rented once they have drilled); with a key also those that are offered to some buyers only, if he is one.
    List(ListArgs),
    /// Offers that can be taken now and waiting orders, best first.
    Book {
        /// Rows of each side.
        #[arg(long, default_value_t = 20)]
        limit: usize,
    },
    /// Why an order or job waits for machines, and the cheapest single change with which it would get them now.
    Explain { order: String },
    /// What was agreed on, newest first.
    History {
        /// Agreements, at most 1,000.
        #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1_000))]
        limit: u32,
    },
}

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// What the machine and its offer must be, e.g. 'cores >= 8 && region == "europe"'.
    #[arg(long = "where", value_name = "QUERY", default_value = "")]
    pub(crate) query: String,
    /// Graphics processors that it must have.
    #[arg(long, default_value_t = 0)]
    pub(crate) gpus: u32,
    /// Part of the name of its processor or of a graphics processor.
    #[arg(long, default_value = "")]
    pub(crate) model: String,
    /// Where its owner says that it stands.
    #[arg(long)]
    pub(crate) region: Option<String>,
    /// What comes first: the lowest price of the speed is the default.
    #[arg(long, default_value = "auto", value_parser = ["auto", "price", "price-per-speed", "speed", "power", "reliability"])]
    pub(crate) sort: String,
    /// Page, from 1.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) page: u32,
    /// Machines of a page.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=100))]
    pub(crate) per_page: u32,
    /// Every machine of the cluster instead, offered or not, in order of id.
    #[arg(long, conflicts_with_all = ["query", "gpus", "model", "region", "sort", "page", "per_page"])]
    pub(crate) all: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum OrderVerb {
    /// Order machines; the total limit is held at once.
    Place(OrderArgs),
    /// Change a waiting order; it goes to the end of those with its limit.
    #[command(group(clap::ArgGroup::new("new").required(true).multiple(true).args(["machines", "price", "total", "waits", "minutes"])))]
    Amend {
        order: String,
        /// Machines that it still wants.
        #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
        machines: Option<u32>,
        /// Highest price of a machine, MAI per hour.
        #[arg(long)]
        price: Option<String>,
        /// What its further agreements may cost, MAI.
        #[arg(long)]
        total: Option<String>,
        /// Time from now for which it waits, e.g. 30min or 2h.
        #[arg(long, value_name = "TIME", value_parser = seconds)]
        waits: Option<u64>,
        /// The same, a number alone being minutes.
        #[arg(long, hide = true, value_parser = minutes, conflicts_with = "waits")]
        minutes: Option<u64>,
    },
    /// Take a waiting order back; what it has led to goes on.
    Cancel { order: String },
    /// End an agreement, as its buyer or its seller: what was earned is paid once the time for disputes is over (`cluster economy`), the rest goes back now. The buyer also pays for what
    /// is left of the first minute, or under an offer by the hour of the hour that has begun; a seller who ends one is less reliable for it.
    End {
        agreement: String,
        /// Do not ask.
        #[arg(long)]
        yes: bool,
    },
    /// Rent a machine for longer, at the agreement's own price.
    Renew {
        agreement: String,
        /// For how much longer, e.g. 90s, 30min or 2h.
        #[arg(long = "for", value_name = "TIME", value_parser = seconds)]
        for_s: u64,
    },
    /// Why an order or job waits for machines, and the cheapest single change with which it would get them now.
    Explain { order: String },
    /// Waiting orders and running agreements of the signing account.
    List {
        /// Of everybody.
        #[arg(long)]
        everybody: bool,
        /// Closed agreements too.
        #[arg(long)]
        all: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct OrderArgs {
    /// Machines wanted.
    #[arg(long, default_value_t = 1)]
    pub(crate) machines: u32,
    /// Take at least so many at once, and the others as they come; otherwise all or none.
    #[arg(long, default_value_t = 0)]
    pub(crate) least: u32,
    /// Highest price of a machine, MAI per hour, or "market": what as many as are wanted cost now. What is offered already costs what it asks; an order that waits pays this to whoever comes later.
    #[arg(long, allow_hyphen_values = true)]
    pub(crate) price: String,
    /// Highest cost of everything, fees included, MAI.
    #[arg(long, allow_hyphen_values = true)]
    pub(crate) total: String,
    /// How long each machine is rented, e.g. 90s, 30min or 2h.
    #[arg(long = "for", value_name = "TIME", default_value = "1h", value_parser = seconds)]
    pub(crate) for_s: u64,
    /// Time for which it waits, e.g. 30min or 2h.
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = seconds)]
    pub(crate) waits: u64,
    /// The same, a number alone being minutes.
    #[arg(long, hide = true, value_parser = minutes, conflicts_with = "waits")]
    pub(crate) minutes: Option<u64>,
    /// Take what is there now and end.
    #[arg(long)]
    pub(crate) now: bool,
    /// This offer or nothing, now.
    #[arg(long)]
    pub(crate) offer: Option<String>,
    /// Time after a match within which a machine must begin, e.g. 2min; otherwise it is given back, for nothing.
    #[arg(long = "start", alias = "start-s", value_name = "TIME", default_value = "2min", value_parser = seconds)]
    pub(crate) start_s: u64,
    /// Time for which a machine may stay away; then what is left of its time is ordered again, of another owner.
    #[arg(long = "away", alias = "away-s", value_name = "TIME", default_value = "5min", value_parser = seconds)]
    pub(crate) away_s: u64,
    /// Take machines that may be taken back, too (`offer make --reserve`); otherwise only those on demand.
    #[arg(long)]
    pub(crate) interruptible: bool,
    /// The query that each machine must match, e.g. 'cores >= 8' (docs/use/queries.md). It must also run the containers or the plain programs of renters,
    /// unless the query itself mentions `containers` or `programs`.
    #[arg(long = "where", value_name = "QUERY", default_value = "")]
    pub(crate) query: String,
    /// Take any machine, also one that would run no program of yours.
    #[arg(long)]
    pub(crate) any_programs: bool,
    /// Take those that are worth most to you instead of the cheapest, e.g. 'speed.fgemm / price'. --total must cover all at --price.
    #[arg(long, value_name = "NUMBER", default_value = "")]
    pub(crate) prefer: String,
}
