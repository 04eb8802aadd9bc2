//! Proof of hashrate (protocol.md §6). Machines that have done verified work are elected to apply a
//! block of log entries and sign the result, and are paid for it.
//!
//! ```text
//! cut: weights are fixed, all are paid by weight → second beacon round: alpha → tickets
//!    → the present voters sign the election → writers sign → coordinators attest their findings
//!    → correct writers are paid
//! ```
//! Only one block is open at a time. Any pay that a seat does not earn stays in the treasury. If it
//! went to other machines or to a later block, spoiling an election or silencing a winner would be
//! profitable.

pub(crate) mod check;
pub(crate) mod cutting;
pub(crate) mod election;
pub(crate) mod handovers;
pub mod hasher;
pub mod light;
pub(crate) mod policy;
pub(crate) mod receipts;
pub(crate) mod tables;
pub(crate) mod weights;
pub(crate) mod writing;

pub use crate::rows::blocks::{
    BlockFindings, BlockPolicy, BlockRow, BlockStage, BlockVote, Timetable, WeightRow,
    WriterStatement,
};

use crate::{
    command::blocks::BlockCommand,
    context::Context,
    drilling::solo,
    ids::{MachineId, NodeId},
    outcome::{Outcome, Refusal},
    state::State,
};

/// Applies a block command. `machine` and `node` are the signer, or the refusal to return if the
/// signer is not of that kind.
pub(crate) fn decide(
    state: &mut State,
    ctx: &mut Context,
    (machine, node): (Result<MachineId, Refusal>, Result<NodeId, Refusal>),
    command: BlockCommand,
) -> Result<Outcome, Refusal> {
    match command {
        BlockCommand::CommitOwnUnit { number, size, digest } => {
            solo::commit(state, ctx, machine?, number, size, digest)
        }
        BlockCommand::EnterTicket { block, machine: of, proof } => {
            if node.is_err() && machine? != of {
                return Err(Refusal::NotYourMachine);
            }
            election::enter(state, block, of, &proof)
        }
        BlockCommand::SignDraw { block, writers } => {
            election::sign(state, ctx, node?, block, &writers)
        }
        BlockCommand::WriteBlock(statement) => writing::write(state, ctx, *statement),
        BlockCommand::AttestBlock { block, findings, signature } => {
            writing::attest(state, ctx, block, BlockVote { node: node?, findings, signature })
        }
        BlockCommand::SignHandover { signature } => handovers::sign(state, ctx, node?, signature),
    }
    .map(|()| Outcome::DONE)
}
