//! Stored rows of the budgets for state and log bytes.

use crate::{
    ids::AccountId,
    money::{MAI, Money},
};
use serde::{Deserialize, Serialize};

/// The limits on the size of the state and on the growth of the log. A limit of 0 means none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Budgets {
    /// The bytes of state that all accounts together may use. This limit is never 0.
    pub total_state_bytes: u64,
    /// The bytes of state that one account may use.
    pub account_state_bytes: u64,
    /// The bytes that one key may add to the log in a day.
    pub daily_log_bytes: u64,
    /// The bytes of state that all unfunded accounts together may use.
    pub unfunded_state_bytes: u64,
    /// The bytes that all unfunded accounts together may add to the log, or upload, in a day.
    pub unfunded_daily_log_bytes: u64,
    /// The money, free or on hold, from which an account counts as funded.
    pub funded_balance: Money,
}

impl Budgets {
    /// The budgets of a network that was founded by an earlier release.
    pub const GLOBAL_ONLY: Self = Self {
        total_state_bytes: 2 << 30,
        account_state_bytes: 0,
        daily_log_bytes: 0,
        unfunded_state_bytes: 0,
        unfunded_daily_log_bytes: 0,
        funded_balance: Money::minor(MAI).expect("one MAI is a valid amount"),
    };

    /// Returns the budgets with which a network starts.
    pub const fn of_new_network(is_test: bool) -> Self {
        Self {
            account_state_bytes: 512 << 20,
            daily_log_bytes: 64 << 30,
            unfunded_state_bytes: if is_test { 0 } else { 32 << 20 },
            unfunded_daily_log_bytes: if is_test { 0 } else { 128 << 20 },
            ..Self::GLOBAL_ONLY
        }
    }
}

/// A token bucket of bytes, stored as what has been taken from it, so that a new one is full.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ByteBucket {
    /// The bytes that were taken and had not been refilled at `at_ms`, times the length of a day in ms.
    taken: u128,
    at_ms: u64,
}

impl ByteBucket {
    const DAY_MS: u128 = 86_400_000;

    /// Returns the bytes that are missing at a time in ms, if `daily_bytes` are refilled each day.
    pub fn taken(&self, now_ms: u64, daily_bytes: u64) -> u64 {
        u64::try_from(self.scaled(now_ms, daily_bytes).div_ceil(Self::DAY_MS)).unwrap_or(u64::MAX)
    }

    /// Takes bytes at a time in ms, if `daily_bytes` are refilled each day.
    pub fn take(&mut self, now_ms: u64, daily_bytes: u64, bytes: u64) {
        let more = u128::from(bytes).saturating_mul(Self::DAY_MS);
        self.taken = self.scaled(now_ms, daily_bytes).saturating_add(more);
        self.at_ms = self.at_ms.max(now_ms);
    }

    fn scaled(&self, now_ms: u64, daily_bytes: u64) -> u128 {
        let elapsed_ms = u128::from(now_ms.saturating_sub(self.at_ms));
        self.taken.saturating_sub(elapsed_ms.saturating_mul(daily_bytes.into()))
    }
}

/// The use of the budgets that several accounts share.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BudgetTotals {
    pub(crate) bytes: u64,
    pub(crate) unfunded_bytes: u64,
    /// The state that unfunded accounts have created lately. Recurring jobs create some without
    /// adding to the log, and all of it ends up in records.
    pub(crate) created: ByteBucket,
    /// The unfunded account that was last examined for money.
    pub(crate) reviewed: Option<AccountId>,
}
