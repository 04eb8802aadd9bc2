//! The state's global counters, which are stored in a single row rather than in tables.

use super::ledger::Supply;
use crate::money::Money;
use serde::{Deserialize, Serialize};

/// The state's position in the log, and its global counters.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    /// The index of the last applied log entry.
    index: u64,
    /// The ledger time, in ms. It never decreases.
    now_ms: u64,
    /// The total money ever minted. `burned` is the total ever burned.
    minted: Money,
    burned: Money,
    supply: Supply,
    /// The number of movements of money so far.
    movements: u64,
    /// The number of offers and orders placed so far.
    book_sequence: u64,
    /// The number of trades so far.
    trades: u64,
    /// The rules version in effect. `rules_since` is the index of the entry that activated it, or 0
    /// for the first version.
    rules_version: u32,
    rules_since: u64,
}

impl Head {
    pub(crate) const fn index(&self) -> u64 {
        self.index
    }

    pub(crate) const fn now_ms(&self) -> u64 {
        self.now_ms
    }

    pub(crate) const fn minted(&self) -> Money {
        self.minted
    }

    pub(crate) const fn burned(&self) -> Money {
        self.burned
    }

    pub(crate) const fn supply(&self) -> &Supply {
        &self.supply
    }

    pub(crate) const fn movements(&self) -> u64 {
        self.movements
    }

    pub(crate) const fn trades(&self) -> u64 {
        self.trades
    }

    pub(crate) const fn rules_version(&self) -> u32 {
        self.rules_version
    }

    pub(crate) const fn rules_since(&self) -> u64 {
        self.rules_since
    }

    /// Records that the log entry at `index` is being applied.
    pub(crate) const fn begin_entry(&mut self, index: u64) {
        self.index = index;
    }

    /// Sets the ledger time, which must not be earlier than the previous one.
    pub(crate) const fn set_time(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
    }

    /// Activates a version of the state machine's rules from the log entry at `index` onwards.
    pub(crate) const fn switch_rules(&mut self, version: u32, index: u64) {
        (self.rules_version, self.rules_since) = (version, index);
    }

    /// Adopts the minted and burned totals that another coordinator reports.
    pub(crate) const fn follow_money(&mut self, minted: Money, burned: Money) {
        (self.minted, self.burned) = (minted, burned);
    }

    /// Adds an amount to the minted total.
    pub(crate) fn mint(&mut self, amount: Money) {
        let minted = self.minted.checked_add(amount);
        self.minted = minted.expect("minting stays within the maximum money supply");
    }

    /// Adds an amount to the burned total.
    pub(crate) fn burn(&mut self, amount: Money) {
        self.burned = self.burned.checked_add(amount).expect("no more is burned than was minted");
    }

    /// Returns the breakdown of the money supply for modification by the ledger.
    pub(crate) const fn supply_mut(&mut self) -> &mut Supply {
        &mut self.supply
    }

    /// Allocates the sequence number of a new movement of money.
    pub(crate) const fn next_movement(&mut self) -> u64 {
        self.movements = self.movements.saturating_add(1);
        self.movements
    }

    /// Allocates the sequence number of a new offer or order. Both share one sequence.
    pub(crate) const fn next_in_book(&mut self) -> u64 {
        self.book_sequence = self.book_sequence.saturating_add(1);
        self.book_sequence
    }

    /// Returns the number of offers and orders placed so far.
    #[cfg(test)]
    pub(crate) const fn book_sequence(&self) -> u64 {
        self.book_sequence
    }

    /// Allocates the sequence number of a new trade.
    pub(crate) const fn next_trade(&mut self) -> u64 {
        self.trades = self.trades.saturating_add(1);
        self.trades
    }
}
