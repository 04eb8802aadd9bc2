//! Light-client proofs that a training job's receipt is in a block (protocol.md §6.5). A proof is
//! built from the state, and can be verified without any other data.

use super::handovers::{by_position, is_stuck, voters_after};
use crate::{
    decode::blocks::statement,
    genesis::Genesis,
    ids::{Hash, JobId, Key, MachineId, cluster_id},
    rows::blocks::{BlockRow, WriterStatement},
    state::State,
};
use matrixai_proto::{
    v1::{self, CoordinatorSignature, ReceiptProof},
    voters::{self, Voters},
};
use matrixai_protocol::{
    blocks::{self, BlockHeader, TrainingReceipt},
    inclusion::{self, MerkleTree},
    vrf,
};

/// The reason that the state cannot prove that a training job's receipt is in a block.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NoProof {
    /// A proof that the job's receipt is in a block may become available later.
    #[error("the block that holds this receipt is not written and signed yet")]
    NotYet,
    /// No block holds this job's receipt, and none will unless the job is still running.
    #[error(
        "no retained block holds a receipt of this job: blocks hold only the training jobs that \
         closed while blocks were enabled"
    )]
    Never,
    /// No receipt can be proven any more, because the chain of handovers is broken.
    #[error(
        "most of the coordinators left without signing a handover to their successors, so no \
         proof can link the genesis to a block"
    )]
    Unlinked,
}

/// The facts established by a verified proof that a training job's receipt is in a block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProvenReceipt {
    /// The cluster for which the proof holds. The verifier must check that this is the expected
    /// cluster.
    pub cluster_id: Hash,
    /// The header of the block that holds the receipt.
    pub header: BlockHeader,
    /// An elected machine that has signed the block.
    pub writer: MachineId,
    /// The number of changes of the coordinator set since genesis.
    pub handovers: usize,
    /// The number of coordinators that signed the block, and the total number of coordinators.
    pub signers: (usize, usize),
}

impl From<&WriterStatement> for v1::WriteBlock {
    fn from(statement: &WriterStatement) -> Self {
        Self {
            header: Some((&statement.header).into()),
            key: statement.key.to_vec(),
            ticket: statement.ticket.clone(),
            checked: statement.checked.to_vec(),
            signature: statement.signature.clone(),
        }
    }
}

impl State {
    /// Builds the proof that a closed training job's receipt is in a block. This scans all retained
    /// receipts.
    ///
    /// # Errors
    /// Fails if there is no proof. The error says whether one may become available later.
    pub fn prove_receipt(&self, job: JobId) -> Result<ReceiptProof, NoProof> {
        let number = *self
            .blocks
            .receipts
            .iter()
            .rev()
            .find(|(_, (of, _))| *of == job)
            .ok_or(NoProof::Never)?
            .0;
        let numbers = |row: &BlockRow| {
            row.first_receipt..row.first_receipt.saturating_add(row.header.receipts)
        };
        let holders = || self.blocks().rev().filter(|row| numbers(row).contains(&number));
        let Some((row, statement)) =
            holders().find_map(|row| Some((row, row.correct_statements().next()?)))
        else {
            let next = self
                .blocks
                .chain()
                .and_then(|chain| chain.cuts.first())
                .filter(|_| self.has_blocks());
            let expected = holders().any(|row| row.stage.is_open())
                || next.is_some_and(|cut| cut.receipts <= number);
            return Err(if expected { NoProof::NotYet } else { NoProof::Never });
        };
        let leaves: Vec<Hash> =
            self.blocks.receipts.range(numbers(row)).map(|(_, (_, leaf))| *leaf).collect();
        let place = number.saturating_sub(row.first_receipt);
        let (handovers, signatures) = self
            .signers_of(row)
            .ok_or_else(|| if is_stuck(self) { NoProof::Unlinked } else { NoProof::NotYet })?;
        Ok(ReceiptProof {
            genesis: self.genesis.bytes.clone(),
            handovers,
            block: Some(statement.into()),
            signatures,
            place,
            path: MerkleTree::new(leaves).path(place as usize).into_iter().map(Vec::from).collect(),
        })
    }

    /// Returns the shortest chain of handovers to a coordinator set whose majority has signed the
    /// block, together with those signatures.
    fn signers_of(&self, row: &BlockRow) -> Option<(Vec<v1::Handover>, Vec<CoordinatorSignature>)> {
        let votes = row.votes.iter().filter(|vote| Some(vote.findings) == row.findings);
        let signed =
            votes.filter_map(|vote| Some((self.node(vote.node)?.key, vote.signature.clone())));
        let signed: Vec<(Key, Vec<u8>)> = signed.collect();
        let mut handovers = self.handovers();
        for passed in 0..=handovers.len() {
            let voters = voters_after(self, passed as u64);
            let signatures = by_position(&voters.keys, &signed);
            if signatures.len() >= voters.majority() {
                handovers.truncate(passed);
                return Some((handovers, signatures));
            }
        }
        None
    }
}

/// Verifies that a receipt is in a block that an elected machine and a majority of the coordinators
/// have signed.
///
/// # Errors
/// Returns a sentence that describes the first failed check.
pub fn verify(proof: &ReceiptProof, receipt: &TrainingReceipt) -> Result<ProvenReceipt, String> {
    let cluster_id = cluster_id(&proof.genesis);
    let voters = history(&proof.genesis, &proof.handovers)?.pop().unwrap_or_default();
    let block = proof.block.clone().ok_or("the proof has no block")?;
    let WriterStatement { header, key, ticket, checked, signature } =
        statement(block).map_err(|reason| reason.to_string())?;
    let hash = header.hash(&cluster_id);
    if !voters.have_signed(&hash, &proof.signatures) {
        return Err("the block is not signed by a majority of the coordinators".to_owned());
    }
    if !header.writers.contains(&key) || vrf::verify(&key, &header.alpha, &ticket).is_none() {
        return Err("the block's writer was not elected for it".to_owned());
    }
    if !blocks::is_signed(&key, &blocks::statement(&hash, &ticket, &checked), &signature) {
        return Err("the block is not signed by its writer".to_owned());
    }
    let path: Option<Vec<Hash>> =
        proof.path.iter().map(|hash| hash.as_slice().try_into().ok()).collect();
    let root =
        path.and_then(|path| inclusion::root(&receipt.leaf(), proof.place, header.receipts, &path));
    if root != Some(header.receipts_root) {
        return Err(format!("block {} holds no such receipt", header.number));
    }
    let (writer, signers) =
        (MachineId::of_key(&cluster_id, &key), (proof.signatures.len(), voters.keys.len()));
    Ok(ProvenReceipt { cluster_id, header, writer, handovers: proof.handovers.len(), signers })
}

/// Returns the coordinators' keys at genesis and after each handover.
///
/// # Errors
/// Returns a sentence that describes the first failed check.
pub fn coordinators(genesis: &[u8], handovers: &[v1::Handover]) -> Result<Vec<Vec<Key>>, String> {
    Ok(history(genesis, handovers)?.into_iter().map(|voters| voters.keys).collect())
}

fn history(genesis: &[u8], handovers: &[v1::Handover]) -> Result<Vec<Voters>, String> {
    Genesis::read(genesis).map_err(|error| error.to_string())?;
    voters::history(genesis, handovers)
}
