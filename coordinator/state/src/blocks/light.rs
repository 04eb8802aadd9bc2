//! Proofs that a training's receipt is in a block (protocol.md §6.5): made from the state, and checked with nothing but their own bytes.

use super::handovers::{ascending, founders, is_majority, is_stuck};
use crate::{
    decode::blocks::statement,
    genesis::{Genesis, NODES_MAX},
    ids::{Hash, JobId, Key, MachineId, cluster_id},
    rows::blocks::{BlockRow, HandoverRow, WriterStatement},
    state::State,
};
use matrixai_proto::v1::{self, CoordinatorSignature, ReceiptProof};
use matrixai_protocol::{
    blocks::{self, BlockHeader, TrainingReceipt},
    inclusion::{self, MerkleTree},
    vrf,
};

/// Why the state has no proof of a receipt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NoProof {
    /// It may have one later.
    #[error("the block that holds this receipt is not written and signed yet")]
    NotYet,
    /// It never will.
    #[error(
        "no block that is kept holds a receipt of this job: blocks hold trainings that closed while the cluster had them"
    )]
    Never,
    /// Nor will any other.
    #[error(
        "most of the coordinators have left without signing who follows them, so no proof leads from the genesis to a block"
    )]
    Unlinked,
}

/// What a proof has shown.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProvenReceipt {
    /// The cluster that all of it holds for. Whoever checks must know that this is the one he means.
    pub cluster_id: Hash,
    /// The block that holds the receipt.
    pub header: BlockHeader,
    /// A machine that was drawn and has signed it.
    pub writer: MachineId,
    /// Changes of the coordinators since the genesis.
    pub handovers: usize,
    /// Coordinators that have signed the block, and how many there were.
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
    /// The proof that a closed training's receipt is in a block. Looks at all receipts that are kept.
    ///
    /// # Errors
    /// Says whether there may be one later.
    pub fn prove_receipt(&self, job: JobId) -> Result<ReceiptProof, NoProof> {
        let number = *self.blocks.receipts.iter().rev().find(|(_, (of, _))| *of == job).ok_or(NoProof::Never)?.0;
        let numbers = |row: &BlockRow| row.first_receipt..row.first_receipt.saturating_add(row.header.receipts);
        let holders = || self.blocks().rev().filter(|row| numbers(row).contains(&number));
        let Some((row, statement)) = holders().find_map(|row| Some((row, row.right().next()?))) else {
            let next = self.blocks.chain().and_then(|chain| chain.cuts.first()).filter(|_| self.has_blocks());
            let comes = holders().any(|row| row.stage.is_open()) || next.is_some_and(|cut| cut.receipts <= number);
            return Err(if comes { NoProof::NotYet } else { NoProof::Never });
        };
        let leaves: Vec<Hash> = self.blocks.receipts.range(numbers(row)).map(|(_, (_, leaf))| *leaf).collect();
        let place = number.saturating_sub(row.first_receipt);
        let (handovers, signatures) =
            self.signers_of(row).ok_or_else(|| if is_stuck(self) { NoProof::Unlinked } else { NoProof::NotYet })?;
        Ok(ReceiptProof {
            genesis: self.genesis.bytes.clone(),
            handovers,
            block: Some(statement.into()),
            signatures,
            place,
            path: MerkleTree::new(leaves).path(place as usize).into_iter().map(Vec::from).collect(),
        })
    }

    /// The fewest handovers that lead to coordinators of whom a majority has signed a block, and those signatures.
    fn signers_of(&self, row: &BlockRow) -> Option<(Vec<v1::Handover>, Vec<CoordinatorSignature>)> {
        let votes = row.votes.iter().filter(|vote| Some(vote.findings) == row.findings);
        let signed = votes.filter_map(|vote| Some((self.node(vote.node)?.key, vote.signature.clone())));
        let signed: Vec<(Key, Vec<u8>)> = signed.collect();
        let (mut keys, mut handovers) = (founders(&self.genesis), self.handovers());
        for passed in 0..=handovers.len() {
            let signatures = by_place(&keys, &signed);
            if is_majority(signatures.len(), keys.len()) {
                handovers.truncate(passed);
                return Some((handovers, signatures));
            }
            keys = handed_over(&keys, handovers.get(passed)?)?;
        }
        None
    }

    /// Every change of the coordinators that a majority has signed, from the genesis on.
    pub fn handovers(&self) -> Vec<v1::Handover> {
        let (mut keys, signed) = (founders(&self.genesis), self.blocks.chain().map_or(0, |chain| chain.handovers));
        let wire = |(_, next): (_, &HandoverRow)| {
            let keys = std::mem::replace(&mut keys, next.keys.clone());
            v1::Handover {
                left: (0..).zip(&keys).filter(|(_, key)| !next.keys.contains(key)).map(|(place, _)| place).collect(),
                came: next.keys.iter().filter(|key| !keys.contains(key)).map(|key| key.to_vec()).collect(),
                signatures: by_place(&keys, &next.signatures),
            }
        };
        self.blocks.handovers.range(..=signed).map(wire).collect()
    }
}

