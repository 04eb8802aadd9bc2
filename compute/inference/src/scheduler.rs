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
//!
//! All of this holds within each tenant. `fair_share` divides a pass among the tenants, so a sequence that
//! holds pages may have to sit a pass out.

use crate::{
    cache_layout::KvShape,
    error::InferenceError,
    fair_share::{FairShares, PassSizes},
    page_pool::PagePool,
    request::{EngineEvent, FinishReason, RequestId},
    sequence::Sequence,
};
use matrixai_kernels::exact::PAGE_TOKENS;
use std::collections::{BTreeMap, VecDeque};

/// The number of tokens up to which a pass is filled with guesses.
const SPECULATIVE_TOKENS_MAX: usize = 16;

/// The limits of an engine. Apart from `context`, they affect only speed and memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EngineLimits {
    /// The maximum number of tokens from which a token is predicted. The engine lowers it to the
    /// model's context length and to the number of tokens that fit in the KV cache.
    pub context: usize,
    /// The memory budget of the KV cache and of any recurrent states. The CPU allocates pages when they are first needed. A GPU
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
    pub(crate) fn fit(&mut self, shape: KvShape, positions: u32) -> Result<usize, InferenceError> {
        let counts = [
            ("context", self.context),
            ("batch_sequences", self.batch_sequences),
            ("batch_tokens", self.batch_tokens),
        ];
        if let Some((name, _)) = counts.into_iter().find(|(_, count)| *count == 0) {
            return Err(InferenceError::ZeroLimit(name));
        }
        let (page_bytes, states) = (shape.page_bytes(), 2 * shape.state_pages);
        let pages = usize::try_from(self.kv_cache_bytes / page_bytes).unwrap_or(usize::MAX);
        if pages <= states {
            let (bytes, needed) = (self.kv_cache_bytes, page_bytes * (1 + states as u64));
            return Err(InferenceError::KvCacheTooSmall { bytes, needed });
        }
        self.context =
            self.context.min(positions as usize).min((pages - states).saturating_mul(PAGE_TOKENS));
        Ok(pages)
    }
}

#[derive(Debug)]
pub(crate) struct Scheduler {
    pub(crate) limits: EngineLimits,
    /// The sequences that hold pages, oldest first. They are older than their tenants' waiting ones.
    pub(crate) running: Vec<Sequence>,
    waiting: VecDeque<Sequence>,
    /// The requests that need no forward pass, which the next step reports.
    trivial: Vec<Sequence>,
    pool: PagePool,
    /// The number of pages in a recurrent state.
    state_pages: usize,
    sizes: PassSizes,
    pub(crate) speculates: bool,
}

impl Scheduler {
    pub(crate) const fn new(
        limits: EngineLimits,
        [pages, state_pages]: [usize; 2],
        sizes: PassSizes,
    ) -> Self {
        Self {
            limits,
            running: Vec::new(),
            waiting: VecDeque::new(),
            trivial: Vec::new(),
            pool: PagePool::new(pages),
            state_pages,
            sizes,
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
            self.running.remove(index).release(&mut self.pool);
        }
        self.waiting.retain(|sequence| sequence.id != id);
        self.trivial.retain(|sequence| sequence.id != id);
    }

    pub(crate) fn requests(&self) -> usize {
        self.running.len() + self.waiting.len() + self.trivial.len()
    }

