//! The matching algorithms: one order against all offers, and new offers against all orders.

use super::{
    AskEntry, BidEntry, Engine, Fill, Frontier, NARROW_MAX, PREFERENCE_BYTES_PER_UNIT, PREFERRED,
    QueryEntry, SearchStrategy,
    entries::{Ask, Bid, Rank, Slot},
    ladder::Ladder,
    offer_is_current, order_is_current,
};
use crate::{
    market::{
        buyer::Buyer,
        query::{number::Number, preference::Preference},
    },
    money::Money,
    pools::tables::{Affiliations, party_in},
    rows::market::OFFERS_PER_MACHINE_MAX,
};
use std::{cmp::Reverse, ops::Bound};

/// The number of skipped offers, as a multiple of all offers, after which the engine tries again to
/// make a broad query narrow.
const MISSES_MAX: usize = 4;

/// The result of one matching step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// The order in this slot can be filled with [`Engine::fills`]. The caller settles or ignores
    /// the fills before the next step.
    Fills(Slot),
    /// The matching pass has no more orders to examine.
    Done,
    /// The work budget ran out before the order at this rank was decided. The order keeps its
    /// priority.
    Stopped(Rank),
}

/// The result of searching the offers for one order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SearchResult {
    Fills,
    Nothing,
    Unfinished,
}

impl<O: Copy, B: Copy> Engine<O, B> {
    /// Matches one new or amended order. Charges one unit of work budget for each examined offer
    /// that the query accepts, and at least one.
    pub fn serve_order(&mut self, slot: Slot, now_ms: u64, budget: &mut u32) -> Step {
        let Some(rank) = self.bid(slot).map(Bid::rank) else { return Step::Done };
        match self.search(slot, now_ms, budget) {
            SearchResult::Unfinished => Step::Stopped(rank),
            SearchResult::Fills => Step::Fills(slot),
            SearchResult::Nothing => Step::Done,
        }
    }

    /// Starts a pass that matches new, reopened or cheaper offers against waiting orders. The pass
    /// visits orders in priority order across all queries that accept the offers, until the offers
    /// are gone or no order can use them. Orders ranked before `from` are skipped. Only one pass
    /// can be active at a time.
    pub fn serve_offers(&mut self, offers: impl IntoIterator<Item = Slot>, from: Option<Rank>) {
        let mut pass_offers = std::mem::take(&mut self.scratch.offers);
        let mut frontier = std::mem::take(&mut self.scratch.frontier);
        pass_offers.clear();
        pass_offers.extend(offers);
        frontier.clear();
        pass_offers.iter().for_each(|offer| self.extend_frontier(*offer, from, &mut frontier));
        (self.scratch.frontier, self.scratch.offers, self.scratch.last) =
            (frontier, pass_offers, None);
    }

    /// Advances the matching pass to the next waiting order that can be filled.
    pub fn step(&mut self, now_ms: u64, budget: &mut u32) -> Step {
        if let Some((index, rank)) = self.scratch.last.take() {
            if !self.scratch.offers.iter().any(|offer| self.ask(*offer).is_some_and(Ask::in_book)) {
                return Step::Done;
            }
            self.advance_cursor(index, rank);
        }
        while let Some((index, rank, order)) = best(&self.scratch.frontier) {
            match self.search(order, now_ms, budget) {
                SearchResult::Unfinished => return Step::Stopped(rank),
                SearchResult::Fills => {
                    self.scratch.last = Some((index, rank));
                    return Step::Fills(order);
                }
                SearchResult::Nothing => self.advance_cursor(index, rank),
            }
        }
        Step::Done
    }

    /// Returns the matches of offers to an order that the last [`Step::Fills`] proposed, best offer
    /// first.
    pub fn fills(&self) -> &[Fill<O>] {
        &self.scratch.fills
    }

    /// Advances a query's cursor to its next order that can afford the offers.
    fn advance_cursor(&mut self, index: usize, rank: Rank) {
        let Self { bids, queries, scratch, .. } = self;
        let Some(one) = scratch.frontier.get_mut(index) else { return };
        let query = queries.get_mut(one.query as usize);
        one.next =
            query.and_then(|query| next_order(query, bids, Bound::Excluded(rank), one.lowest));
    }

