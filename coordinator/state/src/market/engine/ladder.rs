//! A price ladder: offers or orders in price-time priority, sorted lazily and only as far as
//! searches require.
//!
//! Most entries change again before they could be matched. Insertion therefore only appends to an
//! unsorted buffer, and removal leaves a stale entry in place; the caller's `is_current` callback
//! tells the two apart. The buffer is merged when a search reaches its best price or when it grows
//! long. Stale entries are removed when a search encounters them, and all at once when they
//! outnumber the live ones.

use super::entries::{Rank, Slot};
use crate::money::Money;
use std::{collections::BTreeMap, ops::Bound};

/// The number of buffered entries that triggers a merge, which takes about a tenth of a
/// millisecond.
const BUFFERED_MAX: usize = 1_024;
/// The minimum size of a ladder at which stale entries are purged.
const PURGE_SIZE_MIN: usize = 64;

/// A reference to an offer or order from an entry in a price-sorted list (ladder).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SlotHandle {
    pub(super) slot: Slot,
    /// The version stamp that the offer or order had when this list entry was inserted, by which
    /// stale entries are recognised.
    pub(super) stamp: u32,
}

#[derive(Debug, Default)]
pub(super) struct Ladder {
    /// Lower bounds on the prices of the sorted entries (this field) and of the buffered entries
    /// (the next). Most searches only need to learn that no entry is good enough.
    sorted_bound: Option<Money>,
    best: Option<Money>,
    sorted: BTreeMap<Rank, SlotHandle>,
    buffered: Vec<(Rank, SlotHandle)>,
}

impl Ladder {
    /// Builds a price ladder (a list in price-time priority) from entries of which none is stale.
    pub(super) fn of(entries: impl Iterator<Item = (Rank, SlotHandle)>) -> Self {
        let sorted: BTreeMap<Rank, SlotHandle> = entries.collect();
        Self {
            sorted_bound: sorted.keys().next().map(|rank| rank.price),
            best: None,
            sorted,
            buffered: Vec::new(),
        }
    }

    /// Inserts an entry. `live_max` is the maximum number of entries that can be current at once.
    pub(super) fn insert(
        &mut self,
        rank: Rank,
        handle: SlotHandle,
        live_max: usize,
        is_current: impl Fn(Rank, SlotHandle) -> bool,
    ) {
        self.buffered.push((rank, handle));
        self.best = better(self.best, Some(rank.price));
        if self.buffered.len() >= BUFFERED_MAX {
            self.sort(live_max, is_current);
        }
    }

    /// Merges the buffer if any buffered entry is at least as good as `price`.
    pub(super) fn merge_up_to(
        &mut self,
        price: Money,
        live_max: usize,
        is_current: impl Fn(Rank, SlotHandle) -> bool,
    ) {
        if self.best.is_some_and(|best| best <= price) {
            self.sort(live_max, is_current);
        }
    }

    /// Merges even a short buffer. No search does that for a query without orders, whose buffer would
    /// otherwise grow to its limit however few offers the query accepts.
    pub(super) fn compact(
        &mut self,
        live_max: usize,
        is_current: impl Fn(Rank, SlotHandle) -> bool,
    ) {
        if self.buffered.len() >= live_max.saturating_mul(2).max(PURGE_SIZE_MIN) {
            self.sort(live_max, is_current);
        }
    }

    fn sort(&mut self, live_max: usize, is_current: impl Fn(Rank, SlotHandle) -> bool) {
        self.sorted_bound = better(self.sorted_bound, self.best.take());
        self.sorted
            .extend(self.buffered.drain(..).filter(|(rank, handle)| is_current(*rank, *handle)));
        if self.sorted.len() > live_max.saturating_mul(2).max(PURGE_SIZE_MIN) {
            self.sorted.retain(|rank, handle| is_current(*rank, *handle));
        }
    }

    /// Returns the sorted entries, best first, including stale ones.
    pub(super) fn sorted(&self) -> impl Iterator<Item = (Rank, SlotHandle)> {
        self.sorted.iter().map(|(rank, handle)| (*rank, *handle))
    }

    /// Removes the entries with the given ranks.
    pub(super) fn remove_all(&mut self, ranks: &mut Vec<Rank>) {
        for rank in ranks.drain(..) {
            self.remove(rank);
        }
    }

    fn remove(&mut self, rank: Rank) {
        // Searches start at the best entry, so that is where they find most stale ones.
        match self.sorted.first_entry() {
            Some(first) if *first.key() == rank => drop(first.remove()),
            _ => drop(self.sorted.remove(&rank)),
        }
    }

    /// Returns the best current entry that starts at rank `from` and is no worse than `price`.
    pub(super) fn next(
        &mut self,
        from: Bound<Rank>,
        price: Money,
        live_max: usize,
        is_current: impl Fn(Rank, SlotHandle) -> bool,
    ) -> Option<(Rank, Slot)> {
        self.merge_up_to(price, live_max, &is_current);
        while self.sorted_bound.is_some_and(|first| first <= price) {
            let next = self
                .sorted
                .range((from, Bound::Unbounded))
                .next()
                .map(|(rank, handle)| (*rank, *handle));
            if matches!(from, Bound::Unbounded) {
                self.sorted_bound = next.map(|(rank, _)| rank.price);
            }
            let (rank, handle) = next.filter(|(rank, _)| rank.price <= price)?;
            if is_current(rank, handle) {
                return Some((rank, handle.slot));
            }
            self.remove(rank);
        }
        None
    }

    /// Returns the best entry that passes the filter, without sorting anything.
    pub(super) fn best(&self, filter: impl Fn(Rank, SlotHandle) -> bool) -> Option<(Rank, Slot)> {
        let best_buffered = self
            .buffered
            .iter()
            .copied()
            .filter(|(rank, handle)| filter(*rank, *handle))
            .min_by_key(|(rank, _)| *rank);
        let best_sorted = self.sorted().find(|(rank, handle)| filter(*rank, *handle));
        best_buffered
            .into_iter()
            .chain(best_sorted)
            .min_by_key(|(rank, _)| *rank)
            .map(|(rank, handle)| (rank, handle.slot))
    }
}

/// Returns the lower of two optional prices.
#[inline]
fn better(one: Option<Money>, other: Option<Money>) -> Option<Money> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        _ => one.or(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compacting_bounds_the_buffer_of_an_offer_that_keeps_returning() {
        let rank = Rank { price: Money::ZERO, sequence: 1 };
        let mut ladder = Ladder::default();
        for _ in 0..BUFFERED_MAX {
            ladder.insert(rank, SlotHandle { slot: 7, stamp: 0 }, 1, |_, _| true);
            ladder.compact(1, |_, _| true);
        }
        assert!(ladder.buffered.capacity() <= PURGE_SIZE_MIN);
        assert_eq!(ladder.best(|_, _| true), Some((rank, 7)));
    }
}
