//! Continuous batching: the choice of the tokens of each forward pass, and of the sequences that
//! hold pages of the KV cache.
//!
//! Requests are admitted in the order of their arrival, when the batch has room and the cache has
//! pages for their known tokens. No pages are reserved for tokens that are yet to be generated, so
//! a large `tokens_max` costs nothing. When a sequence needs a page and none is left, the youngest
//! sequence is preempted: it gives up its pages, returns to the front of the queue, and later
//! recomputes them. The cache holds at least one full context, so the oldest request always
//! advances and none starves.
//!
//! A request is admitted only if all older ones get all their pending tokens in the same batch.
//! Only the youngest running sequence can therefore be in the middle of its prefill, and serving
//! the sequences by age serves those that are decoding first.
//!
//! A pass with few tokens is limited by the memory's bandwidth, and is filled up with guessed ones.

use crate::{
    error::InferenceError,
    page_pool::PagePool,
    request::{EngineEvent, FinishReason, RequestId},
    sequence::Sequence,
};
use matrixai_kernels::exact::PAGE_TOKENS;
use std::collections::VecDeque;

/// The number of tokens up to which a pass is filled with guesses.
const SPECULATIVE_TOKENS_MAX: usize = 16;

/// The limits of an engine. Apart from `context`, they affect only speed and memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EngineLimits {
    /// The maximum number of tokens from which a token is predicted. The engine lowers it to the
    /// model's context length and to the number of tokens that fit in the KV cache.
    pub context: usize,
    /// The memory budget of the KV cache. The CPU allocates pages when they are first needed. A GPU
    /// allocates them at once, and takes at most half of its free memory unless one context needs more.
    pub kv_cache_bytes: u64,
    /// The maximum number of requests that run at the same time.
    pub batch_sequences: usize,
    /// The maximum number of tokens in a forward pass. Longer prompts are processed in chunks.
    pub batch_tokens: usize,
    /// Whether requests share the pages of a common prefix, also with requests that have ended.
    pub reuses_prefixes: bool,
}

impl EngineLimits {
    /// Lowers the context to what a model and its KV cache hold, and returns the number of pages.
    pub(crate) fn fit(&mut self, page_bytes: u64, positions: u32) -> Result<usize, InferenceError> {
        let counts = [
            ("context", self.context),
            ("batch_sequences", self.batch_sequences),
            ("batch_tokens", self.batch_tokens),
        ];
        if let Some((name, _)) = counts.into_iter().find(|(_, count)| *count == 0) {
            return Err(InferenceError::ZeroLimit(name));
        }
        let pages = usize::try_from(self.kv_cache_bytes / page_bytes).unwrap_or(usize::MAX);
        if pages == 0 {
            let bytes = self.kv_cache_bytes;
            return Err(InferenceError::KvCacheTooSmall { bytes, needed: page_bytes });
        }
        self.context = self.context.min(positions as usize).min(pages.saturating_mul(PAGE_TOKENS));
        Ok(pages)
    }
}

#[derive(Debug)]
pub(crate) struct Scheduler {
    pub(crate) limits: EngineLimits,
    /// The sequences that hold pages, oldest first. All of them are older than the waiting ones.
    pub(crate) running: Vec<Sequence>,
    waiting: VecDeque<Sequence>,
    /// The requests that need no forward pass, which the next step reports.
    trivial: Vec<Sequence>,
    pool: PagePool,
    pub(crate) speculates: bool,
}

impl Scheduler {
    pub(crate) const fn new(limits: EngineLimits, pages: usize) -> Self {
        Self {
            limits,
            running: Vec::new(),
            waiting: VecDeque::new(),
            trivial: Vec::new(),
            pool: PagePool::new(pages),
            speculates: true,
        }
    }

    pub(crate) fn push(&mut self, sequence: Sequence) {
        if sequence.finish.is_some() {
            self.trivial.push(sequence);
        } else {
            self.waiting.push_back(sequence);
        }
    }

    pub(crate) fn cancel(&mut self, id: RequestId) {
        if let Some(index) = self.running.iter().position(|sequence| sequence.id == id) {
            self.pool.release(&self.running.remove(index).pages);
        }
        self.waiting.retain(|sequence| sequence.id != id);
        self.trivial.retain(|sequence| sequence.id != id);
    }

    pub(crate) fn requests(&self) -> usize {
        self.running.len() + self.waiting.len() + self.trivial.len()
    }

