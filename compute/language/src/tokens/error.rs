//! The errors of reading and checking a token dataset.

/// The reason why a file is not a valid token dataset, or does not match a job's spec.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenDatasetError {
    #[error("the dataset is not a safetensors file: {0}")]
    File(String),
    #[error("the dataset's tensor `{0}` is missing or inconsistent with the others")]
    Tensor(&'static str),
    #[error("example {example} {what}")]
    Example { example: usize, what: &'static str },
    #[error("shard {shard} of the dataset {what}")]
    Shard { shard: usize, what: &'static str },
    #[error("no example is left to train on")]
    Empty,
    #[error("examples have {found} tokens on average, but the job's spec says {ordered}")]
    Mean { found: u32, ordered: u32 },
    #[error(transparent)]
    Reward(#[from] matrixai_rewards::RewardError),
}
