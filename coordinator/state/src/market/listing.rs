//! Read-only market listings: rentable machines, filtered, ranked and paginated, and price
//! suggestions based on similar machines.
//!
//! The default ranking is by price-performance, the cost of 10¹⁵ `fgemm` operations at the hourly
//! price (rounded up), because that makes different machines comparable.

use super::{
    attributes::OfferRows, buyer::Buyer, class::supported_gpu_count, index_sync, query::Query,
};
use crate::{
    ids::{AccountId, MachineId},
    money::Money,
    power::speeds,
    rows::{
        machines::{Inventory, MachineRow},
        market::OfferRow,
        pools::PoolRow,
        reliability::BuyerProfile,
    },
    state::State,
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

/// The maximum number of machines on one page of a listing.
pub const PAGE_MAX: usize = 100;
/// The number of arithmetic operations whose cost is quoted as a machine's price-performance.
pub const PRICED_OPS: u128 = 1_000_000_000_000_000;
/// Two machines are similar if their speeds differ by at most this factor.
pub const SIMILARITY_FACTOR: u64 = 2;
/// The number of recently rented similar machines from which a price suggestion uses trade prices
/// instead of asking prices.
pub const SUGGESTION_TRADES_MIN: usize = 5;

const S_PER_HOUR: u128 = 3_600;

/// The sort order of a listing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Ranking {
    /// Best price-performance first. Unmeasured machines come last, ordered by price.
    #[default]
    Auto,
    /// Lowest hourly price first.
    Price,
    /// Highest speed first.
    Speed,
    /// Machines with the highest recently earned computing power come first, with ties broken by
    /// the total that they have ever earned.
    Power,
    /// Highest reliability first. Machines without a record come last.
    Reliability,
}

impl Ranking {
    /// All rankings with their API names. `price-per-speed` is an alias of `auto`.
    pub const ALL: [(&'static str, Ranking); 6] = [
        ("auto", Ranking::Auto),
        ("price", Ranking::Price),
        ("price-per-speed", Ranking::Auto),
        ("speed", Ranking::Speed),
        ("power", Ranking::Power),
        ("reliability", Ranking::Reliability),
    ];

    /// Returns the ranking with the given API name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|(of, _)| *of == name).map(|(_, ranking)| ranking)
    }
}

/// The filters and ranking of a market search.
#[derive(Debug, Clone, Default)]
pub struct MarketSearch {
    /// The condition that the machine and its offer must satisfy.
    pub query: Query,
    /// The minimum number of GPUs, counting only those that the measured speed supports
    /// (`market/class.rs`).
    pub gpus: usize,
    /// A case-insensitive substring of the CPU model or of a counted GPU's model; empty matches
    /// all.
    pub model: String,
    /// The region that the owner has declared; empty matches all.
    pub region: String,
    /// The searching account. Offers that would not accept this buyer are omitted; with `None`, all
    /// offers that restrict their buyers are omitted.
    pub buyer: Option<AccountId>,
    /// The sort order of the results.
    pub ranking: Ranking,
}

/// One search result: an open offer and its machine.
#[derive(Debug, Clone, Copy)]
pub struct ListedMachine<'a> {
    /// The machine's cheapest open offer that the search accepts.
    pub offer: &'a OfferRow,
    /// The offered machine.
    pub machine: &'a MachineRow,
    /// The machine's `fgemm` speed in operations per second, or `None` if it is not measured yet.
    pub speed: Option<u64>,
    /// The cost of [`PRICED_OPS`] operations, or `None` if the speed is unknown or the cost
    /// overflows.
    pub price_of_speed: Option<Money>,
}

/// One row of a search's results: a single machine, or the matching machines of one pool.
#[derive(Debug, Clone)]
pub struct ListedSeller<'a> {
    /// The pool, if the row stands for one.
    pub pool: Option<&'a PoolRow>,
    /// The best-ranked machine.
    pub best: ListedMachine<'a>,
    /// The pool's other matching machines.
    pub others: Vec<ListedMachine<'a>>,
}

impl<'a> From<ListedMachine<'a>> for ListedSeller<'a> {
    fn from(best: ListedMachine<'a>) -> Self {
        Self { pool: None, best, others: Vec::new() }
    }
}

