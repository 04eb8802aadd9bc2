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
    /// Command 120 reports the result of a benchmark work unit that a machine computed alone.
    CommitOwnUnit {
        /// The sequence number of the benchmark work unit among those that the machine computes
        /// alone.
        number: u64,
        /// The size that was assigned to the benchmark work unit.
        size: u32,
        /// The digest of the benchmark work unit's result.
        digest: Hash,
    },
    /// Command 121 enters a ticket into the election of a block's writers.
    EnterTicket {
        /// The block's number.
        block: u64,
        /// The machine that owns the ticket for the election of block writers.
        machine: MachineId,
        /// The VRF proof over the block's election input (alpha), which serves as the machine's
        /// election ticket.
        proof: [u8; PROOF_BYTES],
    },
    /// Command 122 states that a voter has seen no better tickets than the winners'.
    SignDraw {
        /// The block's number.
        block: u64,
        /// The keys of the machines that won the election of the block's writers, in seat order.
        writers: [Key; SEATS],
    },
    /// Command 123 submits a block writer's signed statement.
    WriteBlock(Box<WriterStatement>),
    /// Command 124 submits the hashes that a voting coordinator computed for a block of log
    /// entries.
    AttestBlock {
        /// The block's number.
        block: u64,
        /// The block's log hash, state root and secret, as the voting coordinator computed them.
        findings: BlockFindings,
        /// The voting coordinator's signature of the block's hash.
        signature: Vec<u8>,
    },
    /// Command 125 adds a coordinator's signature to the handover from the previous set of voting
    /// coordinators to the current one.
    SignHandover {
        /// The coordinator's signature of the pending handover to the new set of voting
        /// coordinators.
        signature: Vec<u8>,
    },
}

impl BlockCommand {
    /// Returns the command's field number in the protobuf encoding.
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