    /// Plans a forward pass. Returns the number of tokens that it processes for each of the first
    /// running sequences, which may be 0. Planning again without running the pass is harmless.
    pub(crate) fn plan(&mut self) -> Vec<usize> {
        for sequence in &mut self.running {
            sequence.withdraw_guesses();
            sequence.state.cancel_plan(&mut self.pool);
        }
        let pending = self
            .running
            .iter()
            .chain(&self.waiting)
            .map(|of| (of.tenant, of.input_length() - of.computed));
        let room = (self.limits.batch_tokens, self.limits.batch_sequences);
        let (mut counts, mut shares) = (Vec::new(), FairShares::new(room, self.sizes, pending));
        if shares.is_contended() {
            self.make_room_for_newcomer();
        }
        while shares.has_room() {
            let index = counts.len();
            let is_ready = match self.running.get(index) {
                Some(sequence) if !shares.has_room_for(sequence.tenant) => {
                    counts.push(0);
                    continue;
                }
                Some(_) => self.grow(index),
                None => self.admit(&shares),
            };
            if !is_ready {
                break;
            }
            let sequence = &self.running[index];
            counts.push(
                shares
                    .spare_tokens(sequence.tenant)
                    .min(sequence.input_length() - sequence.computed),
            );
            shares.take(sequence.tenant, counts[index], 1);
        }
        if self.speculates {
            self.add_guesses(&mut counts, &mut shares);
        }
        if self.limits.reuses_prefixes && self.state_pages > 0 {
            for (sequence, count) in self.running.iter_mut().zip(&counts) {
                sequence.plan_checkpoints(&mut self.pool, *count);
            }
        }
        counts
    }

    /// Shares the spare room of a planned pass among its sequences. A guess never preempts anybody.
    fn add_guesses(&mut self, counts: &mut [usize], shares: &mut FairShares) {
        let limit = SPECULATIVE_TOKENS_MAX.min(self.limits.batch_tokens);
        let planned = counts.iter().filter(|count| **count > 0).count();
        let room = limit.saturating_sub(counts.iter().sum()) / planned.max(1);
        for (sequence, count) in self.running.iter_mut().zip(counts) {
            let room = room.min(shares.spare_tokens(sequence.tenant));
            if room > 0 && *count > 0 && sequence.is_decoding() {
                // A sequence's room ends with its page, so that guesses take no memory.
                let guessed = sequence
                    .guess(room.min(sequence.pages.len() * PAGE_TOKENS - sequence.input_length()));
                shares.take(sequence.tenant, guessed, 0);
                *count += guessed;
            }
        }
    }