/// A price suggestion for a machine. The prices of similar machines are scaled to its speed, in
/// minor units per hour.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PriceSuggestion {
    /// The machine's speed in the `fgemm` matrix multiplication benchmark, in operations per
    /// second.
    pub speed: u64,
    /// The current asking price of each similar machine, in ascending order.
    pub asked: Vec<Money>,
    /// The last trade price of each similar machine, in ascending order.
    pub agreed: Vec<Money>,
}

impl PriceSuggestion {
    /// Returns the suggested price: the median trade price, or the median asking price if there are
    /// too few trades. Returns `None` without any data.
    pub fn price(&self) -> Option<Money> {
        let from =
            if self.agreed.len() >= SUGGESTION_TRADES_MIN { &self.agreed } else { &self.asked };
        quantile(from, 50).or_else(|| quantile(&self.agreed, 50))
    }
}

/// Returns a percentile of an ascending list by the nearest-rank method.
pub fn quantile(ascending: &[Money], percent: usize) -> Option<Money> {
    let rank = ascending.len().saturating_mul(percent).div_ceil(100).max(1);
    ascending.get(rank.saturating_sub(1)).copied()
}

impl State {
    /// Returns the rentable machines that match a search, best first, each with its cheapest
    /// matching offer.
    pub fn search(&self, search: &MarketSearch) -> Vec<ListedMachine<'_>> {
        let mut seen = BTreeSet::new();
        let buyer =
            search.buyer.map(|id| Buyer::new(id, BuyerProfile::of(self, id, self.head.now_ms())));
        let takes = |offer: &OfferRow| {
            offer.buyers.accepts_all()
                || buyer.as_ref().is_some_and(|buyer| offer.buyers.accepts(buyer))
        };
        let open = self
            .open_offers()
            .filter(|offer| offer.expires_ms > self.head.now_ms() && takes(offer));
        let listed = open.filter_map(|offer| {
            let machine = self.machines.get(&offer.machine).filter(|row| row.may_be_hired())?;
            let gpus =
                supported_gpu_count(machine.inventory.gpus.len(), self.power.get(&machine.id));
            let wanted = fits(&machine.inventory, gpus, search)
                && search.query.accepts(&OfferRows::of(self, offer));
            // Offers are iterated cheapest first, so the first one seen for a machine is its
            // cheapest.
            (wanted && seen.insert(offer.machine)).then(|| self.listed(offer, machine))
        });
        let mut listed: Vec<ListedMachine<'_>> = listed.collect();
        match search.ranking {
            Ranking::Auto => {
                listed.sort_by_key(|of| (of.price_of_speed.is_none(), of.price_of_speed))
            }
            // The offers are already in price order.
            Ranking::Price => {}
            Ranking::Speed => listed.sort_by_key(|of| Reverse(of.speed)),
            Ranking::Power => listed.sort_by_key(|of| Reverse(self.earned(of.machine.id))),
            Ranking::Reliability => {
                listed.sort_by_key(|of| Reverse(of.machine.reliability.share()))
            }
        }
        listed
    }

    /// Merges the results of a search into one row for each pool. A pool has the rank of its best
    /// machine, because a buyer rents single machines, but its reliability is its shared record.
    pub fn group_pools<'a>(
        &'a self,
        ranked: Vec<ListedMachine<'a>>,
        ranking: Ranking,
    ) -> Vec<ListedSeller<'a>> {
        let (mut sellers, mut positions) = (Vec::<ListedSeller<'_>>::new(), BTreeMap::new());
        for listed in ranked {
            let pool = self.pool_of(listed.machine.id);
            let position = pool.map(|of| *positions.entry(of.operator).or_insert(sellers.len()));
            match position.and_then(|position| sellers.get_mut(position)) {
                Some(seller) => seller.others.push(listed),
                None => sellers.push(ListedSeller { pool, ..listed.into() }),
            }
        }
        if ranking == Ranking::Reliability {
            sellers.sort_by_key(|ListedSeller { pool, best, .. }| {
                Reverse(pool.map_or(best.machine.reliability, |of| of.reliability).share())
            });
        }
        sellers
    }

    /// Returns the open offers whose machines are available now, cheapest first.
    pub fn available_offers(&self) -> impl Iterator<Item = &OfferRow> {
        self.open_offers().filter(|offer| index_sync::available(self, offer))
    }

    /// Suggests a price for a machine from similar machines. Returns `None` while the machine has
    /// no measured speed.
    pub fn suggest(&self, machine: MachineId) -> Option<PriceSuggestion> {
        let owner = self.machines.get(&machine)?.owner;
        let speed = speeds::measured_fgemm(self, machine).filter(|speed| *speed > 0)?;
        let scaled = |other: MachineId, price: Money, seller: AccountId| {
            let of = self.speed_if_similar(speed, other).filter(|_| seller != owner)?;
            scale(price, speed, of)
        };
        // Each machine counts once, however often it was offered or rented: with its lowest
        // unrestricted asking price and its last trade price.
        let unrestricted =
            |offer: &&OfferRow| offer.expires_ms > self.head.now_ms() && offer.buyers.accepts_all();
        let available = |offer: &&OfferRow| {
            self.machines.get(&offer.machine).is_some_and(MachineRow::available)
        };
        let (mut offered, mut rented) = (BTreeSet::new(), BTreeSet::new());
        let open = self
            .open_offers()
            .filter(unrestricted)
            .filter(available)
            .filter(|offer| offered.insert(offer.machine));
        let mut asked: Vec<Money> = open
            .filter_map(|offer| scaled(offer.machine, offer.price_per_hour, offer.owner))
            .collect();
        let trades = self
            .market
            .trades
            .iter()
            .rev()
            .map(|(_, trade)| trade)
            .filter(|trade| rented.insert(trade.machine));
        let mut agreed: Vec<Money> = trades
            .filter_map(|trade| scaled(trade.machine, trade.price_per_hour, trade.seller))
            .collect();
        asked.sort_unstable();
        agreed.sort_unstable();
        Some(PriceSuggestion { speed, asked, agreed })
    }

    /// Returns the speed of `machine` if it is within [`SIMILARITY_FACTOR`] of `speed`.
    pub(super) fn speed_if_similar(&self, speed: u64, machine: MachineId) -> Option<u64> {
        let of = speeds::measured_fgemm(self, machine)?;
        let similar = of.saturating_mul(SIMILARITY_FACTOR) >= speed
            && of <= speed.saturating_mul(SIMILARITY_FACTOR);
        similar.then_some(of)
    }

    fn listed<'a>(&self, offer: &'a OfferRow, machine: &'a MachineRow) -> ListedMachine<'a> {
        let speed = speeds::measured_fgemm(self, machine.id);
        let price_of_speed = speed.and_then(|speed| price_of_speed(offer.price_per_hour, speed));
        ListedMachine { offer, machine, speed, price_of_speed }
    }

    fn earned(&self, machine: MachineId) -> (u64, u128) {
        self.power.get(&machine).map_or((0, 0), |row| {
            (row.effective_power(self.machines.get(&machine)), row.total_micro_ut())
        })
    }
}

