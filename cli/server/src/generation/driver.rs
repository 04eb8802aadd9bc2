//! The loop that drives one engine. It never waits for a client: a choice whose receiver is gone or
//! has fallen too far behind is cancelled.

use crate::{
    error::{ApiError, ApiResult},
    generation::choice::{ChoiceDecoder, ChoiceDelta},
};
use matrixai_inference::{
    EngineEvent, FinishReason, GenerationRequest, InferenceEngine, RequestId,
};
use matrixai_kernels::{Stopped, Unthrottled};
use matrixai_texts::tokenizer::ModelTokenizer;
use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock, mpsc::Receiver},
};
use tokio::sync::{OwnedSemaphorePermit, mpsc::Sender};

/// The choices of one request.
pub(crate) struct GenerationJob {
    pub(crate) choices: Vec<(GenerationRequest, ChoiceDecoder)>,
    /// The channel for the results. An empty delta first confirms that the engine has accepted all
    /// choices. An error ends the request.
    pub(crate) deltas: Sender<ApiResult<ChoiceDelta>>,
    /// The request's slot in the queue, which is freed when its last choice ends.
    pub(crate) slot: OwnedSemaphorePermit,
}

struct ActiveChoice {
    decoder: ChoiceDecoder,
    deltas: Sender<ApiResult<ChoiceDelta>>,
    slot: Arc<OwnedSemaphorePermit>,
}

pub(crate) struct Driver {
    engine: InferenceEngine,
    tokenizer: Arc<ModelTokenizer>,
    active: BTreeMap<RequestId, ActiveChoice>,
    /// Receives the error with which all requests end once the GPU has failed.
    failure: Arc<OnceLock<ApiError>>,
}

impl Driver {
    pub(crate) const fn new(
        engine: InferenceEngine,
        tokenizer: Arc<ModelTokenizer>,
        failure: Arc<OnceLock<ApiError>>,
    ) -> Self {
        Self { engine, tokenizer, active: BTreeMap::new(), failure }
    }

    /// Runs jobs until the channel is closed and all of them have ended.
    pub(crate) fn run(mut self, jobs: &Receiver<GenerationJob>) {
        while let Ok(first) = jobs.recv() {
            self.admit(first);
            while !self.active.is_empty() {
                jobs.try_iter().for_each(|job| self.admit(job));
                self.cancel_where(|choice| choice.deltas.is_closed());
                match self.engine.step(&mut Unthrottled) {
                    Ok(events) => events.into_iter().for_each(|event| self.handle(event)),
                    Err(Stopped) => self.fail_all(),
                }
            }
        }
    }

    /// Ends all requests after a failure of the GPU, which is all that can stop an unthrottled step.
    fn fail_all(&mut self) {
        let reason = self.engine.model().device_failure().map(ToString::to_string);
        let text = format!("The server must be restarted: {}.", reason.unwrap_or_default());
        let error = self.failure.get_or_init(|| ApiError::new(503, "device_failed", text)).clone();
        while let Some(deltas) = self.active.values().next().map(|choice| choice.deltas.clone()) {
            self.send(&deltas, Err(error.clone()));
        }
    }

    fn admit(&mut self, job: GenerationJob) {
        let (deltas, slot) = (job.deltas, Arc::new(job.slot));
        let submitted = job.choices.into_iter().try_for_each(|(request, decoder)| {
            let id = self.engine.submit(request).map_err(|error| {
                ApiError::new(400, "invalid_value", format!("The engine refuses this: {error}."))
            })?;
            let choice = ActiveChoice { decoder, deltas: deltas.clone(), slot: slot.clone() };
            self.active.insert(id, choice);
            Ok(())
        });
        drop(slot);
        self.send(&deltas, submitted.map(|()| ChoiceDelta::default()));
    }

    fn handle(&mut self, event: EngineEvent) {
        match event {
            EngineEvent::Prompt { request, tokens } => {
                if let Some(choice) = self.active.get_mut(&request) {
                    choice.decoder.push_prompt(tokens);
                }
            }
            EngineEvent::Token { request, token } => {
                let Some(choice) = self.active.get_mut(&request) else { return };
                let (pushed, deltas) =
                    (choice.decoder.push(&self.tokenizer, token), choice.deltas.clone());
                let delta = pushed.map(|()| choice.decoder.take_delta());
                if !delta.as_ref().is_ok_and(ChoiceDelta::is_empty) {
                    self.send(&deltas, delta);
                }
            }
            EngineEvent::Finished { request, reason, cached_tokens, .. } => {
                self.finish(request, reason, cached_tokens);
            }
        }
    }

    fn finish(&mut self, request: RequestId, reason: FinishReason, cached_tokens: usize) {
        let Some(ActiveChoice { decoder, deltas, slot }) = self.active.remove(&request) else {
            return;
        };
        // The slot is freed first, so that a client can always send its next request at once.
        drop(slot);
        let delta = decoder.end_for(&self.tokenizer, reason, cached_tokens);
        self.send(&deltas, delta);
    }

    /// Sends a result, and cancels all choices of the request if the result is an error.
    fn send(&mut self, deltas: &Sender<ApiResult<ChoiceDelta>>, result: ApiResult<ChoiceDelta>) {
        // The channel's last place is reserved for the error that explains the cancellation.
        let result = if deltas.capacity() > 1 { result } else { Err(ApiError::stream_not_read()) };
        if result.is_err() {
            self.cancel_where(|choice| choice.deltas.same_channel(deltas));
        }
        // Sending fails only if the receiver is gone, and then the next step cancels the request.
        let _ = deltas.try_send(result);
    }

    fn cancel_where(&mut self, condition: impl Fn(&ActiveChoice) -> bool) {
        self.active.retain(|id, choice| {
            let is_cancelled = condition(choice);
            if is_cancelled {
                self.engine.cancel(*id);
            }
            !is_cancelled
        });
    }
}
