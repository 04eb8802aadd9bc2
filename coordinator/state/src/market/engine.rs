//! The matching engine. For an order it finds the cheapest offers that the order's query accepts,
//! and for an offer the first order that can take it, without scanning the rest of the book.
//!
//! Orders with the same query share one entry. A query that few offers satisfy is *narrow*: it has
//! its own ladder of offers (sorted by price, then time), and each offer lists the narrow queries
//! that accept it. An order therefore examines only offers that it can take, and a new or repriced
//! offer examines only the queries that accept it, typically four in a thousand. The queries that
//! accept an offer with new attributes are found through an index on one clause of each query
//! (`access.rs`). A query that many offers satisfy is *broad*: its orders walk the common ladder,
//! where the next feasible offer is never far.
//!
//! The engine is derived from the offer and order rows and adds no state of its own. Whether a
//! query is narrow or broad, and whether the engine is already built, affects only speed. It never
//! affects the result, or the work *budget* that is charged (one unit for each examined offer that
//! the query accepts). A replica that started from a snapshot therefore agrees with one that did
//! not.
//!
//! The market is a continuous double auction with price-time priority, in which the resting side
//! sets the price. An order may ask for several machines and set a minimum fill. Between calls, no
//! resting order can be filled by resting offers, so only new entries are examined (`serve_order`,
//! `serve_offers`). The engine proposes fills, and its caller settles them.

mod access;
pub(crate) mod entries;
mod ladder;
pub(crate) mod matching;
mod offers;
mod orders;

pub use entries::{Ask, Bid, Rank, Slot};
pub use matching::Step;

use super::{
    buyer::Buyer,
    query::{Query, attributes::Attributes, preference::Preference},
};
use crate::{money::Money, pools::tables::Affiliations};
use access::{Access, AccessIndex};
use ladder::{Ladder, SlotHandle};
use std::{
    collections::{BTreeMap, VecDeque},
    fmt,
    sync::Arc,
};

/// A proposed match of one or more machines from one offer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fill<O> {
    /// The caller's id of the offer.
    pub offer: O,
    /// The index (slot) under which the matching engine stores the offer.
    pub slot: Slot,
    /// The offer's terms.
    pub ask: Ask,
    /// The hourly price, which is set by whichever side was resting in the book.
    pub price: Money,
    /// The number of machines.
    pub quantity: u32,
}

/// The state of a matching pass between its steps, and buffers reused across calls.
#[derive(Debug)]
pub(super) struct Scratch<O> {
    pub(super) queries: Vec<Slot>,
    fills: Vec<Fill<O>>,
    /// The offers that the current matching pass compares with the waiting orders.
    offers: Vec<Slot>,
    frontier: Vec<Frontier>,
    /// The frontier index and rank of the order that was examined last.
    last: Option<(usize, Rank)>,
    /// The stale entries that a search found in a price-sorted list (ladder), to be removed
    /// afterwards.
    stale: Vec<Rank>,
}

impl<O> Default for Scratch<O> {
    fn default() -> Self {
        let (queries, fills, offers, frontier, stale) = Default::default();
        Self { queries, fills, offers, frontier, last: None, stale }
    }
}

/// A query that accepts some of the pass's offers, with a cursor into its orders.
#[derive(Debug, Clone, Copy)]
struct Frontier {
    query: Slot,
    /// The lowest price among the accepted offers. Orders with a lower limit are skipped.
    lowest: Money,
    /// The next order to examine among the waiting orders that share this query.
    next: Option<(Rank, Slot)>,
}

/// The maximum number of offers in a narrow query. A query with more offers walks the common
/// ladder, where feasible offers are then frequent.
pub const NARROW_MAX: usize = 4_096;
/// The maximum number of offers in all narrow queries together, which bounds the memory for many
/// distinct queries to about 500 MB.
const NARROW_TOTAL_MAX: usize = 8_000_000;
/// The number of cheapest feasible offers that are ranked for an order with a preference. More are
/// ranked if the order wants so many machines that these might not suffice.
pub const PREFERRED: usize = 256;
/// Ranking an offer costs one extra unit of the matching work budget for every this many bytes of
/// the order's preference expression.
const PREFERENCE_BYTES_PER_UNIT: usize = 32;
/// The maximum number of queries without orders that stay cached for reuse.
const IDLE_MAX: usize = 4_096;

