//! Converts the reserve's rows to their wire form.

use super::backing::Backing;
use crate::rows::reserve::{
    ChainEvent, ChainEventKind, Observation, Signature, SignerSet, Subject, Terms,
};
use matrixai_proto::v1::{self, reserve_event::Kind, reserve_signature};

impl Backing {
    /// Returns the wire form.
    pub fn to_wire(&self) -> v1::Backing {
        v1::Backing {
            chain_id: self.chain_id,
            contract: self.contract.to_vec(),
            token: self.token.to_vec(),
            symbol: self.symbol.clone(),
            decimals: self.decimals,
            first_block: self.first_block,
            delay_s: self.delay_s,
            daily_cap_tokens: self.daily_cap_tokens,
            sweep_fee_tokens: self.sweep_fee_tokens,
            sweep_min_tokens: self.sweep_min_tokens,
            withdrawal_fee_tokens: self.withdrawal_fee_tokens,
            signers: Some(self.signers.to_wire()),
            signature_lifetime_s: self.signature_lifetime_s,
            storage_price_max: self.storage_price_max.to_string(),
            guardians: self.guardians.iter().map(|guardian| guardian.to_vec()).collect(),
        }
    }
}

impl SignerSet {
    /// Returns the wire form.
    pub fn to_wire(&self) -> v1::SignerSet {
        let signers = self.signers.iter().map(|signer| signer.to_vec()).collect();
        v1::SignerSet { signers, threshold: self.threshold }
    }
}

impl Terms {
    /// Returns the wire form.
    pub fn to_wire(&self) -> v1::WithdrawalTerms {
        v1::WithdrawalTerms {
            id: self.id.to_vec(),
            account: self.account.0.to_vec(),
            receiver: self.receiver.to_vec(),
            amount_tokens: self.amount_tokens,
        }
    }
}

pub(super) fn signer_change(nonce: u64, signers: &SignerSet) -> v1::SignerChange {
    v1::SignerChange { nonce, signers: Some(signers.to_wire()) }
}

pub(super) fn proposal(signers: &SignerSet, due_s: u64) -> v1::SignersProposed {
    v1::SignersProposed { signers: Some(signers.to_wire()), due_s }
}

pub(super) fn signature(subject: &Subject, signature: &Signature) -> v1::ReserveSignature {
    let subject = match subject {
        Subject::Withdrawal(terms) => reserve_signature::Subject::Withdrawal(terms.id.to_vec()),
        Subject::SignerChange { nonce, signers } => {
            reserve_signature::Subject::SignerChange(signer_change(*nonce, signers))
        }
        Subject::Pause { nonce } => reserve_signature::Subject::Pause(*nonce),
    };
    v1::ReserveSignature {
        subject: Some(subject),
        expires_s: signature.expires_s,
        signature: signature.bytes.clone(),
    }
}

pub(super) const fn observation(seen: Observation) -> v1::ChainObservation {
    let Observation { block, block_time_s, event_count, balance_tokens } = seen;
    v1::ChainObservation { block, block_time_s, event_count, balance_tokens }
}

pub(super) fn event(event: &ChainEvent) -> v1::ReserveEvent {
    let kind = match &event.kind {
        ChainEventKind::Swept { account, amount_tokens } => Kind::Swept(v1::TokensSwept {
            account: account.0.to_vec(),
            amount_tokens: *amount_tokens,
        }),
        ChainEventKind::Requested { terms, era, due_s } => {
            let (terms, era) = (Some(terms.to_wire()), era.to_vec());
            Kind::Requested(v1::WithdrawalRequested { terms, era, due_s: *due_s })
        }
        ChainEventKind::Paid(id) => Kind::Paid(v1::WithdrawalPaid { id: id.to_vec() }),
        ChainEventKind::Voided { id, fee_tokens } => {
            Kind::Voided(v1::WithdrawalVoided { id: id.to_vec(), fee_tokens: *fee_tokens })
        }
        ChainEventKind::SignersProposed { signers, due_s } => {
            Kind::SignersProposed(proposal(signers, *due_s))
        }
        ChainEventKind::SignersChanged(signers) => Kind::SignersChanged(signers.to_wire()),
        ChainEventKind::SignersCancelled => Kind::SignersCancelled(v1::SignersCancelled {}),
        ChainEventKind::SignerRemoved(signer) => {
            Kind::SignerRemoved(v1::SignerRemoved { signer: signer.to_vec() })
        }
        ChainEventKind::PauseChanged(paused) => {
            Kind::PauseChanged(v1::PauseChanged { paused: *paused })
        }
    };
    v1::ReserveEvent {
        number: event.number,
        block: event.block,
        transaction: event.transaction.to_vec(),
        kind: Some(kind),
    }
}