    /// Adds to the frontier the queries that accept an offer and have orders that can afford it.
    fn extend_frontier(&mut self, offer: Slot, from: Option<Rank>, frontier: &mut Vec<Frontier>) {
        let Self { asks, bids, queries, broad, .. } = self;
        let entry =
            asks.get(offer as usize).and_then(Option::as_ref).filter(|entry| entry.ask.in_book());
        let Some(entry) = entry else { return };
        let price = entry.ask.price;
        let mut add = |slot: Slot, first: Option<(Rank, Slot)>| {
            let Some(first) = first else { return };
            match frontier.iter_mut().find(|known| known.query == slot) {
                Some(known) => known.lowest = known.lowest.min(price),
                None => frontier.push(Frontier { query: slot, lowest: price, next: Some(first) }),
            }
        };
        let from = from.map_or(Bound::Unbounded, Bound::Included);
        for (slot, generation) in &entry.narrow {
            let query =
                queries.get_mut(*slot as usize).filter(|query| query.generation == *generation);
            add(*slot, query.and_then(|query| next_order(query, bids, from, price)));
        }
        for slot in broad.iter() {
            let Some(query) = queries.get_mut(*slot as usize) else { continue };
            let first = next_order(query, bids, from, price);
            let accepts = || {
                matches!(query.strategy, SearchStrategy::Everything)
                    || query.query.accepts(&entry.attributes)
            };
            add(*slot, first.filter(|_| accepts()));
        }
    }

    /// Searches for an order's fills, best offer first, and leaves them in `scratch.fills`.
    fn search(&mut self, order: Slot, now_ms: u64, budget: &mut u32) -> SearchResult {
        // One unit of the matching work budget is charged up front, so that orders that find no
        // offer also consume it.
        let Some(left) = budget.checked_sub(1) else { return SearchResult::Unfinished };
        *budget = left;
        let mut fills = std::mem::take(&mut self.scratch.fills);
        let mut left = std::mem::take(&mut self.scratch.stale);
        fills.clear();
        let mut misses = 0usize;
        self.with_ladder(order, |ladder, limit, live_max, asks| {
            ladder.merge_up_to(limit, live_max, |rank, handle| offer_is_current(asks, rank, handle))
        });
        let found = self.walk(order, now_ms, budget, &mut fills, (&mut misses, &mut left));
        if !left.is_empty() {
            self.with_ladder(order, |ladder, _, _, _| ladder.remove_all(&mut left));
        }
        (self.scratch.fills, self.scratch.stale) = (fills, left);
        if misses > 0 {
            self.record_misses(order, misses);
        }
        found
    }

    /// Calls `act` with the ladder that an order searches, the order's price limit, the maximum
    /// number of live entries in that ladder, and all offers.
    fn with_ladder(
        &mut self,
        order: Slot,
        act: impl FnOnce(&mut Ladder, Money, usize, &[Option<AskEntry<O>>]),
    ) {
        let Self { asks, free_asks, bids, queries, ladder, .. } = self;
        let Some(BidEntry { bid, query, .. }) = bids.get(order as usize).and_then(Option::as_ref)
        else {
            return;
        };
        match queries.get_mut(*query as usize).map(|query| &mut query.strategy) {
            Some(SearchStrategy::Narrow { ladder, members }) => {
                act(ladder, bid.limit, *members, asks)
            }
            Some(SearchStrategy::Everything | SearchStrategy::Broad { .. }) => {
                act(ladder, bid.limit, asks.len().saturating_sub(free_asks.len()), asks);
            }
            None => {}
        }
    }

    /// Walks the ladder to collect an order's fills. Also counts skipped offers and records stale
    /// entries.
    fn walk(
        &self,
        order: Slot,
        now_ms: u64,
        budget: &mut u32,
        fills: &mut Vec<Fill<O>>,
        (misses, stale): (&mut usize, &mut Vec<Rank>),
    ) -> SearchResult {
        let Some(BidEntry { bid, query, prefer, .. }) =
            self.bids.get(order as usize).and_then(Option::as_ref)
        else {
            return SearchResult::Nothing;
        };
        let buyer = Buyer::of(bid);
        let mut ranked: Vec<(Reverse<Option<Number>>, Rank, Slot)> = Vec::new();
        // Rank enough offers for all wanted machines, even if every machine has the maximum number
        // of offers.
        let ranked_max =
            PREFERRED.max((bid.wanted as usize).saturating_mul(OFFERS_PER_MACHINE_MAX));
        let Some(query) = self.query_entry(*query) else { return SearchResult::Nothing };
        let (ladder, filtered) = match &query.strategy {
            SearchStrategy::Everything => (&self.ladder, false),
            SearchStrategy::Narrow { ladder, .. } => (ladder, false),
            SearchStrategy::Broad { .. } => (&self.ladder, true),
        };
        let mut wanted = bid.wanted;
        for (rank, handle) in ladder.sorted() {
            if rank.price > bid.limit || wanted == 0 {
                break;
            }
            let slot = handle.slot;
            let Some(entry) = self.ask_entry(slot).filter(|entry| entry.is_current(rank, handle))
            else {
                stale.push(rank);
                continue;
            };
            if filtered && !query.query.accepts(&entry.attributes) {
                *misses = misses.saturating_add(1);
                continue;
            }
            let Some(left) = budget.checked_sub(1) else { return SearchResult::Unfinished };
            *budget = left;
            if !entry.takes(bid, &buyer, now_ms) {
                continue;
            }
            match prefer {
                None => fill(entry, slot, bid, &self.affiliations, &mut wanted, fills),
                Some(prefer) => {
                    let Some(left) = budget.checked_sub(preference_cost(prefer)) else {
                        return SearchResult::Unfinished;
                    };
                    *budget = left;
                    ranked.push((
                        Reverse(prefer.score(&entry.attributes, entry.ask.price)),
                        rank,
                        slot,
                    ));
                    if ranked.len() >= ranked_max {
                        break;
                    }
                }
            }
        }
        // Among equal scores, the cheapest offer comes first, and then the oldest.
        ranked.sort_unstable();
        for (_, _, slot) in ranked {
            if let Some(entry) = self.ask_entry(slot) {
                fill(entry, slot, bid, &self.affiliations, &mut wanted, fills);
            }
        }
        let got = bid.wanted.saturating_sub(wanted);
        if got >= bid.min_fill() { SearchResult::Fills } else { SearchResult::Nothing }
    }

