//! Commands about blocks; blocks.proto says who sends each.

use crate::{
    ids::{Hash, Key, MachineId},
    rows::blocks::{BlockFindings, WriterStatement},
};
use matrixai_protocol::{lottery::SEATS, vrf::PROOF_BYTES};

/// Signatures in them are of the right length, and not checked yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BlockCommand {
    /// 120: a machine has computed its own unit.
    CommitOwnUnit {
        /// Which of its units.
        number: u64,
        /// The size that it was given.
        size: u32,
        /// The result.
        digest: Hash,
    },
    /// 121: a ticket takes part in a draw.
    EnterTicket {
        /// Of which block.
        block: u64,
        /// Whose it is.
        machine: MachineId,
        /// VRF proof over the block's alpha.
        proof: [u8; PROOF_BYTES],
    },
    /// 122: a voter has seen no better tickets.
    SignDraw {
        /// Of which block.
        block: u64,
        /// The winners' keys, by seat.
        writers: [Key; SEATS],
    },
    /// 123: a writer's statement.
    WriteBlock(Box<WriterStatement>),
    /// 124: what a voter has found.
    AttestBlock {
        /// Of which block.
        block: u64,
        /// Log, root and secret.
        findings: BlockFindings,
        /// Of the block's hash.
        signature: Vec<u8>,
    },
    /// 125: a coordinator hands over to today's voters.
    SignHandover {
        /// Of the handover that is due.
        signature: Vec<u8>,
    },
}

impl BlockCommand {
    /// Number on the wire.
    pub const fn number(&self) -> u32 {
        match self {
            BlockCommand::CommitOwnUnit { .. } => 120,
            BlockCommand::EnterTicket { .. } => 121,
            BlockCommand::SignDraw { .. } => 122,
            BlockCommand::WriteBlock(_) => 123,
            BlockCommand::AttestBlock { .. } => 124,
            BlockCommand::SignHandover { .. } => 125,
        }
    }
}
