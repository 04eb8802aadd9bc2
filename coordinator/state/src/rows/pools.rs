//! Stored rows of computing pools. A pool is identified by its operator's account.

use super::reliability::Reliability;
use crate::{
    ids::{AccountId, OfferId},
    market::query::Query,
    money::Money,
};
use serde::{Deserialize, Serialize};

/// The maximum length of a pool's name, in bytes.
pub const POOL_NAME_BYTES_MAX: usize = 32;
/// The maximum number of machines in a pool, which bounds the work of a price change.
pub const POOL_MACHINES_MAX: usize = 256;
/// The maximum pool fee, in basis points. The other half of a payment may be withheld for the
/// machine's deposit.
pub const POOL_FEE_BP_MAX: u32 = 5_000;
/// The time after which a higher fee applies to rewards, in ms. Rewards are paid some time after
/// the work that earned them.
const REWARD_FEE_DELAY_MS: u64 = 86_400_000;

/// A pool, with its terms and its totals. It has no balance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolRow {
    /// The account that sets the terms and receives the fees.
    pub operator: AccountId,
    /// The pool's unique and permanent name.
    pub name: String,
    /// The price of each machine, in minor units per hour.
    pub price_per_hour: Money,
    /// The operator's share of the income from new work, in basis points.
    pub fee_bp: u32,
    /// The query that a machine must satisfy to join.
    pub admission: Query,
    /// The maximum rental duration, in seconds.
    pub duration_max_s: u64,
    /// The ledger time at which the pool was created, in ms.
    pub created_ms: u64,
    /// The record of all rentals and jobs that were sold through the pool.
    pub reliability: Reliability,
    /// The total that machines have earned through the pool, and the operator's part of it.
    pub income: PoolIncome,
    /// The reliability that queries see. It follows `reliability` when the offers are refreshed.
    pub(crate) listed_reliability: Reliability,
    /// The fee that applied to rewards before the last change, and the time of that change in ms.
    pub(crate) former_fee: (u32, u64),
}

impl PoolRow {
    /// Returns the fee on a reward that is paid at `now_ms`, in basis points.
    pub(crate) fn reward_fee_bp(&self, now_ms: u64) -> u32 {
        let (former_bp, changed_ms) = self.former_fee;
        let is_recent = now_ms < changed_ms.saturating_add(REWARD_FEE_DELAY_MS);
        if is_recent { former_bp.min(self.fee_bp) } else { self.fee_bp }
    }
}

/// The income that has been paid out to a pool or to one of its machines.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolIncome {
    /// The income before the pool fee.
    pub gross: Money,
    /// The operator's part of the income.
    pub fees: Money,
}

impl PoolIncome {
    pub(crate) fn add(&mut self, other: Self) {
        self.gross = self.gross.checked_add(other.gross).unwrap_or(Money::MAX);
        self.fees = self.fees.checked_add(other.fees).unwrap_or(Money::MAX);
    }
}

/// A machine's membership of a pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolMemberRow {
    /// The operator of the machine's pool.
    pub operator: AccountId,
    /// The machine's only offer. The membership ends with it.
    pub offer: OfferId,
    /// The worst terms to which the machine's owner has agreed.
    pub limits: MemberLimits,
    /// The ledger time at which the machine joined, in ms.
    pub joined_ms: u64,
    /// The machine's income since it joined.
    pub income: PoolIncome,
}

/// The limits within which an operator may change the terms. Without them, an operator could lower
/// the price to almost nothing and rent the members' machines itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberLimits {
    /// The lowest acceptable price, in minor units per hour.
    pub price_min: Money,
    /// The highest acceptable fee, in basis points.
    pub fee_max_bp: u32,
}

impl MemberLimits {
    pub(crate) fn accept(self, price_per_hour: Money, fee_bp: u32) -> bool {
        price_per_hour >= self.price_min && fee_bp <= self.fee_max_bp
    }
}

/// An account's affiliation with a pool, during which all of its machines count as the pool's in
/// draws. An operator's affiliation is permanent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Affiliation {
    pub(crate) operator: AccountId,
    /// The number of the account's machines in the pool.
    pub(crate) machines: u32,
    /// The ledger time until which the affiliation lasts even without machines, in ms.
    pub(crate) until_ms: u64,
}

/// The pool through which a machine earns a payment, and the fee that applies to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PoolTerms {
    pub(crate) operator: AccountId,
    pub(crate) fee_bp: u32,
}
