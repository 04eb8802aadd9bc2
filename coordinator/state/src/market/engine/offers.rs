//! Adding, amending and removing offers, and keeping the ladders of the queries that accept them up
//! to date.

use super::{
    AskEntry, Engine, NARROW_MAX, SearchStrategy, allocate_slot,
    entries::{self, Ask, Slot},
    ladder::SlotHandle,
    offer_is_current,
};
use crate::market::query::{Query, attributes::Attributes};

impl<O: Copy, B: Copy> Engine<O, B> {
    /// Adds an offer. The price is also stored as an attribute.
    pub fn add_offer(&mut self, id: O, ask: Ask, mut attributes: Attributes) -> Slot {
        entries::set_price(&mut attributes, ask.price);
        let entry = AskEntry {
            id,
            ask,
            attributes: Box::new(attributes),
            buyers: None,
            narrow: Vec::new(),
            stamp: 0,
        };
        let slot = allocate_slot(&mut self.asks, &mut self.free_asks, entry);
        self.find_queries(slot);
        self.insert_into_ladders(slot);
        slot
    }

    /// Sets the condition that an offer's buyers must satisfy. This does not trigger matching.
    pub fn set_buyers(&mut self, slot: Slot, buyers: Query) {
        if let Some(entry) = self.asks.get_mut(slot as usize).and_then(Option::as_mut) {
            entry.buyers = (!buyers.accepts_all()).then_some(buyers);
        }
    }

    /// Removes an offer permanently.
    pub fn remove_offer(&mut self, slot: Slot) {
        self.forget_queries(slot);
        if self.asks.get_mut(slot as usize).and_then(Option::take).is_some() {
            self.free_asks.push(slot);
        }
    }

    /// Changes an offer's terms. A caller that changes the price must also assign a new sequence
    /// number.
    pub fn amend_offer(&mut self, slot: Slot, ask: Ask) {
        let Some(entry) = self.asks.get_mut(slot as usize).and_then(Option::as_mut) else { return };
        let before = std::mem::replace(&mut entry.ask, ask);
        let repriced = self.on_price > 0 && before.price != ask.price;
        if repriced {
            entries::set_price(&mut entry.attributes, ask.price);
            self.forget_queries(slot);
            self.find_queries(slot);
        }
        // The existing ladder entries remain valid if the offer was in the book with the same rank.
        if repriced || !before.in_book() || before.rank() != ask.rank() {
            self.insert_into_ladders(slot);
        }
    }

    /// Opens or closes an offer for matching without changing its time priority.
    pub fn set_open(&mut self, slot: Slot, open: bool) {
        let Some(ask) = self.ask(slot).copied().filter(|ask| ask.open != open) else { return };
        self.amend_offer(slot, Ask { open, ..ask });
    }

    /// Replaces an offer's queryable attributes.
    pub fn set_attributes(&mut self, slot: Slot, mut attributes: Attributes) {
        let Some(entry) = self.ask_entry(slot) else { return };
        entries::set_price(&mut attributes, entry.ask.price);
        if *entry.attributes == attributes {
            return;
        }
        self.forget_queries(slot);
        if let Some(entry) = self.asks.get_mut(slot as usize).and_then(Option::as_mut) {
            *entry.attributes = attributes;
        }
        self.find_queries(slot);
        self.insert_into_ladders(slot);
    }

    /// Inserts an offer into the ladders if it is in the book. The entries become stale when the
    /// offer leaves the book or changes rank.
    fn insert_into_ladders(&mut self, slot: Slot) {
        let Self { asks, free_asks, ladder, queries, .. } = self;
        let Some(entry) =
            asks.get(slot as usize).and_then(Option::as_ref).filter(|entry| entry.ask.in_book())
        else {
            return;
        };
        let (rank, handle) = (entry.ask.rank(), SlotHandle { slot, stamp: entry.stamp });
        let all = asks.len().saturating_sub(free_asks.len());
        ladder.insert(rank, handle, all, |rank, handle| offer_is_current(asks, rank, handle));
        for (query, generation) in &entry.narrow {
            if let Some(query) = queries.get_mut(*query as usize)
                && query.generation == *generation
                && let SearchStrategy::Narrow { ladder, members } = &mut query.strategy
            {
                let is_current = |rank, handle| offer_is_current(asks, rank, handle);
                ladder.insert(rank, handle, *members, is_current);
                if query.orders == 0 {
                    ladder.compact(*members, is_current);
                }
            }
        }
    }

    /// Records the narrow queries that accept an offer, which invalidates the offer's existing
    /// ladder entries.
    fn find_queries(&mut self, slot: Slot) {
        let mut found = std::mem::take(&mut self.scratch.queries);
        found.clear();
        let Some(entry) = self.asks.get_mut(slot as usize).and_then(Option::as_mut) else { return };
        self.stamps = self.stamps.wrapping_add(1);
        entry.stamp = self.stamps;
        self.access.candidates(&entry.attributes, &mut found);
        let mut too_many = Vec::new();
        for candidate in &found {
            let Some(query) = self.queries.get_mut(*candidate as usize) else { continue };
            let SearchStrategy::Narrow { members, .. } = &mut query.strategy else { continue };
            if query.query.accepts(&entry.attributes) {
                entry.narrow.push((*candidate, query.generation));
                *members = members.saturating_add(1);
                self.narrow_total = self.narrow_total.saturating_add(1);
                if *members > NARROW_MAX {
                    too_many.push(*candidate);
                }
            }
        }
        self.scratch.queries = found;
        too_many.into_iter().for_each(|query| self.broaden(query));
    }

    fn forget_queries(&mut self, slot: Slot) {
        let Some(entry) = self.asks.get_mut(slot as usize).and_then(Option::as_mut) else { return };
        for (query, generation) in entry.narrow.drain(..) {
            if let Some(query) = self.queries.get_mut(query as usize)
                && query.generation == generation
                && let SearchStrategy::Narrow { members, .. } = &mut query.strategy
            {
                *members = members.saturating_sub(1);
                self.narrow_total = self.narrow_total.saturating_sub(1);
            }
        }
    }
}