    /// Settles the first `count` of [`Engine::fills`] for their order. Any remainder of the order
    /// then accepts machines one at a time.
    pub fn settle(&mut self, order: Slot, count: usize) {
        let Some(bid) = self.bid(order).copied() else { return };
        let fills = std::mem::take(&mut self.scratch.fills);
        let mut got = 0u32;
        for fill in fills.iter().take(count) {
            got = got.saturating_add(fill.quantity);
            let quantity = fill.ask.quantity.saturating_sub(fill.quantity);
            self.amend_offer(fill.slot, Ask { quantity, ..fill.ask });
        }
        match bid.wanted.saturating_sub(got) {
            0 => self.remove_order(order),
            wanted => self.amend_order(order, Bid { wanted, min_fill: 1, ..bid }),
        }
        self.scratch.fills = fills;
    }

    /// Counts the offers that a broad query skipped, and tries to make the query narrow once there
    /// are many.
    fn record_misses(&mut self, order: Slot, passed: usize) {
        let Some(slot) =
            self.bids.get(order as usize).and_then(Option::as_ref).map(|entry| entry.query)
        else {
            return;
        };
        let all = self.asks.len().max(NARROW_MAX);
        let Some(entry) = self.queries.get_mut(slot as usize) else { return };
        let SearchStrategy::Broad { misses } = &mut entry.strategy else { return };
        *misses = misses.saturating_add(passed);
        if *misses > all.saturating_mul(MISSES_MAX) {
            *misses = 0;
            self.narrow(slot);
            if let Some(QueryEntry { strategy: SearchStrategy::Narrow { .. }, .. }) =
                self.query_entry(slot)
            {
                self.broad.retain(|other| *other != slot);
            }
        }
    }
}

/// Returns the extra work budget that evaluating a preference costs per offer.
fn preference_cost(prefer: &Preference) -> u32 {
    let budget = prefer.text().len().checked_div(PREFERENCE_BYTES_PER_UNIT);
    budget.and_then(|budget| u32::try_from(budget).ok()).unwrap_or(u32::MAX)
}

/// Appends a fill with as many machines of an acceptable offer as the order still needs.
fn fill<O: Copy>(
    entry: &AskEntry<O>,
    slot: Slot,
    bid: &Bid,
    affiliations: &Affiliations,
    wanted: &mut u32,
    fills: &mut Vec<Fill<O>>,
) {
    let ask = entry.ask;
    // An order never takes the same machine twice, and with `distinct_owners` it takes one machine
    // per owner or pool.
    let party = |ask: &Ask| party_in(affiliations, ask.owner);
    let same = |fill: &Fill<O>| {
        fill.ask.machine == ask.machine || (bid.distinct_owners && party(&fill.ask) == party(&ask))
    };
    if *wanted == 0 || fills.iter().any(same) {
        return;
    }
    let quantity = ask.quantity.min(*wanted).min(if bid.distinct_owners { 1 } else { u32::MAX });
    *wanted = wanted.saturating_sub(quantity);
    let price = if ask.sequence < bid.sequence { ask.price } else { bid.limit };
    fills.push(Fill { offer: entry.id, slot, ask, price, quantity });
}

/// Returns the highest-priority next order on the frontier, with its query's frontier index.
fn best(frontier: &[Frontier]) -> Option<(usize, Rank, Slot)> {
    let nexts = frontier
        .iter()
        .enumerate()
        .filter_map(|(index, one)| one.next.map(|(rank, slot)| (index, rank, slot)));
    nexts.min_by_key(|(_, rank, _)| *rank)
}

/// Returns the next waiting order that uses a query and whose price limit is at least `price`.
fn next_order<B>(
    query: &mut QueryEntry,
    bids: &[Option<BidEntry<B>>],
    from: Bound<Rank>,
    price: Money,
) -> Option<(Rank, Slot)> {
    let worst = Money::MAX.saturating_sub(price);
    query.bids.next(from, worst, query.orders, |rank, handle| order_is_current(bids, rank, handle))
}
