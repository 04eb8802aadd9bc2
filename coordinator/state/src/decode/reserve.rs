//! Decodes the commands of a backed network.
//!
//! Only the lengths of an event's fields are checked. The ledger must accept whatever the contract can
//! emit, because one refused event would block all later ones.

use super::values::{money, optional_money};
use crate::{
    command::reserve::{ReportChain, ReserveCommand, SignReserve, SignedSubject},
    genesis::NODES_MAX,
    ids::AccountId,
    outcome::{Detail, Refusal},
    reserve::limits::{EVENTS_PER_REPORT_MAX, SIGNATURES_PER_COMMAND_MAX},
    rows::reserve::{
        AutomaticTerms, ChainEvent, ChainEventKind, Observation, Signature, SignerSet, Terms,
    },
};
use matrixai_proto::{
    convert,
    v1::{self, reserve_event::Kind, reserve_signature::Subject},
};
use std::fmt::Display;

fn malformed(reason: impl Display) -> Refusal {
    Refusal::Malformed(Detail::new(reason))
}

fn array<const N: usize>(name: &'static str, bytes: &[u8]) -> Result<[u8; N], Refusal> {
    Ok(convert::bytes(name, bytes)?)
}

pub(super) fn withdraw(c: &v1::WithdrawTokens) -> Result<ReserveCommand, Refusal> {
    Ok(ReserveCommand::Withdraw {
        amount: money("amount", &c.amount)?,
        receiver: array("receiver", &c.receiver)?,
    })
}

pub(super) fn set_automatic(c: &v1::SetAutoWithdrawal) -> Result<ReserveCommand, Refusal> {
    if c.receiver.is_empty() {
        return Ok(ReserveCommand::SetAutomatic(None));
    }
    Ok(ReserveCommand::SetAutomatic(Some(AutomaticTerms {
        receiver: array("receiver", &c.receiver)?,
        threshold: money("threshold", &c.threshold)?,
        keep: optional_money("keep", &c.keep)?.unwrap_or_default(),
    })))
}

pub(super) fn report(c: &v1::ReportChain) -> Result<ReserveCommand, Refusal> {
    if c.events.len() > EVENTS_PER_REPORT_MAX {
        return Err(malformed(format_args!("a report has at most {EVENTS_PER_REPORT_MAX} events")));
    }
    if !c.events.is_sorted_by(|first, next| first.number.checked_add(1) == Some(next.number)) {
        return Err(malformed("the events of a report must have consecutive numbers"));
    }
    let signer = array("signer", &c.signer)?;
    if signer == [0; 20] {
        return Err(malformed("a signer's address cannot be zero"));
    }
    Ok(ReserveCommand::Report(Box::new(ReportChain {
        era: array("era", &c.era)?,
        signer,
        events: c.events.iter().map(event).collect::<Result<_, _>>()?,
        observation: c.observation.as_ref().map(|of| Observation {
            block: of.block,
            block_time_s: of.block_time_s,
            event_count: of.event_count,
            balance_tokens: of.balance_tokens,
        }),
    })))
}

fn event(wire: &v1::ReserveEvent) -> Result<ChainEvent, Refusal> {
    let kind = match wire.kind.as_ref().ok_or_else(|| malformed("an event has no kind"))? {
        Kind::Swept(of) => ChainEventKind::Swept {
            account: AccountId(array("account", &of.account)?),
            amount_tokens: of.amount_tokens,
        },
        Kind::Requested(of) => ChainEventKind::Requested {
            terms: terms(of.terms.as_ref().ok_or_else(|| malformed("a request has no terms"))?)?,
            era: array("era", &of.era)?,
            due_s: of.due_s,
        },
        Kind::Paid(of) => ChainEventKind::Paid(array("id", &of.id)?),
        Kind::Voided(of) => {
            ChainEventKind::Voided { id: array("id", &of.id)?, fee_tokens: of.fee_tokens }
        }
        Kind::SignersProposed(of) => ChainEventKind::SignersProposed {
            signers: signer_set(of.signers.as_ref())?,
            due_s: of.due_s,
        },
        Kind::SignersChanged(of) => ChainEventKind::SignersChanged(signer_set(Some(of))?),
        Kind::SignersCancelled(_) => ChainEventKind::SignersCancelled,
        Kind::SignerRemoved(of) => ChainEventKind::SignerRemoved(array("signer", &of.signer)?),
        Kind::PauseChanged(of) => ChainEventKind::PauseChanged(of.paused),
    };
    let transaction = array("transaction", &wire.transaction)?;
    Ok(ChainEvent { number: wire.number, block: wire.block, transaction, kind })
}

fn terms(wire: &v1::WithdrawalTerms) -> Result<Terms, Refusal> {
    Ok(Terms {
        id: array("id", &wire.id)?,
        account: AccountId(array("account", &wire.account)?),
        receiver: array("receiver", &wire.receiver)?,
        amount_tokens: wire.amount_tokens,
    })
}

fn signer_set(wire: Option<&v1::SignerSet>) -> Result<SignerSet, Refusal> {
    let wire = wire.filter(|of| of.signers.len() <= NODES_MAX).ok_or_else(|| {
        malformed(format_args!("a set of at most {NODES_MAX} signers is required"))
    })?;
    let signers = wire.signers.iter().map(|of| array("signer", of)).collect::<Result<_, _>>()?;
    Ok(SignerSet { signers, threshold: wire.threshold })
}

pub(super) fn sign(c: &v1::SignReserve) -> Result<ReserveCommand, Refusal> {
    if c.signatures.len() > SIGNATURES_PER_COMMAND_MAX {
        return Err(malformed(format_args!(
            "a command has at most {SIGNATURES_PER_COMMAND_MAX} signatures"
        )));
    }
    Ok(ReserveCommand::Sign(SignReserve {
        era: array("era", &c.era)?,
        signatures: c.signatures.iter().map(signature).collect::<Result<_, _>>()?,
    }))
}

fn signature(wire: &v1::ReserveSignature) -> Result<(SignedSubject, Signature), Refusal> {
    let subject = match &wire.subject {
        None => return Err(malformed("a signature has no subject")),
        Some(Subject::Withdrawal(id)) => SignedSubject::Withdrawal(array("withdrawal", id)?),
        Some(Subject::SignerChange(of)) => {
            SignedSubject::SignerChange(of.nonce, signer_set(of.signers.as_ref())?)
        }
        Some(Subject::Pause(nonce)) => SignedSubject::Pause(*nonce),
    };
    let bytes = array::<65>("signature", &wire.signature)?.to_vec();
    Ok((subject, Signature { expires_s: wire.expires_s, bytes }))
}