/// The matching engine (see the module documentation). `O` and `B` are the caller's id types for
/// offers and orders.
pub struct Engine<O, B> {
    asks: Vec<Option<AskEntry<O>>>,
    free_asks: Vec<Slot>,
    bids: Vec<Option<BidEntry<B>>>,
    free_bids: Vec<Slot>,
    /// The list of all offers in the order book, in price-time priority (the common price ladder).
    ladder: Ladder,
    queries: Vec<QueryEntry>,
    by_text: BTreeMap<Arc<str>, Slot>,
    free_queries: Vec<Slot>,
    /// The queries that have waiting orders but no price-sorted list (ladder) of matching offers of
    /// their own.
    broad: Vec<Slot>,
    access: AccessIndex,
    /// The total number of offers that satisfy the narrow queries, which each keep their own sorted
    /// list of matching offers.
    narrow_total: usize,
    /// The number of queries that mention the price. While this is zero, the offers' price
    /// attributes are not kept up to date.
    on_price: usize,
    /// A counter that increases whenever an offer's attributes are indexed. A stale ladder entry
    /// could be mistaken for a current one only if it went unvisited, with its offer keeping the
    /// same rank, for four billion increments.
    stamps: u32,
    /// The cached queries that no waiting order uses any more, longest unused first.
    idle: VecDeque<Slot>,
    /// The accounts that count as one owner, because they are affiliated with the same pool.
    pub(super) affiliations: Affiliations,
    /// Buffers kept between calls to avoid allocation.
    scratch: Scratch<O>,
}

struct AskEntry<O> {
    id: O,
    ask: Ask,
    attributes: Box<Attributes>,
    /// The condition that a buyer must satisfy; `None` accepts any buyer.
    buyers: Option<Query>,
    /// The narrow queries that accept this offer, each with its generation. An entry with an
    /// outdated generation is ignored.
    narrow: Vec<(Slot, u32)>,
    /// The stamp at which the narrow queries were computed. Ladder entries with an older stamp are
    /// stale.
    stamp: u32,
}

struct BidEntry<B> {
    id: B,
    bid: Bid,
    query: Slot,
    /// The order's ranking of offers; `None` prefers the cheapest.
    prefer: Option<Preference>,
}

struct QueryEntry {
    query: Query,
    /// The generation of this slot, which increases whenever the slot is reused.
    generation: u32,
    strategy: SearchStrategy,
    /// The index key under which offers find this query while it is narrow.
    access: Access,
    bids: Ladder,
    /// The number of waiting orders that use this query.
    orders: usize,
    on_price: bool,
    /// Whether the query is in the `idle` queue of cached queries that no order uses.
    idle: bool,
}

/// The strategy for finding the offers that a query accepts.
enum SearchStrategy {
    /// The query accepts every offer.
    Everything,
    /// The query has its own ladder. `members` also counts accepted offers that are not in the
    /// book.
    Narrow { ladder: Ladder, members: usize },
    /// The query filters the common ladder. `misses` counts the offers skipped since the last
    /// attempt to make it narrow.
    Broad { misses: usize },
}

impl<O> AskEntry<O> {
    /// Whether an entry in a price-sorted list (ladder) still describes this offer and is not
    /// stale.
    fn is_current(&self, rank: Rank, handle: SlotHandle) -> bool {
        self.stamp == handle.stamp && self.ask.in_book() && self.ask.rank() == rank
    }

    fn takes(&self, bid: &Bid, buyer: &Buyer, now_ms: u64) -> bool {
        self.ask.fits(bid, now_ms)
            && self.buyers.as_ref().is_none_or(|buyers| buyers.accepts(buyer))
    }
}

impl<O: Copy, B: Copy> Engine<O, B> {
    /// Creates an engine without offers or orders.
    pub fn new() -> Self {
        Self {
            asks: Vec::new(),
            free_asks: Vec::new(),
            bids: Vec::new(),
            free_bids: Vec::new(),
            ladder: Ladder::default(),
            queries: Vec::new(),
            by_text: BTreeMap::new(),
            free_queries: Vec::new(),
            broad: Vec::new(),
            access: AccessIndex::default(),
            narrow_total: 0,
            on_price: 0,
            stamps: 0,
            idle: VecDeque::new(),
            affiliations: Affiliations::new(),
            scratch: Scratch::default(),
        }
    }

    /// Returns an offer's terms.
    pub fn ask(&self, slot: Slot) -> Option<&Ask> {
        self.ask_entry(slot).map(|entry| &entry.ask)
    }

    /// Returns an order's terms.
    pub fn bid(&self, slot: Slot) -> Option<&Bid> {
        self.bids.get(slot as usize)?.as_ref().map(|entry| &entry.bid)
    }

    /// Returns the caller's id of an order.
    pub fn order(&self, slot: Slot) -> Option<B> {
        self.bids.get(slot as usize)?.as_ref().map(|entry| entry.id)
    }

    /// Returns the caller's id of an offer.
    pub fn offer(&self, slot: Slot) -> Option<O> {
        self.ask_entry(slot).map(|entry| entry.id)
    }

    /// Whether a query accepts the offer in a slot.
    pub fn accepts(&self, offer: Slot, query: &Query) -> bool {
        self.ask_entry(offer).is_some_and(|entry| self.is_accepted(entry, query))
    }

