//! The engine, whose step plans a batch, runs its forward pass, scores prompts and samples tokens.

use crate::{
    error::InferenceError,
    fair_share::PassSizes,
    model::Model,
    outputs::OutputSampler,
    request::{EngineEvent, GenerationRequest, RequestId},
    scheduler::{EngineLimits, Scheduler},
    sequence::Sequence,
};
use matrixai_kernels::{Stopped, Throttle, exact::ThreadPool};

/// Generates tokens for many requests at once, from one model and its adapters.
#[derive(Debug)]
pub struct InferenceEngine {
    model: Model,
    thread_pool: ThreadPool,
    scheduler: Scheduler,
    outputs: OutputSampler,
    submitted: u64,
}

impl InferenceEngine {
    /// Creates an idle engine.
    ///
    /// # Errors
    /// Fails if a limit is 0, if the KV cache's budget is less than one page, if the model has only
    /// some of its layers, or if its GPU has too little memory for these limits.
    pub fn new(
        mut model: Model,
        thread_pool: ThreadPool,
        mut limits: EngineLimits,
    ) -> Result<Self, InferenceError> {
        if model.layers().len() != model.decoder().layers as usize {
            return Err(InferenceError::PartialModel);
        }
        let pages = [model.prepare(&mut limits)?, model.state_pages()];
        let sizes = if model.is_on_gpu() { PassSizes::GPU } else { PassSizes::CPU };
        Ok(Self {
            model,
            thread_pool,
            scheduler: Scheduler::new(limits, pages, sizes),
            outputs: OutputSampler::default(),
            submitted: 0,
        })
    }

    /// Makes the engine guess no tokens, so that a step generates one token for each request.
    #[must_use]
    pub const fn without_speculation(mut self) -> Self {
        self.scheduler.speculates = false;
        self
    }

    #[must_use]
    pub const fn model(&self) -> &Model {
        &self.model
    }

    /// Returns the limits in force, whose `context` and `kv_cache_bytes` may be lower than those asked for.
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
        let context = self.limits().context;
        self.model.check_request(&request, context)?;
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

    /// Runs one forward pass, which generates one token for each request beyond its draft, or several if the
    /// request repeats an earlier text. A step that only processes part of a prompt returns no events.
    ///
    /// # Errors
    /// Returns `Stopped` if the throttle cancels the step. No request has advanced then, and later
    /// steps give the same answers as if this one had not been tried. It also does so
    /// for good after a [`Model::device_failure`].
    pub fn step(&mut self, throttle: &mut dyn Throttle) -> Result<Vec<EngineEvent>, Stopped> {
        let counts = self.scheduler.plan();
        if !counts.is_empty() {
            self.run(&counts, throttle)?;
        }
        Ok(self.scheduler.commit(&counts))
    }

    /// Processes the next `counts` tokens of the first running sequences.
    fn run(&mut self, counts: &[usize], throttle: &mut dyn Throttle) -> Result<(), Stopped> {
        let mut batch: Vec<_> = self
            .scheduler
            .running
            .iter_mut()
            .zip(counts.iter().copied())
            .filter(|(_, count)| *count > 0)
            .collect();
        // Adjacent chunks with the same adapter share its matrix products.
        batch.sort_by_key(|(sequence, _)| sequence.adapter);
        let chunks: Vec<_> = batch.iter().map(|(sequence, count)| sequence.chunk(*count)).collect();
        self.model.forward(&mut self.thread_pool.scope(throttle), &chunks, None)?;
        self.outputs.choose(&mut self.model, (&mut self.thread_pool, throttle), &mut batch)
    }
}
