//! One stage of a pipeline: a range of a decoder's layers that works on many sequences.
//!
//! The caller carries hidden states from each stage to the next, and each generated token from the
//! last stage to the first. A stage serves its sequences in the order in which their input arrived.
//! Small batches keep the sequences spread over the stages, so that all stages work at once.
//!
//! A stage cannot recompute its KV cache, since its input is gone. The caller must therefore keep
//! the sequences within [`StageEngine::capacity`], and start a sequence again to preempt it.

use crate::{
    error::{InferenceError, check_token},
    model::Model,
    outputs::OutputSampler,
    page_pool::PagePool,
    request::{EngineEvent, GenerationRequest, RequestId},
    scheduler::EngineLimits,
    sequence::{Sequence, hash_floats},
};
use matrixai_kernels::{
    Stopped, Throttle,
    exact::{PAGE_TOKENS, ThreadPool},
};
use matrixai_protocol::{Hash, Sha256};
use std::collections::{BTreeMap, VecDeque};

/// The maximum number of one sequence's tokens in a forward pass, so that the next stage can start
/// on a long prompt early.
const CHUNK_TOKENS_MAX: usize = 64;

/// Runs a range of layers for many sequences.
#[derive(Debug)]
pub struct StageEngine {
    model: Model,
    thread_pool: ThreadPool,
    limits: EngineLimits,
    pages: usize,
    /// The number of values in a row of hidden states.
    width: usize,
    pool: PagePool,
    outputs: OutputSampler,
    sequences: BTreeMap<RequestId, StageSequence>,
    /// The sequences with input that has not been processed, each at most once.
    ready: VecDeque<RequestId>,
    /// The events that arose between steps.
    events: Vec<StageEvent>,
    started: u64,
}

/// The progress of a sequence in a stage.
#[derive(Debug, Clone, PartialEq)]
pub enum StageEvent {
    /// The next rows of hidden states, from a stage before the last.
    Hidden { request: RequestId, rows: Vec<f32> },
    /// An event of the last stage.
    Answer(EngineEvent),
}

#[derive(Debug)]
struct StageSequence {
    sequence: Sequence,
    /// The number of tokens whose input has arrived.
    received: usize,
    /// The hidden states that have not been processed.
    waiting: Vec<f32>,
    /// The hash of the inner activations so far, in a stage before the last.
    witness: Sha256,
}

impl StageEngine {
    /// Creates an idle stage. `limits.reuses_prefixes` is ignored.
    ///
    /// # Errors
    /// Fails if a limit is 0, if the KV cache's budget is less than one page, or if the model has
    /// all of its layers.
    pub fn new(
        mut model: Model,
        thread_pool: ThreadPool,
        mut limits: EngineLimits,
    ) -> Result<Self, InferenceError> {
        if model.layers().len() == model.decoder().layers as usize {
            return Err(InferenceError::WholeModel);
        }
        let pages = model.prepare(&mut limits)?;
        Ok(Self {
            width: model.decoder().stream_width() as usize,
            model,
            thread_pool,
            limits,
            pages,
            pool: PagePool::new(pages),
            outputs: OutputSampler::default(),
            sequences: BTreeMap::new(),
            ready: VecDeque::new(),
            events: Vec::new(),
            started: 0,
        })
    }

    #[must_use]
    pub const fn model(&self) -> &Model {
        &self.model
    }

    /// Returns the number of tokens that the KV cache holds. Each sequence takes whole pages, and those
    /// of two recurrent states if the stage has such layers.
    #[must_use]
    pub const fn capacity(&self) -> usize {
        self.pages.saturating_mul(PAGE_TOKENS)
    }

    #[must_use]
    pub fn is_first(&self) -> bool {
        self.model.layers().start == 0
    }

    #[must_use]
    pub fn is_last(&self) -> bool {
        self.model.layers().end == self.model.decoder().layers as usize
    }

