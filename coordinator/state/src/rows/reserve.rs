//! Stored rows of a backed network: the reserve contract as the ledger knows it, the voters' reports
//! and signatures, and withdrawals.

use crate::{
    ids::{AccountId, Hash},
    money::Money,
};
use serde::{Deserialize, Serialize};

/// An address on an EVM chain.
pub type EvmAddress = [u8; 20];

/// The keys whose signatures the reserve contract accepts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignerSet {
    /// The addresses of the keys, in ascending order.
    pub signers: Vec<EvmAddress>,
    /// The number of signatures that the contract requires.
    pub threshold: u32,
}

/// The content of a withdrawal that the signers sign.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    /// The withdrawal's id, which the contract accepts only once.
    pub id: Hash,
    /// The account whose money is withdrawn.
    pub account: AccountId,
    /// The address that receives the tokens.
    pub receiver: EvmAddress,
    /// The amount that leaves the contract, including the fee, in the token's smallest units.
    pub amount_tokens: u64,
}

/// The subject of a signer's signature.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Subject {
    /// The request of a withdrawal.
    Withdrawal(Terms),
    /// A proposal of new signers.
    SignerChange {
        /// The contract's number of proposals so far.
        nonce: u64,
        /// The proposed signers.
        signers: SignerSet,
    },
    /// A pause of the contract.
    Pause {
        /// The contract's number of pauses so far.
        nonce: u64,
    },
}

/// A secp256k1 signature, which the ledger does not verify.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signature {
    /// The chain's time after which the contract refuses the signature, in seconds.
    pub expires_s: u64,
    /// The 65 bytes r, s and v.
    pub bytes: Vec<u8>,
}

/// A finalised event of the reserve contract.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChainEvent {
    /// The event's number, counted from 1 and without gaps.
    pub number: u64,
    /// The block that contains the event.
    pub block: u64,
    /// The hash of the transaction that emitted the event.
    pub transaction: Hash,
    /// The event's kind and content.
    pub kind: ChainEventKind,
}

/// The kinds of the reserve contract's events. Variants are stored by position.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChainEventKind {
    /// The tokens at an account's pay-in address have moved into the contract.
    Swept {
        /// The account whose address was swept.
        account: AccountId,
        /// The amount that stays in the contract, after the fee.
        amount_tokens: u64,
    },
    /// The contract has accepted the signatures of a withdrawal.
    Requested {
        /// The signed content.
        terms: Terms,
        /// The era that the signatures name.
        era: Hash,
        /// The chain's time from which the withdrawal can be paid, in seconds.
        due_s: u64,
    },
    /// The contract has paid the withdrawal with this id.
    Paid(Hash),
    /// The contract will never pay a withdrawal.
    Voided {
        /// The withdrawal's id.
        id: Hash,
        /// The part of the amount that has left the contract as a fee.
        fee_tokens: u64,
    },
    /// The contract has accepted a proposal of signers, which replaces any pending one.
    SignersProposed {
        /// The proposed signers.
        signers: SignerSet,
        /// The chain's time from which the proposal can take effect, in seconds.
        due_s: u64,
    },
    /// A proposal of signers has taken effect.
    SignersChanged(SignerSet),
    /// The guardians have cancelled the pending proposal of signers.
    SignersCancelled,
    /// The guardians have banned this signer, which also cancels a pending proposal.
    SignerRemoved(EvmAddress),
    /// The contract was paused if this is true, and was resumed otherwise.
    PauseChanged(bool),
}

/// The reserve contract's state at one finalised block.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observation {
    /// The block's number.
    pub block: u64,
    /// The block's timestamp, in seconds.
    pub block_time_s: u64,
    /// The number of the contract's events up to this block.
    pub event_count: u64,
    /// The contract's balance, in the token's smallest units.
    pub balance_tokens: u64,
}