fn fits(inventory: &Inventory, gpus: usize, search: &MarketSearch) -> bool {
    let wanted = search.model.to_lowercase();
    let named = |model: &str| model.to_lowercase().contains(&wanted);
    gpus >= search.gpus
        && (search.region.is_empty() || inventory.region == search.region)
        && (wanted.is_empty()
            || named(&inventory.cpu_model)
            || inventory.gpus.iter().take(gpus).any(|gpu| named(&gpu.model)))
}

fn price_of_speed(per_hour: Money, ops_per_s: u64) -> Option<Money> {
    let ops_per_hour = u128::from(ops_per_s).checked_mul(S_PER_HOUR).filter(|ops| *ops > 0)?;
    per_hour
        .units()
        .checked_mul(PRICED_OPS)
        .map(|product| product.div_ceil(ops_per_hour))
        .and_then(Money::minor)
}

/// Scales a price from a machine of speed `from_speed` to one of `speed`, rounding up.
pub(super) fn scale(price: Money, speed: u64, from_speed: u64) -> Option<Money> {
    let from_speed = u128::from(from_speed).max(1);
    price
        .units()
        .checked_mul(speed.into())
        .map(|product| product.div_ceil(from_speed))
        .and_then(Money::minor)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::arithmetic_side_effects, clippy::indexing_slicing)]
mod tests;
