//! Who was right about a block: its writers' and the coordinators' signed statements, held against a replay of the log from the genesis.

use super::signed::Signatures;
use crate::state_machine::StateMachine;
use matrixai_proto::{convert::bytes, v1};
use matrixai_protocol::blocks::{self, BlockHeader};
use matrixai_state::{
    State,
    blocks::{BlockFindings, hasher::BlockHasher},
    ids::{Hash, Key, MachineId},
    rules,
};

/// Replays a log up to the end of a block.
#[derive(Debug)]
pub struct BlockAudit {
    block: v1::Block,
    drawn: BlockHeader,
    machine: StateMachine,
    scribe: BlockHasher,
    signatures: Signatures,
    found: Option<(u64, BlockFindings)>,
}

/// What the replay says of one statement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlockVerdict {
    /// "machine ID", "node N", or "key KEY" for a coordinator that joined behind the block.
    pub who: String,
    /// The first thing that it has signed and is not so; none if it is right.
    pub wrong: Option<&'static str>,
}

impl BlockAudit {
    /// For a block of the cluster of a genesis.
    ///
    /// # Errors
    /// When either is malformed.
    pub fn new(genesis: &[u8], block: v1::Block) -> Result<Self, String> {
        let state = State::genesis(genesis).map_err(|error| error.to_string())?;
        let (drawn, scribe) = (header(block.header.as_ref())?, BlockHasher::after(&state));
        Ok(Self { block, drawn, machine: state.into(), scribe, signatures: Signatures::default(), found: None })
    }

    /// The index of the last entry that is needed.
    pub const fn through(&self) -> u64 {
        self.drawn.through
    }

    /// Checks the signatures of the next entry, and applies it.
    ///
    /// # Errors
    /// When it is not the next one, holds what nobody has signed, or goes by rules that this program does not know.
    pub fn apply(&mut self, index: u64, entry: &[u8]) -> Result<(), String> {
        let before = self.machine.state();
        if index.checked_sub(1) != Some(before.index()) {
            return Err(format!("entry {index} does not follow on entry {}", before.index()));
        }
        before.unsupported_rules(rules::NEWEST).map_or(Ok(()), Err)?;
        self.signatures.check(index, entry)?;
        let landmark =
            self.machine.apply_with_landmark(index, entry, self.drawn.behind).map_err(|error| error.to_string())?;
        self.found = self.scribe.feed(index, entry, landmark);
        Ok(())
    }

    /// A verdict on each statement, the coordinators' first.
    ///
    /// # Errors
    /// When the log does not end with that block, or a statement is not its signer's.
    pub fn finish(self) -> Result<Vec<BlockVerdict>, String> {
        let (state, drawn) = (self.machine.state(), &self.drawn);
        let found = self.found.filter(|(number, _)| *number == drawn.number);
        let no_block = || format!("block {} does not end with entry {} of this log", drawn.number, drawn.through);
        let (row, (_, findings)) = state.open_block().zip(found).ok_or_else(no_block)?;
        let truth = row.header_with(&findings);
        let judge = |who: String, key: &Key, signed: (Hash, &[u8]), said: BlockHeader, checked: bool| {
            if !blocks::is_signed(key, &signed.0, signed.1) {
                return Err(format!("the statement of {who} is not signed by it"));
            }
            if said.number != truth.number {
                return Err(format!("the statement of {who} is on another block"));
            }
            // Without a coordinator's signature the draw is only the word of whoever made the file.
            let draw = if self.block.attestations.is_empty() { &said } else { drawn };
            let truth = BlockHeader { alpha: draw.alpha, writers: draw.writers, ..truth };
            let faults = [
                (said.log != truth.log, "it has signed other entries"),
                (said.root != truth.root, "it has signed another root of these entries"),
                (said != truth, "it has signed another header"),
                (!checked, "it has not computed every epoch"),
            ];
            Ok(BlockVerdict { who, wrong: faults.into_iter().find(|(is, _)| *is).map(|(_, what)| what) })
        };
        let mut verdicts = Vec::new();
        for v1::BlockAttestation { key, said } in &self.block.attestations {
            let (key, vote) = (hash(key)?, said.clone().unwrap_or_default());
            let said = BlockHeader { log: hash(&vote.log)?, root: hash(&vote.root)?, ..*drawn };
            let node = state.nodes().find(|node| node.key == key);
            let who = node.map_or_else(|| format!("key {}", hex::encode(key)), |node| format!("node {}", node.id));
            // Its signature is of the header alone, so the secret beside it proves nothing against it.
            verdicts.push(judge(who, &key, (said.hash(state.cluster_id()), &vote.signature), said, true)?);
        }
        for statement in &self.block.statements {
            let (key, checked, said) = (hash(&statement.key)?, hash(&statement.checked)?, statement.header.as_ref());
            let (said, who) = (header(said)?, format!("machine {}", MachineId::of_key(state.cluster_id(), &key)));
            let signed = blocks::statement(&said.hash(state.cluster_id()), &statement.ticket, &checked);
            let knows = checked == blocks::proof_of_checking(&key, &findings.secret);
            verdicts.push(judge(who, &key, (signed, &statement.signature), said, knows)?);
        }
        Ok(verdicts)
    }
}

fn header(wire: Option<&v1::BlockHeader>) -> Result<BlockHeader, String> {
    BlockHeader::try_from(wire.ok_or("a header is missing")?).map_err(|error| error.to_string())
}

fn hash(found: &[u8]) -> Result<Hash, String> {
    bytes("a hash or key", found).map_err(|error| error.to_string())
}
