//! Adding, amending and removing orders, and managing the queries that they share.

use super::{
    BidEntry, Engine, IDLE_MAX, NARROW_MAX, NARROW_TOTAL_MAX, QueryEntry, SearchStrategy,
    access::Access,
    allocate_slot,
    entries::{self, Bid, Rank, Slot},
    ladder::{Ladder, SlotHandle},
    order_is_current,
};
use crate::market::query::{Query, condition::Condition, eval::Truth, preference::Preference};
use std::sync::Arc;

/// The number of offers sampled to find the most selective clause of a new query.
const SAMPLE_SIZE: usize = 512;

impl<O: Copy, B: Copy> Engine<O, B> {
    /// Adds an order without matching it.
    pub fn add_order(&mut self, id: B, bid: Bid, query: &Query) -> Slot {
        let query = self.intern_query(query);
        let slot = allocate_slot(
            &mut self.bids,
            &mut self.free_bids,
            BidEntry { id, bid, query, prefer: None },
        );
        if let Some(entry) = self.queries.get_mut(query as usize) {
            if entry.orders == 0 && !matches!(entry.strategy, SearchStrategy::Narrow { .. }) {
                self.broad.push(query);
            }
            entry.orders = entry.orders.saturating_add(1);
        }
        self.queue(query, bid.rank(), slot);
        slot
    }

    /// Inserts an order into its query's ladder of orders. The entry becomes stale when the order
    /// changes rank.
    fn queue(&mut self, query: Slot, rank: Rank, slot: Slot) {
        let Self { bids, queries, .. } = self;
        if let Some(entry) = queries.get_mut(query as usize) {
            let handle = SlotHandle { slot, stamp: 0 };
            entry.bids.insert(rank, handle, entry.orders, |rank, handle| {
                order_is_current(bids, rank, handle)
            });
        }
    }

    /// Sets the preference by which an order ranks offers. This does not trigger matching.
    pub fn set_preference(&mut self, slot: Slot, prefer: Option<Preference>) {
        if let Some(entry) = self.bids.get_mut(slot as usize).and_then(Option::as_mut) {
            entry.prefer = prefer;
        }
    }

    /// Removes an order.
    pub fn remove_order(&mut self, slot: Slot) {
        let Some(BidEntry { query, .. }) = self.bids.get_mut(slot as usize).and_then(Option::take)
        else {
            return;
        };
        self.free_bids.push(slot);
        let Some(entry) = self.queries.get_mut(query as usize) else { return };
        entry.orders = entry.orders.saturating_sub(1);
        if entry.orders > 0 {
            return;
        }
        entry.bids = Ladder::default();
        if !matches!(entry.strategy, SearchStrategy::Narrow { .. }) {
            self.broad.retain(|other| *other != query);
        }
        if !std::mem::replace(&mut entry.idle, true) {
            self.idle.push_back(query);
        }
        while self.idle.len() > IDLE_MAX {
            let Some(longest) = self.idle.pop_front() else { break };
            self.drop_query(longest);
        }
    }

    /// Changes an order's terms. A caller that changes the price limit must also assign a new
    /// sequence number.
    pub fn amend_order(&mut self, slot: Slot, bid: Bid) {
        let Some(entry) = self.bids.get_mut(slot as usize).and_then(Option::as_mut) else { return };
        let (old, new, query) = (entry.bid.rank(), bid.rank(), entry.query);
        entry.bid = bid;
        if old != new {
            self.queue(query, new, slot);
        }
    }

