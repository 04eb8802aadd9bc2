//! Decodes the reserve contract's logs into the events that coordinators report.

use crate::{
    abi::{self, narrow},
    error::{Result, malformed},
    message::Signers,
    node::ChainLog,
};
use alloy_primitives::{B256, U256};
use alloy_sol_types::SolEvent;
use matrixai_proto::v1::{self, reserve_event::Kind};

/// Decodes a log of the reserve contract.
///
/// # Errors
/// Fails unless the log is one of the contract's events.
pub fn decode_event(log: &ChainLog) -> Result<v1::ReserveEvent> {
    let event = log.topics.get(1).zip(kind(log)).map(|(number, kind)| v1::ReserveEvent {
        number: narrow(U256::from_be_bytes(*number)),
        block: log.block,
        transaction: log.transaction.to_vec(),
        kind: Some(kind),
    });
    event.ok_or_else(|| malformed("an event of the reserve contract"))
}

/// Returns `None` if the log is an event of another type.
pub(crate) fn decode<E: SolEvent>(log: &ChainLog) -> Option<E> {
    if log.topics.first() != Some(&E::SIGNATURE_HASH.0) {
        return None;
    }
    E::decode_raw_log_validate(log.topics.iter().copied().map(B256::new), &log.data).ok()
}

fn kind(log: &ChainLog) -> Option<Kind> {
    Some(if let Some(abi::Swept { account, amount, .. }) = decode(log) {
        Kind::Swept(v1::TokensSwept { account: account.to_vec(), amount_tokens: narrow(amount) })
    } else if let Some(event) = decode::<abi::Requested>(log) {
        let terms = Some(v1::WithdrawalTerms {
            id: event.id.to_vec(),
            account: event.account.to_vec(),
            receiver: event.receiver.to_vec(),
            amount_tokens: narrow(event.amount),
        });
        let (era, due_s) = (event.era.to_vec(), narrow(event.due));
        Kind::Requested(v1::WithdrawalRequested { terms, era, due_s })
    } else if let Some(abi::Paid { id, .. }) = decode(log) {
        Kind::Paid(v1::WithdrawalPaid { id: id.to_vec() })
    } else if let Some(abi::Voided { id, fee, .. }) = decode(log) {
        Kind::Voided(v1::WithdrawalVoided { id: id.to_vec(), fee_tokens: narrow(fee) })
    } else if let Some(abi::SignersProposed { signers, threshold, due, .. }) = decode(log) {
        let signers = Some(Signers::from_abi(signers, threshold).to_wire());
        Kind::SignersProposed(v1::SignersProposed { signers, due_s: narrow(due) })
    } else if let Some(abi::SignersChanged { signers, threshold, .. }) = decode(log) {
        Kind::SignersChanged(Signers::from_abi(signers, threshold).to_wire())
    } else if decode::<abi::SignersCancelled>(log).is_some() {
        Kind::SignersCancelled(v1::SignersCancelled {})
    } else if let Some(abi::SignerRemoved { signer, .. }) = decode(log) {
        Kind::SignerRemoved(v1::SignerRemoved { signer: signer.to_vec() })
    } else if decode::<abi::Paused>(log).is_some() {
        Kind::PauseChanged(v1::PauseChanged { paused: true })
    } else {
        decode::<abi::Resumed>(log)?;
        Kind::PauseChanged(v1::PauseChanged { paused: false })
    })
}
