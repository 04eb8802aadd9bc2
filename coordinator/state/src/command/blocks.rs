//! Commands for blocks of the log. blocks.proto documents who sends each one.

use crate::{
    ids::{Hash, Key, MachineId},
    rows::blocks::{BlockFindings, WriterStatement},
};
use matrixai_protocol::{lottery::SEATS, vrf::PROOF_BYTES};

/// A command that concerns blocks of the log. Its signatures have the right length, but have not
/// been verified yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BlockCommand {
    /// Command 120 reports the result of a machine's solo work unit.
    CommitOwnUnit {
        /// The sequence number of the machine's work unit.
        number: u64,
        /// The size that was assigned to the work unit.
        size: u32,
        /// The digest of the result.
        digest: Hash,
    },
    /// Command 121 enters a ticket into the election of a block's writers.
    EnterTicket {
        /// The block's number.
        block: u64,
        /// The machine that owns the ticket.
        machine: MachineId,
        /// The VRF proof over the block's alpha.
        proof: [u8; PROOF_BYTES],
    },
    /// Command 122 states that a voter has seen no better tickets than the winners'.
    SignDraw {
        /// The block's number.
        block: u64,
        /// The winners' keys, by seat.
        writers: [Key; SEATS],
    },
    /// Command 123 submits a block writer's signed statement.
    WriteBlock(Box<WriterStatement>),
    /// Command 124 submits a voter's findings for a block.
    AttestBlock {
        /// The block's number.
        block: u64,
        /// The log hash, state root and secret that the voter computed.
        findings: BlockFindings,
        /// The voter's signature of the block's hash.
        signature: Vec<u8>,
    },
    /// Command 125 signs a coordinator's handover to the current voters.
    SignHandover {
        /// The coordinator's signature of the pending handover.
        signature: Vec<u8>,
    },
}

impl BlockCommand {
    /// Returns the command's number on the wire.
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