    /// Returns the slot of a query, creating an entry unless the query is in use or cached.
    fn intern_query(&mut self, query: &Query) -> Slot {
        if let Some(slot) = self.by_text.get(query.text()) {
            return *slot;
        }
        let slot = self.free_queries.pop().unwrap_or_else(|| {
            let slot = Slot::try_from(self.queries.len()).expect("queries are fewer than orders");
            self.queries.push(QueryEntry {
                query: query.clone(),
                generation: 0,
                strategy: SearchStrategy::Everything,
                access: Access::Always,
                bids: Ladder::default(),
                orders: 0,
                on_price: false,
                idle: false,
            });
            slot
        });
        self.by_text.insert(Arc::clone(query.text()), slot);
        if let Some(entry) = self.queries.get_mut(slot as usize) {
            entry.query = query.clone();
            entry.generation = entry.generation.wrapping_add(1);
            entry.on_price = entries::depends_on_price(query);
            entry.strategy = if query.text().is_empty() {
                SearchStrategy::Everything
            } else {
                SearchStrategy::Broad { misses: 0 }
            };
            if entry.on_price {
                self.on_price = self.on_price.saturating_add(1);
                if self.on_price == 1 {
                    self.asks
                        .iter_mut()
                        .flatten()
                        .for_each(|ask| entries::set_price(&mut ask.attributes, ask.ask.price));
                }
            }
            if let Some(QueryEntry { strategy: SearchStrategy::Broad { .. }, .. }) =
                self.query_entry(slot)
            {
                self.narrow(slot);
            }
        }
        slot
    }

    /// Gives a broad query its own ladder if few enough offers satisfy it.
    pub(super) fn narrow(&mut self, slot: Slot) {
        let Some(entry) = self.queries.get_mut(slot as usize) else { return };
        let capacity = NARROW_MAX.min(NARROW_TOTAL_MAX.saturating_sub(self.narrow_total));
        let mut members = Vec::new();
        for (at, ask) in self.asks.iter().enumerate() {
            let Some(ask) = ask else { continue };
            if entry.query.accepts(&ask.attributes) {
                if members.len() >= capacity {
                    entry.strategy = SearchStrategy::Broad { misses: 0 };
                    return;
                }
                members.push(at);
            }
        }
        let generation = entry.generation;
        let asks = &mut self.asks;
        let ladder = Ladder::of(members.iter().filter_map(|at| {
            let ask = asks.get_mut(*at)?.as_mut()?;
            ask.narrow.push((slot, generation));
            // The cast is lossless, because slots index this list and it never outgrows the `Slot`
            // type.
            let handle = SlotHandle { slot: *at as Slot, stamp: ask.stamp };
            ask.ask.in_book().then_some((ask.ask.rank(), handle))
        }));
        self.narrow_total = self.narrow_total.saturating_add(members.len());
        entry.strategy = SearchStrategy::Narrow { ladder, members: members.len() };
        let access = self.access_of(slot);
        self.access.insert(&access, slot);
        if let Some(entry) = self.queries.get_mut(slot as usize) {
            entry.access = access;
        }
    }

    /// Drops a query's own price-sorted list of matching offers (its ladder), because too many
    /// offers satisfy the query.
    pub(super) fn broaden(&mut self, slot: Slot) {
        let Some(entry) = self.queries.get_mut(slot as usize) else { return };
        let SearchStrategy::Narrow { members, .. } = &entry.strategy else { return };
        self.narrow_total = self.narrow_total.saturating_sub(*members);
        entry.strategy = SearchStrategy::Broad { misses: 0 };
        // The new generation invalidates the references that offers still hold to this query.
        entry.generation = entry.generation.wrapping_add(1);
        if entry.orders > 0 {
            self.broad.push(slot);
        }
        self.access.remove(&entry.access, slot);
    }

    /// Evicts a long-idle query from the cache, unless orders use it again.
    fn drop_query(&mut self, slot: Slot) {
        let Some(entry) = self.queries.get_mut(slot as usize) else { return };
        entry.idle = false;
        if entry.orders > 0 {
            return;
        }
        self.by_text.remove(entry.query.text());
        if entry.on_price {
            self.on_price = self.on_price.saturating_sub(1);
        }
        self.broaden(slot);
        self.free_queries.push(slot);
    }

    /// Returns the index key of the query's most selective clause, estimated on a sample of offers.
    fn access_of(&self, slot: Slot) -> Access {
        let Some(entry) = self.query_entry(slot) else { return Access::Always };
        let step = self.asks.len().checked_div(SAMPLE_SIZE).unwrap_or(0).max(1);
        let accepted = |clause: &Condition| {
            let sample = self.asks.iter().step_by(step).flatten();
            sample.filter(|ask| clause.truth(&ask.attributes) == Truth::True).count()
        };
        let keys = Access::candidate_keys(entry.query.condition());
        keys.min_by_key(|(_, clause)| accepted(clause)).map_or(Access::Always, |(access, _)| access)
    }
}
