//! The state of one request: its tokens, its pages, its scores and its sampler.

use crate::{
    backend::{AdapterId, SequenceChunk},
    logits::ScoredToken,
    page_pool::PagePool,
    recurrent::RecurrentState,
    request::{EngineEvent, FinishReason, GenerationRequest, RequestId},
    sampling::{Sampler, SamplerScratch},
    speculation::Speculator,
};
use matrixai_kernels::exact::{InstructionSet, PAGE_TOKENS};
use matrixai_protocol::{Hash, Sha256, sha256};
use std::{fmt, ops::Range};

pub(crate) struct Sequence {
    pub(crate) id: RequestId,
    pub(crate) adapter: Option<AdapterId>,
    pub(crate) tenant: u64,
    /// The prompt, followed by the generated tokens and the rest of the draft or the guesses.
    pub(crate) tokens: Vec<u32>,
    pub(crate) prompt_length: usize,
    /// The number of tokens of the prompt and of those that have been generated.
    settled: usize,
    /// The number of tokens that are guessed for this step.
    guessed: usize,
    /// Whether a guess of this step was wrong, so that the later rows of logits are useless.
    has_missed: bool,
    speculator: Speculator,
    /// The number of tokens in the KV cache.
    pub(crate) computed: usize,
    pub(crate) pages: Vec<usize>,
    pub(crate) state: RecurrentState,
    /// The number of tokens that the prefix cache supplied when the sequence was first admitted.
    pub(crate) cached_tokens: Option<usize>,
    pub(crate) logprobs: Option<u8>,
    /// The scores of the prompt's first tokens, until all of them have been reported.
    pub(crate) prompt_scores: Option<Vec<ScoredToken>>,
    pub(crate) finish: Option<FinishReason>,
    /// The number of tokens at which generation ends.
    length_max: usize,
    /// The prefix cache's keys of the first pages.
    page_keys: Vec<Hash>,
    stop_ids: Vec<u32>,
    sampler: Sampler,
    /// The tokens that were sampled in this step and have not been reported yet.
    sampled: Vec<ScoredToken>,
    logits_hasher: Option<Sha256>,
}

impl Sequence {
    /// Starts a request that has been validated for this context length.
    pub(crate) fn new(id: RequestId, request: GenerationRequest, context: usize) -> Self {
        let GenerationRequest { prompt, draft, mut stop_ids, .. } = request;
        stop_ids.sort_unstable();
        let needs_logits = request.tokens_max > 0 || request.scores_prompt && prompt.len() > 1;
        Self {
            id,
            adapter: request.adapter,
            tenant: request.tenant,
            guessed: 0,
            has_missed: false,
            speculator: Speculator::new(),
            computed: 0,
            pages: Vec::new(),
            state: RecurrentState::default(),
            cached_tokens: None,
            logprobs: request.logprobs,
            prompt_scores: request.scores_prompt.then(|| vec![ScoredToken::unscored(prompt[0])]),
            finish: (!needs_logits).then_some(FinishReason::Length),
            // The last token is only sampled and never processed, so it may lie beyond the context.
            length_max: (context + 1).min(prompt.len().saturating_add(request.tokens_max as usize)),
            page_keys: Vec::new(),
            stop_ids,
            sampler: Sampler::new(request.sampling, &prompt, request.constraint),
            sampled: Vec::new(),
            logits_hasher: request.hashes_logits.then(Sha256::new),
            prompt_length: prompt.len(),
            settled: prompt.len(),
            tokens: [prompt, draft].concat(),
        }
    }

    /// Returns the number of known tokens that the forward pass must process. The last token of a
    /// sequence that is only scored predicts nothing.
    pub(crate) fn input_length(&self) -> usize {
        self.tokens.len().min(self.length_max - 1)
    }

    /// Returns the first position whose logits are still needed.
    pub(crate) fn first_output(&self) -> usize {
        self.prompt_scores.as_ref().map_or(self.settled, Vec::len) - 1
    }

    /// Returns the positions among the next `count` whose logits are needed.
    pub(crate) fn outputs(&self, count: usize) -> Range<usize> {
        let end = self.computed + count;
        self.first_output().clamp(self.computed, end)..end
    }

