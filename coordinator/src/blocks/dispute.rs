//! Resolves a dispute about a block by comparing the signed statements of its writers and of the
//! coordinators with a replay of the log from genesis.

use crate::state_machine::StateMachine;
use matrixai_checker::SignatureChecker;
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
    elected: BlockHeader,
    machine: StateMachine,
    hasher: BlockHasher,
    signatures: SignatureChecker,
    found: Option<(u64, BlockFindings)>,
}

/// The verdict on one signed statement about a block, reached by replaying the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlockVerdict {
    /// The signer: "machine ID", "node N", or "key KEY" for a coordinator that joined after the
    /// block.
    pub who: String,
    /// The first incorrect claim in the statement; `None` if the statement is correct.
    pub wrong: Option<&'static str>,
}

impl BlockAudit {
    /// Creates an audit of `block` for the cluster with this genesis.
    ///
    /// # Errors
    /// Fails if the genesis or the block is malformed.
    pub fn new(genesis: &[u8], block: v1::Block) -> Result<Self, String> {
        let state = State::genesis(genesis).map_err(|error| error.to_string())?;
        let (elected, hasher) = (header(block.header.as_ref())?, BlockHasher::after(&state));
        Ok(Self {
            block,
            elected,
            machine: state.into(),
            hasher,
            signatures: SignatureChecker::default(),
            found: None,
        })
    }

    /// Returns the index of the last entry that the audit needs.
    pub const fn through(&self) -> u64 {
        self.elected.through
    }

    /// Verifies the signatures of the next entry, and applies it.
    ///
    /// # Errors
    /// Fails if the entry is out of order, contains an invalid signature, or uses rules that this
    /// release does not support.
    pub fn apply(&mut self, index: u64, entry: &[u8]) -> Result<(), String> {
        let before = self.machine.state();
        if index.checked_sub(1) != Some(before.index()) {
            return Err(format!("entry {index} does not follow entry {}", before.index()));
        }
        before.unsupported_rules(rules::NEWEST).map_or(Ok(()), Err)?;
        self.signatures.check(index, entry)?;
        let landmark = self
            .machine
            .apply_with_landmark(index, entry, self.elected.behind)
            .map_err(|error| error.to_string())?;
        self.found = self.hasher.feed(index, entry, landmark);
        Ok(())
    }

    /// Returns a verdict on each statement, starting with the coordinators'.
    ///
    /// # Errors
    /// Fails if the log does not end at that block's boundary, or if a statement's signature is
    /// invalid.
    pub fn finish(self) -> Result<Vec<BlockVerdict>, String> {
        let (state, elected) = (self.machine.state(), &self.elected);
        let found = self.found.filter(|(number, _)| *number == elected.number);
        let no_block = || {
            format!(
                "block {} does not end with entry {} of this log",
                elected.number, elected.through
            )
        };
        let (row, (_, findings)) = state.open_block().zip(found).ok_or_else(no_block)?;
        let truth = row.header_with(&findings);
        let judge = |who: String,
                     key: &Key,
                     signed: (Hash, &[u8]),
                     claimed: BlockHeader,
                     checked: bool| {
            if !blocks::is_signed(key, &signed.0, signed.1) {
                return Err(format!("the statement of {who} has an invalid signature"));
            }
            if claimed.number != truth.number {
                return Err(format!("the statement of {who} is about another block"));
            }
            // Without a coordinator's signature, the election result in the file is unverified,
            // so the statement's own is used.
            let draw = if self.block.attestations.is_empty() { &claimed } else { elected };
            let truth = BlockHeader { alpha: draw.alpha, writers: draw.writers, ..truth };
            let faults = [
                (claimed.log != truth.log, "it signed different log entries"),
                (claimed.root != truth.root, "it signed a different state root for these entries"),
                (claimed != truth, "it signed a different block header"),
                (!checked, "it did not compute the state root of every epoch"),
            ];
            Ok(BlockVerdict {
                who,
                wrong: faults.into_iter().find(|(is, _)| *is).map(|(_, what)| what),
            })
        };
        let mut verdicts = Vec::new();
        for v1::BlockAttestation { key, said: claimed } in &self.block.attestations {
            let (key, vote) = (hash(key)?, claimed.clone().unwrap_or_default());
            let claimed =
                BlockHeader { log: hash(&vote.log)?, root: hash(&vote.root)?, ..*elected };
            let node = state.nodes().find(|node| node.key == key);
            let who = node.map_or_else(
                || format!("key {}", hex::encode(key)),
                |node| format!("node {}", node.id),
            );
            // A coordinator signs only the header, so the accompanying secret is not evidence
            // against it.
            verdicts.push(judge(
                who,
                &key,
                (claimed.hash(state.cluster_id()), &vote.signature),
                claimed,
                true,
            )?);
        }
        for statement in &self.block.statements {
            let (key, checked, claimed) =
                (hash(&statement.key)?, hash(&statement.checked)?, statement.header.as_ref());
            let (claimed, who) = (
                header(claimed)?,
                format!("machine {}", MachineId::of_key(state.cluster_id(), &key)),
            );
            let signed =
                blocks::statement(&claimed.hash(state.cluster_id()), &statement.ticket, &checked);
            let knows = checked == blocks::proof_of_checking(&key, &findings.secret);
            verdicts.push(judge(who, &key, (signed, &statement.signature), claimed, knows)?);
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
