//! Proof of hashrate (protocol.md §6): machines that computed are drawn to apply a stretch of the log, sign what comes out, and are paid.
//!
//! ```text
//! cut: weights are fixed, all are paid by weight → second beat: alpha → tickets → the present voters sign the draw
//!    → writers sign → coordinators say what they found → writers that were right are paid
//! ```
//! One block is open at a time. Whatever a seat does not earn stays the treasury's: were it other machines' or a later block's, it would
//! pay to spoil a draw or to silence a winner.

mod check;
pub(crate) mod cutting;
pub(crate) mod drawing;
pub(crate) mod handovers;
pub mod light;
pub(crate) mod policy;
pub(crate) mod receipts;
pub mod scribe;
pub(crate) mod tables;
pub(crate) mod weights;
pub(crate) mod writing;

pub use crate::rows::blocks::{
    BlockFindings, BlockPolicy, BlockRow, BlockStage, BlockVote, Timetable, WeightRow, WriterStatement,
};
pub(crate) use check::check;

use crate::{
    command::blocks::BlockCommand,
    context::Context,
    drilling::solo,
    ids::{MachineId, NodeId},
    outcome::{Outcome, Refusal},
    state::State,
};

/// Decides a command about blocks. `machine` and `node` are who has signed it, or why the signer is no such thing.
pub(crate) fn decide(
    state: &mut State,
    ctx: &mut Context,
    (machine, node): (Result<MachineId, Refusal>, Result<NodeId, Refusal>),
    command: BlockCommand,
) -> Result<Outcome, Refusal> {
    match command {
        BlockCommand::CommitOwnUnit { number, size, digest } => solo::commit(state, ctx, machine?, number, size, digest),
        BlockCommand::EnterTicket { block, machine: of, proof } => {
            if node.is_err() && machine? != of {
                return Err(Refusal::NotYourMachine);
            }
            drawing::enter(state, block, of, &proof)
        }
        BlockCommand::SignDraw { block, writers } => drawing::sign(state, ctx, node?, block, &writers),
        BlockCommand::WriteBlock(statement) => writing::write(state, ctx, *statement),
        BlockCommand::AttestBlock { block, findings, signature } => {
            writing::attest(state, ctx, block, BlockVote { node: node?, findings, signature })
        }
        BlockCommand::SignHandover { signature } => handovers::sign(state, ctx, node?, signature),
    }
    .map(|()| Outcome::DONE)
}
