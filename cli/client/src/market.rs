//! The search for offers that all planners share, and the choice of machines that can verify each
//! other.
//!
//! A planner predicts what the ledger's matching will do, so it must see only the offers that its
//! order could take. The conditions for that are part of the search's query, because a coordinator
//! returns only each machine's cheapest matching offer, and only one page of machines at a time.

mod disputes;
mod earlier;
pub(crate) mod in_house;
mod owners;
mod shortage;
mod verifiers;

pub use crate::query::all_of;
pub(crate) use disputes::is_affordable;
pub use disputes::{OLDER_WORKER_VOTE, PLAYS_DISPUTES, plays_disputes, program_vote_text};
pub use earlier::{EarlierRentals, rentals_by_job};
pub use in_house::{InHouseMachines, Lenders, RentalObstacle};
pub use owners::{
    OWNERS_WANTED, Owned, count_owners, further_verifiers, owners_first, sole_verifying_owner,
};
pub(crate) use shortage::{Unmet, first_unmet};
pub use verifiers::VerifierQuery;

use crate::{Client, Result, ask, money::units};
use matrixai_proto::v1;
use matrixai_state::market::query::{Attributes, Provenance, Query, TextAttribute};
use std::collections::BTreeSet;

/// The number of machines in one reply, which is the most that a coordinator returns.
const PAGE_MACHINES: u32 = 100;
/// The maximum number of pages that are read while the machines so far have too few owners.
const PAGES_MAX: u32 = 10;

/// The order in which a search returns machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ranking {
    /// The lowest price comes first.
    Price,
    /// The lowest price per unit of measured speed comes first.
    Value,
}

/// A search for the offers that an order of one buyer could take.
#[derive(Debug, Clone)]
pub struct OfferSearch<'a> {
    /// The buyer's account. The market never rents a buyer its own machines.
    pub buyer: &'a [u8],
    /// The queries that every offer must match. Empty ones are ignored.
    pub conditions: Vec<String>,
    /// The order of the result.
    pub ranking: Ranking,
    /// The order's duration in seconds, which every offer must allow, if it is known already.
    pub duration_s: Option<u64>,
    /// Whether the order accepts rentals that can be preempted. No job's order does.
    pub is_interruptible: bool,
}

/// A machine with its cheapest offer that a search accepts.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct OfferedMachine {
    /// The machine.
    pub machine: v1::Machine,
    /// The machine's offer.
    pub offer: v1::Offer,
}

/// The result of a search for offers.
#[derive(Debug, Clone, Default)]
pub struct Offers {
    /// The best machines, in the order of the search's ranking.
    pub machines: Vec<OfferedMachine>,
    /// The number of all matching machines.
    pub total: u32,
    /// Whether `machines` holds all matching machines.
    pub is_complete: bool,
}

impl<'a> OfferSearch<'a> {
    /// Describes a search for on-demand offers of any duration.
    pub fn new(
        buyer: &'a [u8],
        ranking: Ranking,
        conditions: impl IntoIterator<Item = impl Into<String>>,
    ) -> Self {
        let conditions = conditions.into_iter().map(Into::into).collect();
        Self { buyer, conditions, ranking, duration_s: None, is_interruptible: false }
    }

    /// Returns the query for the coordinator. The conditions of the ledger's matching are left out
    /// if they would make a query too long, and then only [`Self::admits`] applies them.
    fn query(&self) -> String {
        let mut all = self.conditions.clone();
        all.push(format!("owner != \"{}\"", hex::encode(self.buyer)));
        all.extend((!self.is_interruptible).then(|| "rent == \"on-demand\"".to_owned()));
        all.extend(self.duration_s.map(allows_duration));
        let query = all_of(&all);
        if Query::parse(&query).is_ok() { query } else { all_of(&self.conditions) }
    }

    fn admits(&self, offered: &OfferedMachine) -> bool {
        offered.offer.owner != self.buyer
            && (self.is_interruptible || offered.offer.reserve_price.is_empty())
            && self.duration_s.is_none_or(|duration_s| offered.allows(duration_s))
    }
}

impl OfferedMachine {
    /// Returns the price in minor units per hour.
    pub fn price(&self) -> u128 {
        units(&self.offer.price_per_hour)
    }

    /// Returns the machine's memory in bytes.
    pub fn ram_bytes(&self) -> u64 {
        self.machine.inventory.as_ref().map_or(0, |inventory| inventory.ram_bytes)
    }

    /// Returns whether the machine can be rented for this many seconds.
    pub fn allows(&self, duration_s: u64) -> bool {
        (self.offer.duration_min_s..=self.offer.duration_max_s).contains(&duration_s)
    }
}