    /// Records that a planned pass has run, removes the requests that have ended, and returns the
    /// events.
    pub(crate) fn commit(&mut self, counts: &[usize]) -> Vec<EngineEvent> {
        for (sequence, count) in self.running.iter_mut().zip(counts) {
            let before = sequence.computed;
            sequence.advance(*count);
            let filled = before / PAGE_TOKENS..sequence.computed / PAGE_TOKENS;
            if sequence.computed > before {
                sequence.commit_state(&mut self.pool);
            }
            if matches!(sequence.finish, Some(FinishReason::Failed(_))) {
                // A NaN spreads to the earlier tokens of its chunk, where it must not fail others.
                sequence.pages.iter().for_each(|page| self.pool.withdraw(*page));
                sequence.withdraw_checkpoints(&mut self.pool);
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
                    sequence.release(&mut self.pool);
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
            let lacks_tokens = sequence.pages.len() * PAGE_TOKENS < sequence.input_length();
            if !lacks_tokens && sequence.state.missing(self.state_pages) == 0 {
                return true;
            }
            match self.pool.allocate() {
                Some(page) if lacks_tokens => sequence.pages.push(page),
                Some(page) => sequence.state.add_page(page, self.state_pages),
                None if self.release_checkpoints() => {}
                None => self.preempt(self.running.len() - 1),
            }
        }
        false
    }

    /// Lets the cache evict the checkpoints of the youngest sequence that keeps any, and returns whether one did.
    fn release_checkpoints(&mut self) -> bool {
        self.running
            .iter_mut()
            .rev()
            .any(|sequence| sequence.state.release_checkpoints(&mut self.pool))
    }

    fn preempt(&mut self, index: usize) {
        let mut sequence = self.running.remove(index);
        sequence.release(&mut self.pool);
        sequence.computed = 0;
        self.waiting.push_front(sequence);
    }

    /// Returns the number of running sequences of each tenant that has any.
    fn running_by_tenant(&self) -> BTreeMap<u64, usize> {
        let mut counts = BTreeMap::new();
        self.running.iter().for_each(|sequence| *counts.entry(sequence.tenant).or_default() += 1);
        counts
    }

    /// Frees pages for the first tenant that has no running sequence, at the cost of those with several.
    fn make_room_for_newcomer(&mut self) {
        loop {
            let counts = self.running_by_tenant();
            let newcomer =
                self.waiting.iter().find(|sequence| !counts.contains_key(&sequence.tenant));
            // The running sequences are about to take the pages of their next states.
            let states =
                self.running.iter().map(|of| of.state.missing(self.state_pages)).sum::<usize>()
                    + 2 * self.state_pages;
            let lacks_pages = newcomer.is_some_and(|of| {
                of.input_length().div_ceil(PAGE_TOKENS) + states > self.pool.available()
            });
            if lacks_pages && self.release_checkpoints() {
                continue;
            }
            let crowded =
                (0..self.running.len()).max_by_key(|index| counts[&self.running[*index].tenant]);
            match crowded.filter(|index| counts[&self.running[*index].tenant] > 1) {
                Some(index) if lacks_pages && counts.len() < self.limits.batch_sequences => {
                    self.preempt(index)
                }
                _ => return,
            }
        }
    }

    /// Starts the oldest waiting sequence of the tenant with the fewest running ones if there is room
    /// for it, and returns whether it did.
    fn admit(&mut self, shares: &FairShares) -> bool {
        let counts = self.running_by_tenant();
        let eligible =
            self.waiting.iter().enumerate().filter(|(_, of)| shares.has_room_for(of.tenant));
        let Some((place, _)) = eligible.min_by_key(|(_, of)| counts.get(&of.tenant)) else {
            return false;
        };
        let Some(mut sequence) = self.waiting.remove(place) else { return false };
        // The cache holds no logits, so the tokens whose logits are needed are always computed.
        let reusable =
            if self.limits.reuses_prefixes { sequence.first_output() / PAGE_TOKENS } else { 0 };
        let mut pages: Vec<usize> =
            (0..reusable).map_while(|index| self.pool.share(&sequence.page_key(index))).collect();
        // Waiting one step for a page that this batch fills is cheaper than computing it twice. The
        // choices of one prompt thereby share their prefill.
        let mut waits = pages.len() < reusable && self.is_being_filled(&mut sequence, pages.len());
        if self.state_pages > 0 && !waits {
            let resumed = sequence.resume(&mut self.pool, pages.len(), self.state_pages);
            self.pool.release(&pages.split_off(resumed));
            waits = self.is_being_saved(&mut sequence);
        }
        let missing = sequence.input_length().div_ceil(PAGE_TOKENS) - pages.len();
        let needed = missing + sequence.state.missing(self.state_pages);
        while !waits && needed > self.pool.available() && self.release_checkpoints() {}
        sequence.pages = pages;
        if waits || needed > self.pool.available() {
            sequence.release(&mut self.pool);
            self.waiting.insert(place, sequence);
            return false;
        }
        sequence.computed = sequence.pages.len() * PAGE_TOKENS;
        sequence.cached_tokens.get_or_insert(sequence.computed);
        self.running.push(sequence);
        self.grow(self.running.len() - 1)
    }

    /// Returns whether a running sequence is about to save the checkpoint at which a waiting one parts from the
    /// cached tokens.
    fn is_being_saved(&mut self, sequence: &mut Sequence) -> bool {
        let position = sequence.parting();
        let Some(index) = (position / PAGE_TOKENS).checked_sub(1) else { return false };
        let key = sequence.page_key(index);
        self.running
            .iter_mut()
            .any(|other| other.will_save(position) && other.page_key(index) == key)
    }

    /// Returns whether a running sequence is about to publish this page of a waiting sequence.
    fn is_being_filled(&mut self, sequence: &mut Sequence, index: usize) -> bool {
        let (key, end) = (sequence.page_key(index), (index + 1) * PAGE_TOKENS);
        self.running.iter_mut().any(|other| {
            other.computed < end && end <= other.input_length() && other.page_key(index) == key
        })
    }
}
