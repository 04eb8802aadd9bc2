//! The tables of custom account limits and of keys' token buckets.

use crate::{
    ids::{AccountId, Key},
    part::subsystem,
    rows::accounts::{Limits, RateRow},
    table::Table,
};

subsystem! {
    /// Account limits and current rate limit usage.
    Usage {
        /// The limits of accounts that have custom ones.
        pub(super) own: Table<AccountId, Limits> = "limits",
        /// The rate limiter's token buckets that are not full, by signing key.
        pub(super) rates: Table<Key, RateRow> = "rates",
        /// The token buckets, indexed by the time at which they will be full.
        pub(super) rate_expiry: Table<(u64, Key), ()> = "rate_expiry",
    }
}

impl Usage {
    /// Sets an account's custom limits, or removes them.
    pub(crate) fn set_custom(&mut self, account: AccountId, limits: Option<Limits>) {
        match limits {
            Some(limits) => self.own.insert(account, limits),
            None => self.own.remove(&account),
        };
    }

    pub(crate) fn has_custom(&self, account: AccountId) -> bool {
        self.own.contains(&account)
    }

    /// Returns whether every token bucket has an expiry entry.
    pub(crate) const fn all_buckets_expire(&self) -> bool {
        self.rates.len() == self.rate_expiry.len()
    }
}
