//! The engine, whose step plans a batch, runs its forward pass, scores prompts and samples tokens.

use crate::{
    backend::Backend,
    cpu::CpuBackend,
    error::{InferenceError, check_input},
    logits::ScoredToken,
    model::Model,
    request::{EngineEvent, FinishReason, GenerationRequest, RequestId},
    sampling::SamplerScratch,
    scheduler::{EngineLimits, Scheduler},
    sequence::Sequence,
};
use matrixai_kernels::{
    Stopped, Throttle,
    exact::{InstructionSet, PAGE_TOKENS, PoolScope, ThreadPool},
};
use std::sync::{Mutex, PoisonError};

/// The maximum number of logits that exist at a time while prompts are scored, which take 16 MiB.
const SCORED_LOGITS_MAX: usize = 1 << 22;

/// Generates tokens for many requests at once, from one model and its adapters.
#[derive(Debug)]
pub struct InferenceEngine<B: Backend = CpuBackend> {
    model: Model<B>,
    cache: B::KvPages,
    thread_pool: ThreadPool,
    scheduler: Scheduler,
    /// The sampling buffers that no thread is using. There is at most one for each thread.
    scratch: Mutex<Vec<SamplerScratch>>,
    submitted: u64,
}

/// A row of the hidden states whose logits score a token of a prompt.
struct PromptRow {
    row: usize,
    /// The index of the running sequence.
    sequence: usize,
    id: u32,
    alternatives: u8,
}

/// A throttle that limits the number of threads and never cancels.
struct Uninterrupted {
    threads: usize,
}

impl<B: Backend> InferenceEngine<B> {
    /// Creates an idle engine.
    ///
    /// # Errors
    /// Fails if a limit is 0, if the KV cache's budget is less than one page, or if the model has
    /// only some of its layers.
    pub fn new(
        model: Model<B>,
        thread_pool: ThreadPool,
        mut limits: EngineLimits,
    ) -> Result<Self, InferenceError> {
        let counts = [
            ("context", limits.context),
            ("batch_sequences", limits.batch_sequences),
            ("batch_tokens", limits.batch_tokens),
        ];
        if let Some((name, _)) = counts.into_iter().find(|(_, count)| *count == 0) {
            return Err(InferenceError::ZeroLimit(name));
        }
        if model.layers().len() != model.decoder().layers as usize {
            return Err(InferenceError::PartialModel);
        }
        let (bytes, needed) = (limits.kv_cache_bytes, model.page_bytes());
        let pages = usize::try_from(bytes / needed).unwrap_or(usize::MAX);
        if pages == 0 {
            return Err(InferenceError::KvCacheTooSmall { bytes, needed });
        }
        limits.context = (limits.context)
            .min(model.decoder().positions as usize)
            .min(pages.saturating_mul(PAGE_TOKENS));
        Ok(Self {
            cache: model.new_kv_cache(),
            model,
            thread_pool,
            scheduler: Scheduler::new(limits, pages),
            scratch: Mutex::default(),
            submitted: 0,
        })
    }

    #[must_use]
    pub const fn model(&self) -> &Model<B> {
        &self.model
    }

    /// Returns the limits in force, whose `context` may be lower than the one that was asked for.
    #[must_use]
    pub const fn limits(&self) -> &EngineLimits {
        &self.scheduler.limits
    }

    /// Queues a request. The queue has no limit of its own, so a server must bound
    /// [`InferenceEngine::requests`].
    ///
    /// # Errors
    /// Refuses a prompt that is empty, does not fit in the context or has an unknown token, an
    /// unknown adapter, and sampling parameters that are out of range.
    pub fn submit(&mut self, request: GenerationRequest) -> Result<RequestId, InferenceError> {
        let (context, vocabulary) = (self.limits().context, self.model.decoder().vocabulary);
        check_input(&request.prompt, context, vocabulary)?;
        if request.adapter.is_some_and(|adapter| !self.model.has_adapter(adapter)) {
            return Err(InferenceError::UnknownAdapter);
        }
        request.sampling.validate(vocabulary)?;
        let id = RequestId(self.submitted);
        self.submitted += 1;
        self.scheduler.push(Sequence::new(id, request, context));
        Ok(id)
    }

    /// Removes a request and frees its pages. It gets no further event. Cancelling a request that
    /// has ended does nothing.
    pub fn cancel(&mut self, id: RequestId) {
        self.scheduler.cancel(id);
    }