impl Owned for OfferedMachine {
    #[allow(
        clippy::misnamed_getters,
        reason = "the trait asks for the machine's id, not the offer's"
    )]
    fn id(&self) -> &[u8] {
        &self.offer.machine
    }

    fn owner(&self) -> &[u8] {
        self.offer.party()
    }
}

impl Client {
    /// Returns the best 100 machines that a search accepts. If they have fewer than three owners,
    /// up to 1,000 are returned, so that one large pool does not hide every possible verifier.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable, or with `invalid_argument` if a condition is invalid.
    pub async fn search_offers(&self, search: &OfferSearch<'_>) -> Result<Offers> {
        let sort = match search.ranking {
            Ranking::Price => "price",
            Ranking::Value => "price-per-speed",
        };
        let request = |query: &str, page| v1::SearchOffersRequest {
            buyer: search.buyer.to_vec(),
            query: query.to_owned(),
            sort: sort.to_owned(),
            page,
            per_page: PAGE_MACHINES,
            ..Default::default()
        };
        // A doubtful condition is first sent alone, so that an error has a column of its own text.
        for condition in search.conditions.iter().filter(|text| Query::parse(text).is_err()) {
            ask!(self, market_client::MarketClient.search_offers, request(condition, 1))?;
        }
        // The ledger adds these conditions to a member's order, whose price must therefore suit those sellers.
        let mut search = search.clone();
        search.conditions.extend(self.seller_conditions().await?);
        let (query, mut offers, mut seen) = (search.query(), Offers::default(), BTreeSet::new());
        for page in 1..=PAGES_MAX {
            let reply =
                ask!(self, market_client::MarketClient.search_offers, request(&query, page))?;
            let found = reply.listings.into_iter().filter_map(|row| {
                Some(OfferedMachine { machine: row.machine?, offer: row.offer? })
            });
            // The market may change between two pages, which then overlap.
            offers.machines.extend(found.filter(|offered| {
                search.admits(offered) && seen.insert(offered.machine.id.clone())
            }));
            (offers.total, offers.is_complete) = (reply.total, reply.total <= page * PAGE_MACHINES);
            if offers.is_complete || count_owners(&offers.machines) >= OWNERS_WANTED {
                break;
            }
        }
        Ok(offers)
    }
}

/// Returns the query that matches exactly these machines. About 20 fit into a query.
pub fn any_machine<'a>(ids: impl IntoIterator<Item = &'a [u8]>) -> String {
    let names: Vec<String> = ids.into_iter().map(|id| format!("\"{}\"", hex::encode(id))).collect();
    format!("machine in [{}]", names.join(", "))
}

/// Returns the condition that an offer allows a rental of this many seconds.
pub fn allows_duration(duration_s: u64) -> String {
    format!("rent_min <= {duration_s} && rent_max >= {duration_s}")
}

/// Returns whether a machine's id, owner and pool show that it matches a query. Unlike a search,
/// this also works for a machine that is rented or not offered.
pub fn is_named_by(query: &str, machine: &v1::Machine) -> bool {
    let mut attributes = Attributes::default();
    let known = [
        (TextAttribute::Machine, hex::encode(&machine.id)),
        (TextAttribute::Owner, hex::encode(&machine.owner)),
        (TextAttribute::Pool, machine.pool.clone()),
    ];
    for (attribute, value) in known.into_iter().filter(|(_, value)| !value.is_empty()) {
        attributes.set_text(attribute, value.into(), Provenance::Ledger);
    }
    Query::parse(query).is_ok_and(|query| query.accepts(&attributes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_query_has_the_conditions_of_matching_unless_they_make_it_too_long() {
        let search = OfferSearch::new(&[1], Ranking::Price, ["cores > 1 || gpus > 0", ""]);
        assert_eq!(
            OfferSearch { duration_s: Some(60), ..search }.query(),
            "(cores > 1 || gpus > 0) && (owner != \"01\") && (rent == \"on-demand\") && \
             (rent_min <= 60 && rent_max >= 60)"
        );
        let ids: Vec<[u8; 20]> = (0..22).map(|number| [number; 20]).collect();
        let long = any_machine(ids.iter().map(|id| &id[..]));
        let query = OfferSearch::new(&[1; 20], Ranking::Price, [&long]).query();
        assert!(query == long && Query::parse(&query).is_ok(), "{query}");
    }

    #[test]
    fn a_rented_machine_is_recognised_by_its_owner_or_pool() {
        let machine = v1::Machine { owner: vec![7], pool: "lab".into(), ..Default::default() };
        let queries = ["owner in [\"07\"]", "pool == \"lab\"", "pool == \"x\"", "cores > 1", "("];
        let named = queries.map(|query| is_named_by(query, &machine));
        assert_eq!(named, [true, true, false, false, false]);
    }
}
