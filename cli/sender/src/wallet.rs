//! Assigns nonces and gas prices, and remembers the pending transactions.
//!
//! The sender has one batch of transactions pending at a time, and every batch starts at the nonce of the
//! latest block. That one rule covers a stuck transaction, a reorganisation and a restart: whatever occupies a
//! nonce for too long is replaced by the work that is due then. Nothing is ever cancelled, because a
//! transaction that has become useless holds up nothing until there is new work.

use crate::{chain::WalletState, report::Task};
use matrixai_chain::{Block, Hash};
use std::collections::BTreeMap;

/// The most transactions in a batch. Geth guarantees each account 16 places in its pool.
pub(crate) const BATCH_MAX: usize = 16;
/// The lowest priority fee, from which doubling reaches any usual one in about ten steps.
const PRIORITY_WEI_MIN: u128 = 1_000_000;
/// The most versions of one nonce's transaction whose receipts are looked for.
const VERSIONS_MAX: usize = 16;
/// The number of replacement periods after which a transaction is reported as stuck.
const STUCK_PERIODS: u64 = 10;
const WEI_PER_ETHER: u128 = 1_000_000_000_000_000_000;

/// The operator's limits on what the sender spends.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The most that a unit of gas may cost, including the priority fee.
    pub gas_price_wei_max: u128,
    /// The price of one ether in the token's smallest units. With it, the sender pays no more for a call than
    /// the call earns.
    pub ether_price_tokens: Option<u64>,
    /// The time after which a pending transaction is replaced.
    pub replace_after_s: u64,
}

/// The prices of a transaction for each unit of gas (EIP-1559).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Fees {
    pub(crate) max_wei: u128,
    pub(crate) priority_wei: u128,
}

/// The nonces from that of the latest block onwards that a transaction is known to occupy.
#[derive(Default)]
pub(crate) struct Wallet(BTreeMap<u64, Pending>);

#[derive(Default)]
pub(crate) struct Pending {
    /// The transactions that were sent with this nonce, of which any may be mined. The list is empty for a
    /// transaction from before a restart.
    pub(crate) versions: Vec<(Hash, Task)>,
    /// The fees that a replacement must exceed, if they are known.
    fees: Option<Fees>,
    first_sent_s: u64,
    sent_s: u64,
    sent_block: u64,
}

impl Limits {
    /// Returns the highest gas price for a call that needs `gas` and earns `fee_tokens`. A pause and a change of
    /// signers earn nothing, and are sent anyway.
    pub(crate) fn gas_price_wei(&self, gas: u64, fee_tokens: Option<u64>) -> u128 {
        let break_even = self.ether_price_tokens.zip(fee_tokens).map(|(price, fee)| {
            u128::from(fee) * WEI_PER_ETHER / u128::from(price.max(1)) / u128::from(gas.max(1))
        });
        break_even.unwrap_or(u128::MAX).min(self.gas_price_wei_max)
    }
}

impl Fees {
    /// Returns the fees of a new transaction, or `None` if the base fee exceeds the limit.
    pub(crate) fn of_market(base_wei: u128, suggested_wei: u128, limit_wei: u128) -> Option<Self> {
        let room_wei = limit_wei.checked_sub(base_wei)?;
        // A replacement must raise both fees, so the first attempt stays below the limit.
        let priority_wei = suggested_wei.max(PRIORITY_WEI_MIN).min(room_wei / 2);
        let max_wei = base_wei.saturating_add(base_wei.min(room_wei / 4)) + priority_wei;
        Some(Self { max_wei, priority_wei })
    }

    /// Returns the fees with which `self`, the market's fees, can replace a transaction with `old`. If the limit
    /// leaves no room, the old fees are repeated, which still helps if the node has dropped the transaction.
    fn replacing(self, old: Self, limit_wei: u128) -> Self {
        // Nodes require both fees to rise by a tenth.
        let raised = |wei: u128| wei.saturating_add(wei / 8 + 1);
        let priority_wei = self.priority_wei.max(old.priority_wei.saturating_mul(2)).max(1);
        let max_wei = (self.max_wei - self.priority_wei).saturating_add(priority_wei);
        let max_wei = max_wei.max(raised(old.max_wei));
        // A last step that is too small to be accepted would leave the rest of the limit unused.
        let max_wei = if raised(max_wei) > limit_wei { limit_wei } else { max_wei };
        let priority_wei = priority_wei.min(max_wei);
        if max_wei >= raised(old.max_wei) && priority_wei >= raised(old.priority_wei) {
            return Self { max_wei, priority_wei };
        }
        Self { max_wei: old.max_wei.min(limit_wei), priority_wei: old.priority_wei.min(limit_wei) }
    }
}

