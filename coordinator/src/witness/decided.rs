//! A log entry with the outcomes of its envelopes, and the Merkle tree over those outcomes.

use matrixai_proto::{
    envelope::Signer,
    v1::{Acknowledgement, DecidedCommand, Decision, EntryStatement, LogEntry},
    witness::{leaf, statement},
};
use matrixai_protocol::{Hash, inclusion::MerkleTree, sha256};
use matrixai_state::{Outcome, effect::EnvelopeResult};
use prost::Message as _;
use std::sync::OnceLock;

/// The estimated memory for one envelope's result, hash and Merkle tree nodes, in bytes.
const ENVELOPE_BYTES: usize = 200;

/// An applied log entry with the results of its envelopes.
#[derive(Debug)]
pub struct DecidedEntry {
    pub index: u64,
    pub data: Vec<u8>,
    results: Vec<EnvelopeResult>,
    /// Each envelope's hash and the Merkle tree, computed lazily; `None` if the results are
    /// unknown, as under earlier rules.
    hashed: OnceLock<Option<(Vec<Hash>, MerkleTree)>>,
    signed: OnceLock<EntryStatement>,
}

impl DecidedEntry {
    /// Creates the record of an entry from the `results` of applying it.
    pub fn new(index: u64, data: Vec<u8>, results: Vec<EnvelopeResult>) -> Self {
        Self { index, data, results, hashed: OnceLock::new(), signed: OnceLock::new() }
    }

    /// Returns the approximate memory that this record uses, in bytes.
    pub fn bytes(&self) -> usize {
        let of = |result: &EnvelopeResult| ENVELOPE_BYTES + size_of_val(&*result.outcomes);
        size_of::<Self>() + self.data.len() + self.results.iter().map(of).sum::<usize>()
    }

    /// Returns the Merkle root and the number of the entry's decisions, if they are known.
    pub fn root(&self) -> Option<(Hash, u64)> {
        self.hashed().map(|(envelopes, tree)| (tree.root(), envelopes.len() as u64))
    }

    /// Returns the results of the duplicate envelopes, which an earlier entry had already decided.
    pub fn duplicates(&self) -> impl Iterator<Item = &EnvelopeResult> {
        self.results.iter().filter(|result| result.index != self.index)
    }

    /// Returns this coordinator's signed statement on the entry. It is cached, so the signer must
    /// always be the same.
    pub fn statement(&self, by: (&Signer, &Hash)) -> &EntryStatement {
        self.signed.get_or_init(|| statement(by, self.index, &self.data, self.root()))
    }

    /// Returns the Merkle proof from a statement on this entry to one envelope's outcome, or `None`
    /// if the entry lacks that envelope.
    pub fn acknowledgement(
        &self,
        statement: &EntryStatement,
        key: &[u8],
        command_id: &[u8],
    ) -> Option<Acknowledgement> {
        let (envelopes, tree) = self.hashed()?;
        let position = self
            .results
            .iter()
            .position(|result| result.key == key && result.command_id == command_id)?;
        Some(Acknowledgement {
            statement: Some(statement.clone()),
            decision: Some(decision(&self.results[position], &envelopes[position])),
            place: position as u64,
            path: tree.path(position).into_iter().map(Vec::from).collect(),
        })
    }

    fn hashed(&self) -> Option<&(Vec<Hash>, MerkleTree)> {
        let hash = || {
            let entry = LogEntry::decode(self.data.as_slice()).ok()?;
            let envelopes: Vec<Hash> =
                entry.envelopes.iter().map(|bytes| sha256(&[bytes])).collect();
            let leaves = self
                .results
                .iter()
                .zip(&envelopes)
                .map(|(result, hash)| leaf(&decision(result, hash)));
            let tree = MerkleTree::new(leaves.collect());
            (envelopes.len() == self.results.len()).then_some((envelopes, tree))
        };
        self.hashed.get_or_init(hash).as_ref()
    }
}

fn decision(result: &EnvelopeResult, envelope: &Hash) -> Decision {
    let command = |outcome: &Outcome| match outcome {
        Outcome::Done { id } => {
            DecidedCommand { code: 0, id: id.map(Vec::from).unwrap_or_default() }
        }
        Outcome::Refused(refusal) => DecidedCommand { code: refusal.number(), id: Vec::new() },
    };
    Decision {
        key: result.key.to_vec(),
        command_id: result.command_id.to_vec(),
        envelope: envelope.to_vec(),
        index: result.index,
        commands: result.outcomes.iter().map(command).collect(),
    }
}
