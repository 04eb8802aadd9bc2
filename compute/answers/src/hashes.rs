//! The hashes of answers, and the leaves of the task records that hold them.

use matrixai_proto::{bounded, records, v1};
use matrixai_protocol::{
    Hash,
    inclusion::MerkleTree,
    sha256,
    verification::{AnswerCommitment, answer_leaf},
};
use prost::Message as _;

/// Returns the hash of an answer. `key` is that of the [`crate::PinnedModel`].
#[must_use]
pub fn result_hash(key: &Hash, answer: &v1::Answer) -> Hash {
    let covered = v1::Answer { error: String::new(), ..answer.clone() };
    sha256(&[b"MatrixAI/answer/result/v1", key, &covered.encode_to_vec()])
}

/// Returns the hash by which an answer names its request.
#[must_use]
pub fn request_hash(request: &v1::InferenceRequest) -> Hash {
    sha256(&[&request.encode_to_vec()])
}

/// Returns the witness of an answer. `inner` is the hash of its logits or inner activations.
#[must_use]
pub fn witness_hash(key: &Hash, result: &Hash, inner: &Hash) -> Hash {
    sha256(&[b"MatrixAI/answer/witness/v1", key, result, inner])
}

/// Returns the leaf of a task's sealed answer.
#[must_use]
pub fn sealed_leaf(key: &Hash, task: u32, sealed: &v1::SealedAnswer) -> Option<Hash> {
    let seal: &Hash = sealed.seal.as_slice().try_into().ok()?;
    Some(answer_leaf(task, &result_hash(key, sealed.answer.as_ref()?), seal))
}

/// Returns the Merkle tree over a commitment's answers, or `None` if they are not the answers that
/// it commits to.
#[must_use]
pub fn committed_tree(
    key: &Hash,
    commitment: &AnswerCommitment,
    answers: &[v1::SealedAnswer],
) -> Option<MerkleTree> {
    let leaves =
        answers.iter().zip(commitment.first..).map(|(of, task)| sealed_leaf(key, task, of));
    let tree = MerkleTree::new(leaves.collect::<Option<_>>()?);
    (answers.len() == commitment.count as usize && tree.root() == commitment.root).then_some(tree)
}

/// Reads the answers of a report from its artifact of task records, with their Merkle tree. Returns
/// `None` if the records are malformed or are not those of the commitment.
#[must_use]
pub fn reported_answers(
    key: &Hash,
    job: &[u8],
    commitment: &AnswerCommitment,
    artifact: &[u8],
) -> Option<(Vec<v1::SealedAnswer>, MerkleTree)> {
    let (first, tasks) = (commitment.first.into(), commitment.count.into());
    let report = v1::ArrayReport { first, tasks, ..v1::ArrayReport::default() };
    let mut records = records::of_report(artifact, job, &report).ok()?;
    records.sort_by_key(|record| record.index);
    let answers = records.iter().map(|record| bounded::decode(&record.stdout).ok());
    let answers: Vec<v1::SealedAnswer> = answers.collect::<Option<_>>()?;
    committed_tree(key, commitment, &answers).map(|tree| (answers, tree))
}