    /// Whether a query accepts an offer. If no waiting order's query mentions the price, the price
    /// attribute may be outdated and is refreshed on a copy.
    fn is_accepted(&self, entry: &AskEntry<O>, query: &Query) -> bool {
        if self.on_price > 0 || !entries::depends_on_price(query) {
            return query.accepts(&entry.attributes);
        }
        let mut attributes = (*entry.attributes).clone();
        entries::set_price(&mut attributes, entry.ask.price);
        query.accepts(&attributes)
    }

    /// Whether an offer accepts an order, ignoring the price and the order's query.
    pub fn takes(&self, offer: Slot, bid: &Bid, now_ms: u64) -> bool {
        self.ask_entry(offer).is_some_and(|entry| entry.takes(bid, &Buyer::of(bid), now_ms))
    }

    /// Whether any waiting order uses this query.
    pub fn has_orders_with(&self, query: &Query) -> bool {
        let slot = self.by_text.get(query.text());
        slot.and_then(|slot| self.query_entry(*slot)).is_some_and(|entry| entry.orders > 0)
    }

    /// Returns the cheapest offer that a query accepts, regardless of its owner.
    pub fn cheapest(&self, query: &Query) -> Option<&Ask> {
        let known = self.by_text.get(query.text()).and_then(|slot| self.query_entry(*slot));
        let ladder = match known.map(|known| &known.strategy) {
            Some(SearchStrategy::Narrow { ladder, .. }) => ladder,
            Some(SearchStrategy::Everything | SearchStrategy::Broad { .. }) | None => &self.ladder,
        };
        let hold = |rank, handle: SlotHandle| {
            self.ask_entry(handle.slot).is_some_and(|entry| {
                entry.is_current(rank, handle) && self.is_accepted(entry, query)
            })
        };
        ladder.best(hold).and_then(|(_, slot)| self.ask(slot))
    }

    /// Returns the highest-priority order whose query accepts an offer, regardless of its buyer.
    pub fn highest_bid(&self, offer: Slot) -> Option<&Bid> {
        let entry = self.ask_entry(offer)?;
        let narrow = entry.narrow.iter().filter_map(|(slot, generation)| {
            self.query_entry(*slot).filter(|query| query.generation == *generation)
        });
        let broad = self.broad.iter().filter_map(|slot| self.query_entry(*slot));
        let broad = broad.filter(|query| query.query.accepts(&entry.attributes));
        let firsts = narrow.chain(broad).filter_map(|query| {
            query.bids.best(|rank, handle| order_is_current(&self.bids, rank, handle))
        });
        let (_, order) = firsts.min_by_key(|(rank, _)| *rank)?;
        self.bid(order)
    }

    fn ask_entry(&self, slot: Slot) -> Option<&AskEntry<O>> {
        self.asks.get(slot as usize)?.as_ref()
    }

    fn query_entry(&self, slot: Slot) -> Option<&QueryEntry> {
        self.queries.get(slot as usize)
    }
}

impl<O: Copy, B: Copy> Default for Engine<O, B> {
    fn default() -> Self {
        Self::new()
    }
}

impl<O, B> fmt::Debug for Engine<O, B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { asks, free_asks, queries, bids, free_bids, .. } = self;
        let orders = bids.len().saturating_sub(free_bids.len());
        f.debug_struct("Engine")
            .field("offers", &asks.len().saturating_sub(free_asks.len()))
            .field("orders", &orders)
            .field("queries", &queries.len())
            .finish_non_exhaustive()
    }
}

/// Whether an entry in a price-sorted list (ladder) still describes a current offer and is not
/// stale.
fn offer_is_current<O>(asks: &[Option<AskEntry<O>>], rank: Rank, handle: SlotHandle) -> bool {
    asks.get(handle.slot as usize)
        .and_then(Option::as_ref)
        .is_some_and(|entry| entry.is_current(rank, handle))
}

/// Whether a ladder entry still describes a waiting order. No stamp is needed, because an order
/// never changes its query.
fn order_is_current<B>(bids: &[Option<BidEntry<B>>], rank: Rank, handle: SlotHandle) -> bool {
    bids.get(handle.slot as usize)
        .and_then(Option::as_ref)
        .is_some_and(|entry| entry.bid.rank() == rank)
}

/// Stores a value in a free slot, or a new one, and returns the slot.
fn allocate_slot<T>(all: &mut Vec<Option<T>>, free: &mut Vec<Slot>, value: T) -> Slot {
    if let Some(slot) = free.pop()
        && let Some(place) = all.get_mut(slot as usize)
    {
        *place = Some(value);
        return slot;
    }
    let slot = Slot::try_from(all.len())
        .expect("the slot fits 32 bits, because four billion rows would not fit in memory");
    all.push(Some(value));
    slot
}