    /// Plans a forward pass. Returns the number of tokens that it processes for each of the first
    /// running sequences. Planning again without running the pass is harmless.
    pub(crate) fn plan(&mut self) -> Vec<usize> {
        self.running.iter_mut().for_each(Sequence::withdraw_guesses);
        let (mut counts, mut budget) = (Vec::new(), self.limits.batch_tokens);
        while budget > 0 {
            let index = counts.len();
            let is_ready = if index < self.running.len() { self.grow(index) } else { self.admit() };
            if !is_ready {
                break;
            }
            let sequence = &self.running[index];
            counts.push(budget.min(sequence.input_length() - sequence.computed));
            budget -= counts[index];
        }
        if self.speculates {
            self.add_guesses(&mut counts);
        }
        counts
    }

    /// Shares the spare room of a planned pass among its sequences. A guess never preempts anybody.
    fn add_guesses(&mut self, counts: &mut [usize]) {
        let limit = SPECULATIVE_TOKENS_MAX.min(self.limits.batch_tokens);
        let room = limit.saturating_sub(counts.iter().sum()) / counts.len().max(1);
        for (sequence, count) in
            self.running.iter_mut().zip(counts).filter(|(of, _)| room > 0 && of.is_decoding())
        {
            let known = sequence.input_length();
            // A sequence's room ends with its page, so that guesses take no memory.
            *count += sequence.guess(room.min(sequence.pages.len() * PAGE_TOKENS - known));
        }
    }

    /// Records that a planned pass has run, removes the requests that have ended, and returns the
    /// events.
    pub(crate) fn commit(&mut self, counts: &[usize]) -> Vec<EngineEvent> {
        for (sequence, count) in self.running.iter_mut().zip(counts) {
            let first_page = sequence.computed / PAGE_TOKENS;
            sequence.advance(*count);
            let filled = first_page..sequence.computed / PAGE_TOKENS;
            if matches!(sequence.finish, Some(FinishReason::Failed(_))) {
                // A NaN spreads to the earlier tokens of its chunk, where it must not fail others.
                sequence.pages.iter().for_each(|page| self.pool.withdraw(*page));
            } else if self.limits.reuses_prefixes {
                for index in filled {
                    let key = sequence.page_key(index);
                    sequence.pages[index] = self.pool.publish(sequence.pages[index], &key);
                }
            }
        }
        let mut events = Vec::new();
        for sequences in [&mut self.trivial, &mut self.running] {
            sequences.retain_mut(|sequence| {
                let has_ended = sequence.report(&mut events);
                if has_ended {
                    self.pool.release(&sequence.pages);
                }
                !has_ended
            });
        }
        events
    }

    /// Gives a running sequence pages for all its known tokens, preempting the youngest sequences
    /// if necessary. Returns false if the sequence itself was preempted.
    fn grow(&mut self, index: usize) -> bool {
        while let Some(sequence) = self.running.get_mut(index) {
            if sequence.pages.len() * PAGE_TOKENS >= sequence.input_length() {
                return true;
            }
            if let Some(page) = self.pool.allocate() {
                sequence.pages.push(page);
            } else if let Some(mut youngest) = self.running.pop() {
                self.pool.release(&std::mem::take(&mut youngest.pages));
                youngest.computed = 0;
                self.waiting.push_front(youngest);
            }
        }
        false
    }

    /// Starts the oldest waiting sequence if there is room for it, and returns whether it did.
    fn admit(&mut self) -> bool {
        if self.running.len() >= self.limits.batch_sequences {
            return false;
        }
        let Some(mut sequence) = self.waiting.pop_front() else { return false };
        // The cache holds no logits, so the tokens whose logits are needed are always computed.
        let reusable =
            if self.limits.reuses_prefixes { sequence.first_output() / PAGE_TOKENS } else { 0 };
        let mut pages: Vec<usize> =
            (0..reusable).map_while(|index| self.pool.share(&sequence.page_key(index))).collect();
        let missing = sequence.input_length().div_ceil(PAGE_TOKENS) - pages.len();
        // Waiting one step for a page that this batch fills is cheaper than computing it twice. The
        // choices of one prompt thereby share their prefill.
        if missing > self.pool.available()
            || pages.len() < reusable && self.is_being_filled(&mut sequence, pages.len())
        {
            self.pool.release(&pages);
            self.waiting.push_front(sequence);
            return false;
        }
        sequence.computed = pages.len() * PAGE_TOKENS;
        sequence.cached_tokens.get_or_insert(sequence.computed);
        pages.extend((0..missing).map_while(|_| self.pool.allocate()));
        sequence.pages = pages;
        self.running.push(sequence);
        true
    }

    /// Returns whether a running sequence is about to publish this page of a waiting sequence.
    fn is_being_filled(&mut self, sequence: &mut Sequence, index: usize) -> bool {
        let (key, end) = (sequence.page_key(index), (index + 1) * PAGE_TOKENS);
        self.running.iter_mut().any(|other| {
            other.computed < end && end <= other.input_length() && other.page_key(index) == key
        })
    }
}
