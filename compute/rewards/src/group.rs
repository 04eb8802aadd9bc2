//! The input of a reward, and the unit of its output.

use matrixai_protocol::{Hash, language::REWARD_MAX};

/// The reward or weight 1, in millionths.
pub const ONE_E6: i64 = 1_000_000;
/// The largest magnitude of a reward or a weight, in millionths.
pub const MAGNITUDE_E6_MAX: i64 = REWARD_MAX as i64 * ONE_E6;

/// A completion as a reward sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompletionText {
    pub text: String,
    /// The ids of all tokens, which only Python functions get.
    pub ids: Vec<u32>,
    /// The number of tokens, without the one that ends the completion.
    pub tokens: u32,
    /// Whether the model has ended the completion within the limit.
    pub finished: bool,
}

/// The completions of one prompt, with everything else on which their rewards depend.
#[derive(Debug, Clone, Copy)]
pub struct ScoredGroup<'a> {
    /// The example's row of the data file as JSON text.
    pub example: &'a str,
    pub answers: &'a [&'a str],
    pub completions: &'a [CompletionText],
    pub max_tokens: u32,
    /// The fuel for all programs together, and the seed of their random numbers.
    pub fuel: u64,
    pub seed: Hash,
}