    /// Returns the number of requests that are running or waiting.
    #[must_use]
    pub fn requests(&self) -> usize {
        self.scheduler.requests()
    }

    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.requests() == 0
    }

    /// Runs one forward pass, which generates at most one token for each request. A step that only
    /// processes part of a prompt returns no events.
    ///
    /// # Errors
    /// Returns `Stopped` if the throttle cancels the step. No request has advanced then, and later
    /// steps give the same answers as if this one had not been tried.
    pub fn step(&mut self, throttle: &mut dyn Throttle) -> Result<Vec<EngineEvent>, Stopped> {
        let counts = self.scheduler.plan();
        if !counts.is_empty() {
            self.run(&counts, throttle)?;
        }
        Ok(self.scheduler.commit(&counts))
    }

    /// Processes the next `counts` tokens of the first running sequences.
    fn run(&mut self, counts: &[usize], throttle: &mut dyn Throttle) -> Result<(), Stopped> {
        let Self { model, cache, thread_pool, scheduler, scratch, .. } = self;
        let (running, vocabulary) = (&mut scheduler.running, model.decoder().vocabulary as usize);
        // Adjacent chunks with the same adapter share its matrix products.
        let mut order: Vec<usize> = (0..counts.len()).collect();
        order.sort_by_key(|index| running[*index].adapter);
        let batch: Vec<_> = order.iter().map(|&at| running[at].chunk(counts[at])).collect();
        let mut scope = thread_pool.scope(throttle);
        model.forward(&mut scope, cache, &batch, None)?;

        let (mut prompt_rows, mut last_rows) = (Vec::new(), vec![None; counts.len()]);
        let outputs = order.iter().flat_map(|&index| {
            running[index].outputs(counts[index]).map(move |position| (index, position))
        });
        for (row, (sequence, position)) in outputs.enumerate() {
            let alternatives = running[sequence].logprobs.unwrap_or(0);
            match running[sequence].tokens.get(position + 1) {
                Some(&id) => prompt_rows.push(PromptRow { row, sequence, id, alternatives }),
                None => last_rows[sequence] = Some(row),
            }
        }
        let scores = score_prompts(model, &mut scope, scratch, &prompt_rows)?;
        let rows: Vec<usize> = last_rows.iter().flatten().copied().collect();
        let mut logits = model.logits(&mut scope, &rows)?.chunks_exact(vocabulary);

        // The sequences change from here on, so the rest of the step cannot be cancelled.
        let mut uninterrupted = Uninterrupted { threads: scope.threads() };
        for (PromptRow { sequence, .. }, score) in prompt_rows.into_iter().zip(scores) {
            let sequence = &mut running[sequence];
            match score {
                Ok(token) => sequence.prompt_scores.get_or_insert_default().push(token),
                Err(error) => sequence.finish = Some(FinishReason::Failed(error.to_string())),
            }
        }
        let generating: Vec<_> = (running.iter_mut().zip(last_rows))
            .filter_map(|(sequence, row)| Some((sequence, row.and_then(|_| logits.next())?)))
            .filter(|(sequence, _)| sequence.finish.is_none())
            .collect();
        let mut scope = thread_pool.scope(&mut uninterrupted);
        each_with_scratch(&mut scope, scratch, generating, |simd, (sequence, logits), scratch| {
            sequence.generate(simd, logits, scratch);
        })
    }
}

impl Throttle for Uninterrupted {
    fn tick(&mut self) -> Result<(), Stopped> {
        Ok(())
    }

    fn threads(&self) -> usize {
        self.threads
    }
}

/// Computes the score of each row's token, from a bounded number of rows of logits at a time.
fn score_prompts<B: Backend>(
    model: &mut Model<B>,
    scope: &mut PoolScope<'_>,
    scratch: &Mutex<Vec<SamplerScratch>>,
    prompt_rows: &[PromptRow],
) -> Result<Vec<Result<ScoredToken, InferenceError>>, Stopped> {
    let vocabulary = model.decoder().vocabulary as usize;
    let height = SCORED_LOGITS_MAX / vocabulary;
    let mut scores = vec![Err(InferenceError::Stopped); prompt_rows.len()];
    for (piece, scores) in prompt_rows.chunks(height).zip(scores.chunks_mut(height)) {
        let rows: Vec<usize> = piece.iter().map(|entry| entry.row).collect();
        let logits = model.logits(scope, &rows)?.chunks_exact(vocabulary);
        let items: Vec<_> = piece.iter().zip(logits).zip(scores).collect();
        each_with_scratch(scope, scratch, items, |simd, ((entry, logits), score), scratch| {
            *score =
                ScoredToken::new(simd, logits, entry.id, entry.alternatives, &mut scratch.logits);
        })?;
    }
    Ok(scores)
}

/// Runs `work` on every item in parallel, and lends it one of the sampling buffers.
fn each_with_scratch<T: Send>(
    scope: &mut PoolScope<'_>,
    unused: &Mutex<Vec<SamplerScratch>>,
    items: Vec<T>,
    work: impl Fn(InstructionSet, T, &mut SamplerScratch) + Sync,
) -> Result<(), Stopped> {
    let unused = || unused.lock().unwrap_or_else(PoisonError::into_inner);
    scope.each(items.into_iter(), |thread, item| {
        let mut scratch = unused().pop().unwrap_or_default();
        work(thread.instructions, item, &mut scratch);
        unused().push(scratch);
        Ok(())
    })
}