    /// Opens a sequence. The first stage starts on its prompt and draft, and the others wait for
    /// hidden states.
    ///
    /// # Errors
    /// Refuses the same requests as [`crate::InferenceEngine::submit`], and fails if the first
    /// stage has no room for the prompt.
    pub fn start(&mut self, request: GenerationRequest) -> Result<RequestId, InferenceError> {
        self.model.check_request(&request, self.limits.context)?;
        let id = RequestId(self.started);
        self.started += 1;
        let mut sequence = Sequence::new(id, request, self.limits.context);
        if self.is_last() && sequence.finish.is_some() {
            report(&mut sequence, &mut self.events);
        }
        let tokens = if self.is_first() { sequence.tokens.len() } else { 0 };
        let witness = Sha256::new();
        self.sequences
            .insert(id, StageSequence { sequence, received: 0, waiting: vec![], witness });
        let received = self.receive(id, tokens).map(|_| id);
        if received.is_err() {
            self.remove(id);
        }
        received
    }

    /// Appends generated tokens to a sequence of the first stage.
    ///
    /// # Errors
    /// Fails if a token is unknown, or if the context or the KV cache is full.
    pub fn push_tokens(&mut self, id: RequestId, tokens: &[u32]) -> Result<(), InferenceError> {
        tokens.iter().try_for_each(|id| check_token(*id, self.model.decoder().vocabulary))?;
        if !self.is_first() {
            return Err(InferenceError::UnexpectedInput);
        }
        self.receive(id, tokens.len())?.sequence.tokens.extend(tokens);
        Ok(())
    }

    /// Appends rows of the preceding stage's hidden states to a sequence. The last stage ignores the
    /// rows that its answer does not need.
    ///
    /// # Errors
    /// Fails if the values are not whole rows of finite numbers, or if the context or the KV cache
    /// is full.
    pub fn push_hidden(&mut self, id: RequestId, values: &[f32]) -> Result<(), InferenceError> {
        let (width, is_last) = (self.width, self.is_last());
        if self.is_first() || !values.len().is_multiple_of(width) {
            return Err(InferenceError::UnexpectedInput);
        }
        if !values.iter().all(|value| value.is_finite()) {
            return Err(InferenceError::NotFinite);
        }
        let entry = self.receive(id, values.len() / width)?;
        entry.waiting.extend(values);
        if !is_last && entry.sequence.tokens.len() < entry.received {
            // Only the first stage reads the tokens, so any id can stand for a generated one.
            entry.sequence.tokens.resize(entry.received, 0);
        }
        Ok(())
    }

    /// Reserves pages for further tokens of a sequence, and queues it.
    fn receive(
        &mut self,
        id: RequestId,
        tokens: usize,
    ) -> Result<&mut StageSequence, InferenceError> {
        let entry = self.sequences.get_mut(&id).ok_or(InferenceError::UnexpectedInput)?;
        let (total, max) = (entry.received + tokens, self.limits.context);
        if total > max {
            return Err(InferenceError::InputTooLong { tokens: total, max });
        }
        while entry.sequence.pages.len() * PAGE_TOKENS < total {
            entry.sequence.pages.push(self.pool.allocate().ok_or(InferenceError::KvCacheFull)?);
        }
        let state_pages = self.model.state_pages();
        while entry.sequence.state.missing(state_pages) > 0 {
            entry
                .sequence
                .state
                .add_page(self.pool.allocate().ok_or(InferenceError::KvCacheFull)?, state_pages);
        }
        entry.received = total;
        if tokens > 0 && !self.ready.contains(&id) {
            self.ready.push_back(id);
        }
        Ok(entry)
    }

    /// Returns whether a sequence has input or events that a later step will deal with.
    #[must_use]
    pub fn is_busy_with(&self, id: RequestId) -> bool {
        let is_reporting = |event: &StageEvent| matches!(event, StageEvent::Answer(EngineEvent::Finished { request, .. }) if *request == id);
        self.ready.contains(&id) || self.events.iter().any(is_reporting)
    }

