//! Chooses the withdrawals whose status a round reads from the contract.
//!
//! The ledger learns of a request or a payment only when it is finalised, which can take a quarter of an hour.
//! Without a memory of those, the oldest withdrawals would use up every round's reads.

use crate::chain::{Answer, Chain};
use matrixai_chain::{Block, Hash, ReserveStatus, WithdrawalStatus};
use matrixai_proto::v1;
use std::collections::BTreeMap;

/// The most statuses that one round reads for requests, and the most that it reads for payments.
const READS_MAX: usize = 32;
/// The most withdrawals that are remembered, which is the most that a ledger keeps open.
const WAITING_MAX: usize = 65_536;

/// The withdrawals that need no call at present.
#[derive(Default)]
pub(crate) struct Withdrawals(BTreeMap<Hash, Waiting>);

/// A withdrawal is read again when it is due, or when the block of its last reading is final, since a
/// reorganisation may have replaced that block.
struct Waiting {
    block: u64,
    due_s: u64,
}

impl Withdrawals {
    /// Reads the statuses of the oldest withdrawals that may need a call.
    pub(crate) fn read(
        &mut self,
        chain: &impl Chain,
        rows: &[v1::Withdrawal],
        contract: &ReserveStatus,
        (head, finalised): (Block, u64),
    ) -> Answer<BTreeMap<Hash, WithdrawalStatus>> {
        self.0.retain(|_, waiting| waiting.block > finalised && waiting.due_s > head.time_s);
        let is_signed = |row: &&v1::Withdrawal| {
            row.status == "signing" && row.signatures.len() >= contract.signers.threshold as usize
        };
        let is_payable = |row: &&v1::Withdrawal| {
            let fits =
                |terms: &v1::WithdrawalTerms| terms.amount_tokens <= contract.cap_left_tokens;
            row.status == "requested"
                && row.due_s <= head.time_s
                && row.terms.as_ref().is_some_and(fits)
        };
        let id = |row: &v1::Withdrawal| {
            let id = Hash::try_from(row.terms.as_ref()?.id.as_slice()).ok();
            id.filter(|id| !self.0.contains_key(id))
        };
        let signed = rows.iter().filter(is_signed).filter_map(id).take(READS_MAX);
        let payable = rows.iter().filter(is_payable).filter_map(id).take(READS_MAX);
        let mut statuses = BTreeMap::new();
        for id in Vec::from_iter(signed.chain(payable)) {
            let status = chain.withdrawal(&id, head.number)?;
            let due_s = match status {
                WithdrawalStatus::Unused => 0,
                WithdrawalStatus::Requested { due_s, .. } => due_s,
                WithdrawalStatus::Paid | WithdrawalStatus::Voided => u64::MAX,
            };
            if due_s > head.time_s && self.0.len() < WAITING_MAX {
                self.0.insert(id, Waiting { block: head.number, due_s });
            }
            statuses.insert(id, status);
        }
        Ok(statuses)
    }
}
