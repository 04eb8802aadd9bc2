//! The reasons why a proof of training is invalid.

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProofError {
    #[error("the record of the training is malformed: {0}")]
    Malformed(String),
    #[error("the proof's file `{name}` cannot be used: {why}")]
    Unusable { name: String, why: String },
    #[error("the proof's file `{0}` does not have the hash that the ledger records")]
    Altered(String),
    #[error("the base model does not match the job's spec: {0}")]
    BaseModel(String),
    #[error(
        "this computer could not finish the recomputation, which says nothing about the proof: {0}"
    )]
    Host(String),
    #[error("leaf {0} of the checkpoint chain does not match its checkpoint")]
    Leaf(usize),
    #[error("the checkpoint chain's Merkle root does not match its leaves")]
    Root,
    #[error(
        "segments {found:?} were replayed, but the root, beacon and conditions select {drawn:?}"
    )]
    Challenge { found: Vec<u64>, drawn: Vec<u64> },
    #[error("the initial weights are not those that the job's spec determines (S0)")]
    Start,
    #[error("the sampled weights of checkpoint {0} are not part of its committed weights")]
    Excerpt(u32),
    #[error("checkpoint {0} does not have the loss or accuracy that is claimed")]
    Metrics(u32),
    #[error("a replay of segment {0} gives a different delta than the checkpoint chain records")]
    Delta(u64),
    #[error("a replay of segment {0} gives a different trace than the prover revealed")]
    Trace(u64),
    #[error("checkpoint {0} does not follow from its round's deltas")]
    Checkpoint(u32),
    #[error("a commitment to segment {0} has no passed check by another machine")]
    Unchecked(u64),
    #[error("a recomputation gives different weights than checkpoint {0} records")]
    Weights(u32),
    #[error("a recomputation gives a different optimiser state than checkpoint {0} records")]
    Optimiser(u32),
    #[error(
        "the rewards of segment {0} are not signed by the buyer for the recomputed completions"
    )]
    Rewards(u32),
}