    /// Removes a sequence and frees its pages. Returns the hash of the inner activations of all its
    /// processed tokens, which is that of no bytes in the last stage.
    pub fn remove(&mut self, id: RequestId) -> Option<Hash> {
        let mut entry = self.sequences.remove(&id)?;
        self.ready.retain(|ready| *ready != id);
        entry.sequence.release(&mut self.pool);
        Some(entry.witness.finish())
    }

    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.ready.is_empty() && self.events.is_empty()
    }

    /// Runs one forward pass for the sequences that have waited longest.
    ///
    /// # Errors
    /// Returns `Stopped` if the throttle cancels the step, in which case no sequence has advanced.
    pub fn step(&mut self, throttle: &mut dyn Throttle) -> Result<Vec<StageEvent>, Stopped> {
        let (is_last, mut budget) = (self.is_last(), self.limits.batch_tokens);
        self.ready.retain(|id| self.sequences[id].unprocessed(is_last) > 0);
        let mut counts = BTreeMap::new();
        for id in self.ready.iter().take(self.limits.batch_sequences) {
            let count = self.sequences[id].unprocessed(is_last).min(CHUNK_TOKENS_MAX).min(budget);
            budget -= count;
            counts.extend((count > 0).then_some((*id, count)));
        }
        if !counts.is_empty() {
            self.run(&counts, throttle)?;
        }
        // A long prompt goes to the back of the queue after each chunk, so that it delays no
        // sequence that is decoding.
        self.ready.rotate_left(counts.len());
        self.ready.retain(|id| self.sequences[id].unprocessed(is_last) > 0);
        Ok(std::mem::take(&mut self.events))
    }

    fn run(
        &mut self,
        counts: &BTreeMap<RequestId, usize>,
        throttle: &mut dyn Throttle,
    ) -> Result<(), Stopped> {
        let (width, is_first, is_last) = (self.width, self.is_first(), self.is_last());
        let residual_width = self.model.decoder().width as usize;
        let planned = self.sequences.iter_mut().filter_map(|(id, of)| Some((of, *counts.get(id)?)));
        let mut batch: Vec<(&mut StageSequence, usize)> = planned.collect();
        let input: Option<Vec<f32>> = (!is_first).then(|| {
            batch
                .iter()
                .flat_map(|(entry, count)| &entry.waiting[..count * width])
                .copied()
                .collect()
        });
        let chunks: Vec<_> = batch.iter().map(|(of, count)| of.sequence.chunk(*count)).collect();
        let mut scope = self.thread_pool.scope(throttle);
        self.model.forward(&mut scope, &chunks, input.as_deref())?;
        if is_last {
            let mut sequences: Vec<_> =
                batch.iter_mut().map(|(entry, count)| (&mut entry.sequence, *count)).collect();
            self.outputs.choose(
                &mut self.model,
                (&mut self.thread_pool, throttle),
                &mut sequences,
            )?;
        }
        let [hidden, update] = if is_last { [&[][..]; 2] } else { self.model.hidden_states()? };
        let mut top = 0;
        for (entry, count) in batch {
            let [rows, witnessed] =
                [width, residual_width].map(|width| top * width..(top + count) * width);
            top += count;
            entry.sequence.computed += count;
            entry.sequence.state.alternate();
            entry.waiting.drain(..entry.waiting.len().min(rows.len()));
            if is_last {
                report(&mut entry.sequence, &mut self.events);
            } else {
                hash_floats(&mut entry.witness, &update[witnessed]);
                let (request, rows) = (entry.sequence.id, hidden[rows].to_vec());
                self.events.push(StageEvent::Hidden { request, rows });
            }
        }
        Ok(())
    }
}

impl StageSequence {
    /// Returns the number of tokens that can be processed now.
    fn unprocessed(&self, is_last: bool) -> usize {
        match is_last {
            true if self.sequence.finish.is_some() => 0,
            true => self.received.min(self.sequence.input_length()) - self.sequence.computed,
            false => self.received - self.sequence.computed,
        }
    }
}

fn report(sequence: &mut Sequence, events: &mut Vec<StageEvent>) {
    let mut own = Vec::new();
    sequence.report(&mut own);
    events.extend(own.into_iter().map(StageEvent::Answer));
}
