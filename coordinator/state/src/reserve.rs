//! The reserve of a backed network, in which every MAI is a token in a contract on an EVM chain
//! (`docs/decisions/0080-reserve.md`).
//!
//! The ledger cannot read the chain. Each voter reports the contract's finalised events, and the ledger
//! applies an event once a quorum has reported it identically (`reports.rs`, `events.rs`). A withdrawal
//! burns its money first (`withdrawals.rs`, `automatic.rs`), and the voters then publish signatures that
//! anybody can submit to the contract (`signatures.rs`). A withdrawal that the chain has and the ledger
//! lacks stops the signing until the administrators have reconciled it (`unexplained.rs`).
//!
//! `decisions.rs` derives from the state what a voter has to report and to sign.

pub(crate) mod automatic;
pub(crate) mod backing;
mod decisions;
mod events;
pub(crate) mod invariants;
pub(crate) mod limits;
mod quorum;
pub(crate) mod reports;
mod signatures;
mod status;
pub(crate) mod tables;
pub(crate) mod unexplained;
mod views;
mod wire;
mod withdrawals;

pub use crate::rows::reserve::{
    AutomaticTerms, ChainEvent, ChainEventKind, EvmAddress, Observation, Signature, SignerSet,
    Subject, Terms,
};
pub use backing::Backing;
pub use decisions::DueSignature;
pub use limits::{
    EVENTS_PER_REPORT_MAX, OPEN_MAX, OPEN_PER_ACCOUNT_MAX, PARTS_MAX, RECONCILED_MAX,
    SIGNATURES_PER_COMMAND_MAX, SIGNED_MAX,
};
pub use status::{Halt, Solvency, hash_events};

use crate::{
    command::reserve::ReserveCommand,
    context::Context,
    ids::{AccountId, NodeId},
    outcome::{Outcome, Refusal},
    state::State,
};

/// Applies a command. Each of the two signers is a refusal unless that kind of key has signed.
///
/// # Errors
/// Refuses for the wrong kind of key, with `not_backed`, with `not_voter`, or as the handler does.
pub(crate) fn apply(
    state: &mut State,
    ctx: &mut Context,
    (account, node): (Result<AccountId, Refusal>, Result<NodeId, Refusal>),
    command: ReserveCommand,
) -> Result<Outcome, Refusal> {
    let is_backed = if state.is_backed() { Ok(()) } else { Err(Refusal::NotBacked) };
    let account = account.and_then(|id| is_backed.clone().map(|()| id));
    let voter = node.and_then(|id| {
        is_backed?;
        if state.voters().any(|row| row.id == id) { Ok(id) } else { Err(Refusal::NotVoter) }
    });
    match command {
        ReserveCommand::Withdraw { amount, receiver } => {
            withdrawals::withdraw(state, ctx, account?, amount, receiver)
        }
        ReserveCommand::SetAutomatic(terms) => automatic::set(state, ctx, account?, terms),
        ReserveCommand::Report(report) => reports::report(state, ctx, voter?, *report),
        ReserveCommand::Sign(signed) => signatures::publish(state, ctx, voter?, signed),
    }
}
