//! An entry with what became of its envelopes, and the tree over that.

use super::statement::{leaf, statement};
use matrixai_proto::{
    envelope::Signer,
    v1::{Acknowledgement, DecidedCommand, Decision, EntryStatement, LogEntry},
};
use matrixai_protocol::{Hash, inclusion::MerkleTree, sha256};
use matrixai_state::{Outcome, effect::EnvelopeResult};
use prost::Message as _;
use std::sync::OnceLock;

/// Bytes that are reckoned for an envelope's result, its hash and its nodes of the tree.
const ENVELOPE_BYTES: usize = 200;

/// An entry that was applied.
#[derive(Debug)]
pub struct DecidedEntry {
    pub index: u64,
    pub data: Vec<u8>,
    results: Vec<EnvelopeResult>,
    /// Each envelope's hash, and the tree; none where the results are not known, as under a former version's rules.
    hashed: OnceLock<Option<(Vec<Hash>, MerkleTree)>>,
    signed: OnceLock<EntryStatement>,
}

impl DecidedEntry {
    /// `results` are those of applying it.
    pub fn new(index: u64, data: Vec<u8>, results: Vec<EnvelopeResult>) -> Self {
        Self { index, data, results, hashed: OnceLock::new(), signed: OnceLock::new() }
    }

    /// The memory that it takes, about.
    pub fn bytes(&self) -> usize {
        let of = |result: &EnvelopeResult| ENVELOPE_BYTES + size_of_val(&*result.outcomes);
        size_of::<Self>() + self.data.len() + self.results.iter().map(of).sum::<usize>()
    }

    /// The root and the number of its decisions, if they are known.
    pub fn root(&self) -> Option<(Hash, u64)> {
        self.hashed().map(|(envelopes, tree)| (tree.root(), envelopes.len() as u64))
    }

    /// Results of envelopes that an earlier entry has decided.
    pub fn repeats(&self) -> impl Iterator<Item = &EnvelopeResult> {
        self.results.iter().filter(|result| result.index != self.index)
    }

    /// This coordinator's statement on it. It is made once, so the signer must always be the same.
    pub fn statement(&self, by: (&Signer, &Hash)) -> &EntryStatement {
        self.signed.get_or_init(|| statement(by, self.index, &self.data, self.root()))
    }

    /// Leads from a statement on this entry to what became of one envelope; none if it has no such envelope.
    pub fn acknowledgement(
        &self,
        statement: &EntryStatement,
        key: &[u8],
        command_id: &[u8],
    ) -> Option<Acknowledgement> {
        let (envelopes, tree) = self.hashed()?;
        let place = self.results.iter().position(|result| result.key == key && result.command_id == command_id)?;
        Some(Acknowledgement {
            statement: Some(statement.clone()),
            decision: Some(decision(&self.results[place], &envelopes[place])),
            place: place as u64,
            path: tree.path(place).into_iter().map(Vec::from).collect(),
        })
    }

    fn hashed(&self) -> Option<&(Vec<Hash>, MerkleTree)> {
        let hash = || {
            let entry = LogEntry::decode(self.data.as_slice()).ok()?;
            let envelopes: Vec<Hash> = entry.envelopes.iter().map(|bytes| sha256(&[bytes])).collect();
            let leaves = self.results.iter().zip(&envelopes).map(|(result, hash)| leaf(&decision(result, hash)));
            let tree = MerkleTree::new(leaves.collect());
            (envelopes.len() == self.results.len()).then_some((envelopes, tree))
        };
        self.hashed.get_or_init(hash).as_ref()
    }
}

fn decision(result: &EnvelopeResult, envelope: &Hash) -> Decision {
    let command = |outcome: &Outcome| match outcome {
        Outcome::Done { id } => DecidedCommand { code: 0, id: id.map(Vec::from).unwrap_or_default() },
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