/// The signatures of those who are among these coordinators, in their order.
fn by_place(keys: &[Key], signed: &[(Key, Vec<u8>)]) -> Vec<CoordinatorSignature> {
    let of = |(place, key): (u32, &Key)| {
        let (_, signature) = signed.iter().find(|(by, _)| by == key)?;
        Some(CoordinatorSignature { place, signature: signature.clone() })
    };
    (0..).zip(keys).filter_map(of).collect()
}

/// Checks that a receipt is in a block which a machine that was drawn, and a majority of the coordinators, have signed.
///
/// # Errors
/// One sentence about the first thing that does not hold.
pub fn verify(proof: &ReceiptProof, receipt: &TrainingReceipt) -> Result<ProvenReceipt, String> {
    let cluster_id = cluster_id(&proof.genesis);
    let keys = coordinators(&proof.genesis, &proof.handovers)?.pop().unwrap_or_default();
    let block = proof.block.clone().ok_or("the proof has no block")?;
    let WriterStatement { header, key, ticket, checked, signature } =
        statement(block).map_err(|why| why.to_string())?;
    let hash = header.hash(&cluster_id);
    if !majority_signed(&keys, &hash, &proof.signatures) {
        return Err("the block is not signed by a majority of the coordinators".to_owned());
    }
    if !header.writers.contains(&key) || vrf::verify(&key, &header.alpha, &ticket).is_none() {
        return Err("the block's writer was not drawn for it".to_owned());
    }
    if !blocks::is_signed(&key, &blocks::statement(&hash, &ticket, &checked), &signature) {
        return Err("the block is not signed by its writer".to_owned());
    }
    let path: Option<Vec<Hash>> = proof.path.iter().map(|hash| hash.as_slice().try_into().ok()).collect();
    let root = path.and_then(|path| inclusion::root(&receipt.leaf(), proof.place, header.receipts, &path));
    if root != Some(header.receipts_root) {
        return Err(format!("block {} holds no such receipt", header.number));
    }
    let (writer, signers) = (MachineId::of_key(&cluster_id, &key), (proof.signatures.len(), keys.len()));
    Ok(ProvenReceipt { cluster_id, header, writer, handovers: proof.handovers.len(), signers })
}

/// The keys of the coordinators in a genesis, and behind each handover.
///
/// # Errors
/// One sentence about the first thing that does not hold.
pub fn coordinators(genesis: &[u8], handovers: &[v1::Handover]) -> Result<Vec<Vec<Key>>, String> {
    let cluster_id = cluster_id(genesis);
    let mut all = vec![founders(&Genesis::read(genesis).map_err(|error| error.to_string())?)];
    for (number, handover) in (1..).zip(handovers) {
        let keys = all.last().map_or(&[][..], Vec::as_slice);
        let after = handed_over(keys, handover).ok_or_else(|| format!("handover {number} is malformed"))?;
        if !majority_signed(keys, &blocks::handover(&cluster_id, number, &after), &handover.signatures) {
            return Err(format!("handover {number} is not signed by a majority of the coordinators before it"));
        }
        all.push(after);
    }
    Ok(all)
}

fn handed_over(keys: &[Key], handover: &v1::Handover) -> Option<Vec<Key>> {
    let stayed = (0..).zip(keys).filter(|(place, _)| !handover.left.contains(place)).map(|(_, key)| *key);
    let came: Vec<Key> = handover.came.iter().map(|key| key.as_slice().try_into().ok()).collect::<Option<_>>()?;
    Some(ascending(stayed.chain(came))).filter(|after| after.len() <= NODES_MAX)
}

/// Whether all signatures are right, and of more than half of these coordinators, in their order.
fn majority_signed(keys: &[Key], hash: &Hash, signatures: &[CoordinatorSignature]) -> bool {
    let right = |of: &CoordinatorSignature| {
        keys.get(of.place as usize).is_some_and(|key| blocks::is_signed(key, hash, &of.signature))
    };
    is_majority(signatures.len(), keys.len())
        && signatures.is_sorted_by(|one, next| one.place < next.place)
        && signatures.iter().all(right)
}