    /// Returns the chunk of the next `count` tokens.
    pub(crate) fn chunk(&self, count: usize) -> SequenceChunk<'_> {
        SequenceChunk {
            tokens: &self.tokens[self.computed..][..count],
            position: self.computed,
            pages: &self.pages,
            adapter: self.adapter,
            outputs: self.outputs(count).len(),
            state: self.state.access(),
        }
    }

    /// Returns the prefix cache's key for a page whose tokens are all known.
    pub(crate) fn page_key(&mut self, index: usize) -> Hash {
        while self.page_keys.len() <= index {
            let adapter = self.adapter.map_or(0, |adapter| adapter.0 as u64 + 1).to_le_bytes();
            let tokens = &self.tokens[self.page_keys.len() * PAGE_TOKENS..][..PAGE_TOKENS];
            let tokens: Vec<u8> = tokens.iter().flat_map(|id| id.to_le_bytes()).collect();
            let previous = self.page_keys.last().unwrap_or(&[0; 32]);
            self.page_keys.push(sha256(&[previous, &adapter, &self.tenant.to_le_bytes(), &tokens]));
        }
        self.page_keys[index]
    }

    /// Whether the sequence's only pending token is the one from which its next token is sampled.
    pub(crate) const fn is_decoding(&self) -> bool {
        self.computed + 1 == self.settled
            && self.settled == self.tokens.len()
            && self.prompt_scores.is_none()
    }

    /// Appends at most `room` guesses to a sequence that is decoding, and returns their number.
    pub(crate) fn guess(&mut self, room: usize) -> usize {
        self.guessed =
            self.speculator.guess(&mut self.tokens, room.min(self.length_max - 1 - self.settled));
        self.guessed
    }

    /// Removes the guesses that have not been confirmed.
    pub(crate) fn withdraw_guesses(&mut self) {
        if self.guessed > 0 {
            self.tokens.truncate(self.settled);
        }
        (self.guessed, self.has_missed) = (0, false);
    }

    /// Records that the next `count` tokens are in the KV cache. Wrong guesses do not count, and their
    /// entries will be overwritten. They spoil a recurrent state, so the next pass then repeats this one's tokens.
    pub(crate) fn advance(&mut self, count: usize) {
        if self.guessed == 0 {
            return self.computed += count;
        }
        self.speculator.learn(self.settled.saturating_sub(self.computed + 2), self.guessed);
        if !self.state.exists() || self.settled - 1 == self.computed + count {
            self.computed = self.settled - 1;
        }
        self.withdraw_guesses();
    }

    /// Gives up all pages.
    pub(crate) fn release(&mut self, pool: &mut PagePool) {
        pool.release(&std::mem::take(&mut self.pages));
        self.state.release(pool);
    }

    /// Whether the next row of logits of this step is of any use.
    pub(crate) const fn wants_logits(&self) -> bool {
        self.finish.is_none() && !self.has_missed
    }

    /// Samples the next token from the logits of the last one.
    pub(crate) fn generate(
        &mut self,
        simd: InstructionSet,
        logits: &[f32],
        scratch: &mut SamplerScratch,
    ) {
        let token = match self.sampler.sample(simd, logits, self.logprobs, scratch) {
            Ok(token) => token,
            Err(message) => return self.finish = Some(FinishReason::Failed(message)),
        };
        if let Some(hasher) = &mut self.logits_hasher {
            hash_floats(hasher, logits);
        }
        if self.guessed > 0 && self.tokens.get(self.settled) != Some(&token.id) {
            self.tokens.truncate(self.settled);
            self.has_missed = true;
        }
        let drafted = self.tokens.get(self.settled).copied();
        self.tokens.extend(drafted.is_none().then_some(token.id));
        self.settled += 1;
        self.finish = if drafted.is_some_and(|drafted| drafted != token.id) {
            Some(FinishReason::Diverged)
        } else if self.stop_ids.binary_search(&token.id).is_ok() {
            Some(FinishReason::Stop)
        } else if let Err(message) = self.sampler.accept(token.id) {
            Some(FinishReason::Failed(message))
        } else {
            None
        };
        self.sampled.push(token);
    }

    /// Advances past the next token of the draft, which is known to be the one that is sampled.
    pub(crate) fn skip(&mut self, vocabulary: usize) -> Result<(), String> {
        self.settled += 1;
        self.sampler.skip(self.tokens[self.settled - 1], vocabulary)
    }

    /// Appends the events of this step, and returns whether the request has ended.
    pub(crate) fn report(&mut self, events: &mut Vec<EngineEvent>) -> bool {
        let request = self.id;
        if let Some(tokens) = self.prompt_scores.take_if(|all| all.len() == self.prompt_length) {
            events.push(EngineEvent::Prompt { request, tokens });
        }
        events.extend(self.sampled.drain(..).map(|token| EngineEvent::Token { request, token }));
        if self.settled == self.length_max && self.prompt_scores.is_none() {
            self.finish.get_or_insert(FinishReason::Length);
        }
        let Some(reason) = self.finish.clone() else { return false };
        events.push(EngineEvent::Finished {
            request,
            reason,
            cached_tokens: self.cached_tokens.unwrap_or(0),
            logits_hash: self.logits_hasher.take().map_or([0; 32], Sha256::finish),
        });
        true
    }
}

/// The tokens are left out, so that no log shows a user's text.
impl fmt::Debug for Sequence {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:?} at token {} of {}", self.id, self.computed, self.tokens.len())
    }
}

pub(crate) fn hash_floats(hasher: &mut Sha256, values: &[f32]) {
    let mut bytes = [[0; 4]; 1024];
    for values in values.chunks(bytes.len()) {
        for (to, value) in bytes.iter_mut().zip(values) {
            *to = value.to_le_bytes();
        }
        hasher.update(bytes[..values.len()].as_flattened());
    }
}