impl Wallet {
    /// Returns the oldest entry whose nonce has been used by a block.
    pub(crate) fn first_mined(&self, state: &WalletState) -> Option<&Pending> {
        self.0.first_key_value().filter(|(nonce, _)| **nonce < state.nonce).map(|entry| entry.1)
    }

    pub(crate) fn remove_first(&mut self) {
        self.0.pop_first();
    }

    /// Records the transactions in the node's pool that this process has not sent, and forgets those that a
    /// reorganisation has left far ahead.
    pub(crate) fn adopt(&mut self, state: &WalletState, now_s: u64, head: Block) {
        let end = state.nonce.saturating_add(BATCH_MAX as u64);
        self.0.retain(|nonce, _| *nonce < end);
        for nonce in state.nonce..state.pool_nonce.min(end) {
            let (first_sent_s, sent_s, sent_block) = (now_s, now_s, head.number);
            let unknown = Pending { first_sent_s, sent_s, sent_block, ..Pending::default() };
            self.0.entry(nonce).or_insert(unknown);
        }
    }

    /// Whether the transaction with this nonce should get more time. Higher fees would not help while the chain
    /// makes no blocks.
    pub(crate) fn is_waiting(&self, nonce: u64, now_s: u64, head: Block, limits: &Limits) -> bool {
        self.0.get(&nonce).is_some_and(|pending| {
            now_s < pending.sent_s.saturating_add(limits.replace_after_s)
                || head.number == pending.sent_block
        })
    }

    pub(crate) fn is_stuck(&self, nonce: u64, now_s: u64, limits: &Limits) -> bool {
        let patience_s = limits.replace_after_s.saturating_mul(STUCK_PERIODS);
        self.0.get(&nonce).is_some_and(|of| now_s >= of.first_sent_s.saturating_add(patience_s))
    }

    /// Returns the lowest nonce whose latest transaction does this task.
    pub(crate) fn nonce_of(&self, task: &Task) -> Option<u64> {
        let does = |pending: &Pending| pending.versions.last().is_some_and(|(_, of)| of == task);
        self.0.iter().find(|(_, pending)| does(pending)).map(|(nonce, _)| *nonce)
    }

    /// Returns the fees for a transaction with this nonce, given the market's.
    pub(crate) fn fees(&self, nonce: u64, market: Fees, limit_wei: u128) -> Fees {
        let old = self.0.get(&nonce).and_then(|pending| pending.fees);
        old.map_or(market, |old| market.replacing(old, limit_wei))
    }

    /// Records a transaction that the node has accepted, and returns whether it replaces another one.
    pub(crate) fn sent(
        &mut self,
        nonce: u64,
        version: (Hash, Task),
        fees: Fees,
        (now_s, head): (u64, Block),
    ) -> bool {
        let replaces = self.0.contains_key(&nonce);
        let pending = self.entry(nonce, now_s);
        pending.versions.retain(|known| *known != version);
        if pending.versions.len() == VERSIONS_MAX {
            pending.versions.remove(0);
        }
        pending.versions.push(version);
        (pending.fees, pending.sent_s, pending.sent_block) = (Some(fees), now_s, head.number);
        replaces
    }

    /// Records that the node has a transaction with this nonce that these fees cannot replace.
    pub(crate) fn underpriced(&mut self, nonce: u64, fees: Fees, now_s: u64) {
        self.entry(nonce, now_s).fees = Some(fees);
    }

    pub(crate) fn pending_count(&self) -> usize {
        self.0.len()
    }

    fn entry(&mut self, nonce: u64, now_s: u64) -> &mut Pending {
        self.0.entry(nonce).or_insert(Pending { first_sent_s: now_s, ..Pending::default() })
    }
}
