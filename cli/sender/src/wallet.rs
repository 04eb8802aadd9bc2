//! Assigns nonces, and remembers the pending transactions.
//!
//! The sender has one batch of transactions pending at a time, and every batch starts at the nonce of the
//! latest block. That one rule covers a stuck transaction, a reorganisation and a restart: whatever occupies a
//! nonce for too long is replaced by the work that is due then. Nothing is ever cancelled, because a
//! transaction that has become useless holds up nothing until there is new work.

use crate::{
    chain::WalletState,
    fees::{Fees, SpendingLimits},
    report::Task,
};
use matrixai_chain::{Block, Hash};
use std::collections::BTreeMap;

/// The most transactions in a batch. Geth guarantees each account 16 places in its pool.
pub(crate) const BATCH_MAX: usize = 16;
/// The most versions of one nonce's transaction whose receipts are looked for.
const VERSIONS_MAX: usize = 16;
/// The number of replacement periods after which a transaction is reported as stuck.
const STUCK_PERIODS: u64 = 10;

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
    pub(crate) fn is_waiting(
        &self,
        nonce: u64,
        now_s: u64,
        head: Block,
        limits: &SpendingLimits,
    ) -> bool {
        self.0.get(&nonce).is_some_and(|pending| {
            now_s < pending.sent_s.saturating_add(limits.replace_after_s)
                || head.number == pending.sent_block
        })
    }

    pub(crate) fn is_stuck(&self, nonce: u64, now_s: u64, limits: &SpendingLimits) -> bool {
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
