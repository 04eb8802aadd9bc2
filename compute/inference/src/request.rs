//! The requests that an engine takes, and the events that it returns.

use crate::{
    backend::AdapterId,
    error::{InferenceError, check_input, check_token},
    logits::ScoredToken,
    sampling::{Sampling, TokenConstraint},
};
use matrixai_protocol::Hash;

/// The identifier of a submitted request, which is unique within its engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub(crate) u64);

/// A prompt to continue, to score, or both.
#[derive(Debug, Default)]
pub struct GenerationRequest {
    pub prompt: Vec<u32>,
    /// The tokens that the request is expected to generate first. They are processed like the
    /// prompt, many in one pass, and each is compared with the token that is sampled in its place.
    /// A correct draft changes nothing but the speed.
    pub draft: Vec<u32>,
    pub adapter: Option<AdapterId>,
    /// The party for whom the request runs, or 0 if there is only one. Tenants never share cached
    /// prefixes, and each gets a fair share of every pass. The answer does not depend on it.
    pub tenant: u64,
    /// The maximum number of tokens to generate, which may be 0. Generation also ends with the
    /// token that is predicted from a full context.
    pub tokens_max: u32,
    /// The tokens that end the generation. An id outside the vocabulary never matches.
    pub stop_ids: Vec<u32>,
    pub sampling: Sampling,
    /// The number of alternatives to report with each token, or `None` if generated tokens need no
    /// log-probabilities.
    pub logprobs: Option<u8>,
    /// Whether to report the log-probabilities of the prompt's tokens.
    pub scores_prompt: bool,
    pub constraint: Option<Box<dyn TokenConstraint>>,
    /// Whether to compute the `logits_hash` of [`EngineEvent::Finished`].
    pub hashes_logits: bool,
}

impl GenerationRequest {
    /// Checks the request for a model with this context and this number of tokens.
    ///
    /// # Errors
    /// Refuses a prompt that is empty or too long, an unknown token, and sampling parameters that
    /// are out of range.
    pub fn check(&self, context: usize, vocabulary: u32) -> Result<(), InferenceError> {
        check_input(&self.prompt, context, vocabulary)?;
        self.draft.iter().try_for_each(|id| check_token(*id, vocabulary))?;
        self.sampling.validate(vocabulary)
    }
}

/// The progress of a request. A request's events come in the order of these variants.
#[derive(Debug, Clone, PartialEq)]
pub enum EngineEvent {
    /// The scores of all the prompt's tokens, if the request set `scores_prompt`.
    Prompt { request: RequestId, tokens: Vec<ScoredToken> },
    /// A generated token, which may be a stop id.
    Token { request: RequestId, token: ScoredToken },
    /// The last event of every request that was not cancelled.
    Finished {
        request: RequestId,
        reason: FinishReason,
        /// The number of prompt tokens that were found in the prefix cache.
        cached_tokens: usize,
        /// The SHA-256 hash of the little-endian logits from which the tokens were generated, or
        /// zeros unless the request set `hashes_logits`.
        logits_hash: Hash,
    },
}

/// The reason why a request ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FinishReason {
    /// The last token is a stop id.
    Stop,
    /// The request reached `tokens_max` or the end of the context.
    Length,
    /// The last token differs from the draft.
    Diverged,
    /// The logits were not finite, no token was allowed, or the constraint returned an error.
    Failed(String),
}