/// The reserve contract after the events that the ledger has applied, and the reserve's totals.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReserveRow {
    /// The era that a quorum has reported last.
    pub(crate) era: Hash,
    /// The chain's time at which every signature of an earlier era has expired, in seconds. It is
    /// present until a quorum has finalised a later block.
    pub(crate) restoring_until_s: Option<u64>,
    pub(crate) event_count: u64,
    pub(crate) event_block: u64,
    /// The running hash of the applied events, with which an audit compares the chain.
    pub(crate) events_hash: Hash,
    pub(crate) paid_in_tokens: u128,
    pub(crate) paid_out_tokens: u128,
    /// The part of the contract's balance that no event explains. Gifts raise it, and it falls if
    /// the token's issuer seizes tokens.
    pub(crate) offset_tokens: i128,
    /// The sum of the withdrawals that the contract has not paid.
    pub(crate) withdrawing_tokens: u128,
    /// The money that pay-ins and refunds of withdrawals have minted.
    pub(crate) minted: Money,
    /// The money that withdrawals have burned.
    pub(crate) burned: Money,
    /// The sequence number of the newest withdrawal.
    pub(crate) sequence: u64,
    pub(crate) signers: SignerSet,
    /// The pending proposal of signers, and the chain's time from which it can take effect.
    pub(crate) proposal: Option<(SignerSet, u64)>,
    pub(crate) proposals: u64,
    pub(crate) pauses: u64,
    pub(crate) is_paused: bool,
    /// Whether an unexplained withdrawal has appeared since the last pause, outside a restore.
    pub(crate) wants_pause: bool,
    /// Whether the last event about solvency has announced a shortfall.
    pub(crate) was_short: bool,
    /// The account after which the review of automatic withdrawals continues.
    pub(crate) reviewed: Option<AccountId>,
}

impl ReserveRow {
    /// Returns the contract's balance according to its events alone.
    pub(crate) const fn explained_tokens(&self) -> i128 {
        0_i128
            .saturating_add_unsigned(self.paid_in_tokens)
            .saturating_sub_unsigned(self.paid_out_tokens)
    }

    /// Returns the difference between an observed balance and the events. Returns `None` unless the
    /// observation follows exactly the applied events.
    pub(crate) fn offset_of(&self, event_count: u64, balance_tokens: u64) -> Option<i128> {
        (event_count == self.event_count)
            .then(|| i128::from(balance_tokens).saturating_sub(self.explained_tokens()))
    }
}

/// The summary of a voter's reports in one era.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReporterRow {
    pub(crate) era: Hash,
    /// The log index of the voter's last report.
    pub(crate) index: u64,
    pub(crate) reported_ms: u64,
    pub(crate) observation: Option<Observation>,
    /// Whether that observation follows events that the ledger has not applied yet.
    pub(crate) is_ahead: bool,
    /// The timestamp of the voter's last observed block whose events are all applied, in seconds.
    pub(crate) finalised_s: u64,
    /// The voter's last value for [`ReserveRow::offset_tokens`].
    pub(crate) offset_tokens: Option<i128>,
}

/// One part of a withdrawal that is neither paid nor voided, or that is unexplained.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WithdrawalRow {
    pub(crate) terms: Terms,
    pub(crate) created_ms: u64,
    /// The ledger time from which the voters sign the withdrawal.
    pub(crate) release_ms: u64,
    /// The money that was burned for the withdrawal, which limits its refund.
    pub(crate) charged: Money,
    pub(crate) stage: Stage,
}

impl WithdrawalRow {
    /// Returns the tokens that the contract still has to pay for this row.
    pub(crate) const fn unpaid_tokens(&self) -> u64 {
        if matches!(self.stage, Stage::Unexplained(Unexplained { is_paid: true, .. })) {
            0
        } else {
            self.terms.amount_tokens
        }
    }
}

/// The progress of a withdrawal. Variants are stored by position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Stage {
    /// No finalised event names the withdrawal.
    Unrequested,
    /// The contract can pay the withdrawal from this time of the chain, in seconds.
    Requested { due_s: u64 },
    /// The contract has accepted the withdrawal, but the ledger has not made it.
    Unexplained(Unexplained),
}

/// The state of a withdrawal that the chain has and the ledger lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Unexplained {
    /// The number of the event that requested the withdrawal.
    pub(crate) event: u64,
    pub(crate) due_s: u64,
    /// The money that is held on the named account.
    pub(crate) held: Money,
    pub(crate) is_paid: bool,
}

/// The terms of an account's automatic withdrawals.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AutomaticTerms {
    /// The address that receives the tokens.
    pub receiver: EvmAddress,
    /// The smallest amount that is withdrawn.
    pub threshold: Money,
    /// The spendable money that stays in the account.
    pub keep: Money,
}

/// An account's automatic withdrawals.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AutomaticRow {
    pub(crate) terms: AutomaticTerms,
    /// The index of the log entry in which a withdrawal became due, until that withdrawal is made.
    pub(crate) due_index: Option<u64>,
}
