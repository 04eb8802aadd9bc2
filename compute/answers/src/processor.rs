//! Computes the answers of many sequences, or one stage of them, with their openings.
//!
//! A sequence either *completes*, with an answer that every honest machine would give, or is
//! *aborted* without one. An invalid request completes, since its refusal is the same everywhere. A
//! sequence is aborted if its failure could depend on the machine or on the batch, so that no
//! machine commits to anything that a verifier might not reproduce.

use crate::{
    convert::{self, engine_request, wire_token},
    evidence::EvidenceWriter,
    hashes::{result_hash, witness_hash},
    merge::merged,
    model::{ModelError, ModelShape, PinnedModel},
    text::TextConstraints,
    training::TrainingStage,
};
use matrixai_inference::{
    AdapterId, Encoder, EngineEvent, EngineLimits, FinishReason, GenerationRequest,
    InferenceEngine, InferenceError, Model, RequestId, StageEngine, StageEvent,
};
use matrixai_kernels::{
    Stopped, Throttle,
    exact::ThreadPool,
    gpu::exact::{ComputeDevice, DeviceError},
};
use matrixai_language::transformer::stage::Stage;
use matrixai_model::{ModelLoadError, WeightFile};
use matrixai_proto::v1;
use matrixai_protocol::{Hash, Sha256, verification::AnswerOpening};
use std::{collections::BTreeMap, mem, ops::Range, sync::Arc};

/// The maximum number of open sequences.
const SEQUENCES_MAX: usize = 1_024;
/// The maximum number of tokens in a forward pass. Each pass reads all weights, so large passes are
/// cheaper per token.
const BATCH_TOKENS: usize = 256;
/// A stage with less spare memory than this takes fewer tokens, which need fewer activations.
const SMALL_STAGE_SPARE_BYTES: u64 = 512 << 20;
const SMALL_STAGE_BATCH_TOKENS: usize = 64;
/// The size of the KV cache in bytes, unless one context needs more or the machine has less.
const KV_CACHE_BYTES: u64 = 2 << 30;

/// The contents of a model's files, and the means to apply its text rules.
#[derive(Debug, Clone)]
pub struct ModelFiles {
    pub weights: Vec<WeightFile>,
    pub merged_adapter: Option<WeightFile>,
    pub adapter: Option<WeightFile>,
    /// The grammars and stop sequences, which an encoder does not need.
    pub text: Option<Arc<dyn TextConstraints>>,
}

/// The output that one forward pass has added to a sequence.
#[derive(Debug, Default)]
pub struct Progress {
    pub id: u64,
    /// The new part of the answer.
    pub part: v1::Answer,
    /// The new hidden states of a stage before the last, as little-endian f32.
    pub hidden: Vec<u8>,
    /// The end of the sequence, or the reason why it was aborted.
    pub end: Option<Result<Completed, String>>,
}

/// A sequence's whole answer, and the hashes to which a machine commits.
#[derive(Debug, Clone)]
pub struct Completed {
    pub answer: v1::Answer,
    pub opening: AnswerOpening,
    /// The hash of the sequence's evidence.
    pub evidence: Hash,
    /// The number of prompt tokens that came from the prefix cache.
    pub cached_tokens: u32,
}

#[derive(Debug)]
enum Computation {
    Whole(Box<InferenceEngine>),
    Stage(Box<StageEngine>),
    Encoder(Box<(Encoder, ThreadPool)>),
    Training(Box<TrainingStage>),
}

#[derive(Debug, Default)]
struct OpenSequence {
    request: v1::InferenceRequest,
    engine_id: Option<RequestId>,
    /// The draft, and the tokens that were appended in a first stage.
    given: Vec<u32>,
    evidence: EvidenceWriter,
    answer: v1::Answer,
    /// The hash of the hidden states that a stage before the last has sent.
    sent: Option<Sha256>,
    /// The hash of the logits or inner activations, once the answer has ended.
    inner: Hash,
    cached_tokens: u32,
    is_closed: bool,
}

/// A loaded model or stage with its open sequences.
#[derive(Debug)]
pub struct Processor {
    key: Hash,
    layers: Range<u32>,
    context: usize,
    batch: usize,
    capacity: u64,
    computation: Computation,
    adapter: Option<AdapterId>,
    text: Option<Arc<dyn TextConstraints>>,
    open: BTreeMap<u64, OpenSequence>,
    by_engine_id: BTreeMap<RequestId, u64>,
    progress: BTreeMap<u64, Progress>,
}

impl Processor {
    /// Loads a range of a model's layers onto a device with `ram_bytes` of memory, for forward
    /// passes over at most `batch` sequences.
    ///
    /// # Errors
    /// Fails if the files do not hold the model, if the range is not one of its layers, or if the
    /// memory does not suffice.
    pub fn load(
        model: &PinnedModel,
        mut files: ModelFiles,
        layers: Range<u32>,
        (device, thread_pool, ram_bytes): (&ComputeDevice, ThreadPool, u64),
        batch: usize,
    ) -> Result<Self, ModelError> {
        let is_whole = layers == model.all_layers();
        if layers.is_empty() || layers.end > model.all_layers().end {
            return Err(ModelError::invalid("it has no such layers"));
        }
        let spare =
            ram_bytes.checked_sub(model.memory_bytes(&layers)).ok_or(ModelError::TooLarge)?;
        let least = model.context_bytes(&layers);
        let is_small_stage = !is_whole && spare < SMALL_STAGE_SPARE_BYTES;
        let limits = EngineLimits {
            context: model.context,
            kv_cache_bytes: least.saturating_add(spare / 2).min(KV_CACHE_BYTES).max(least),
            batch_sequences: batch,
            batch_tokens: if is_small_stage {
                SMALL_STAGE_BATCH_TOKENS.max(batch)
            } else {
                BATCH_TOKENS
            },
            reuses_prefixes: true,
        };
        let mut training = model.training.clone();
        if let (ModelShape::Decoder(decoder), Some((lora, _))) =
            (&model.shape, &model.merged_adapter)
        {
            let adapter = (lora, files.merged_adapter.as_ref());
            files.weights = vec![merged(decoder, (&model.weights, &files.weights), adapter)?];
            // The merged model is one file, even if its base has several.
            training.iter_mut().flat_map(|spec| &mut spec.base).for_each(|of| of.files.truncate(1));
        }
        let (mut adapter, mut capacity) = (None, u64::MAX);
        let range = layers.start as usize..layers.end as usize;
        let computation = match (&model.shape, &training) {
            (_, Some(spec)) => {
                let stage = Stage::load(spec, &files.weights, range, thread_pool);
                Computation::Training(Box::new(TrainingStage::new(stage?.on_device(device)?)))
            }
            (ModelShape::Encoder(config), _) if is_whole => {
                let encoder = Encoder::on_device(device, config, &files.weights)?;
                Computation::Encoder(Box::new((encoder, thread_pool)))
            }
            (ModelShape::Encoder(_), _) => {
                return Err(ModelError::invalid("an encoder has no stages"));
            }
            (ModelShape::Decoder(decoder), _) => {
                let load = |on| Model::load_layers(on, decoder, &files.weights, range.clone());
                let mut loaded = match load(device) {
                    // The buyer cannot foresee this from the architecture, and the CPU gives the same bits.
                    Err(ModelLoadError::MixedExperts(_)) => load(&ComputeDevice::Cpu),
                    loaded => loaded,
                }?;
                if let Some(((lora, _), file)) = model.adapter.as_ref().zip(files.adapter.as_ref())
                {
                    adapter = Some(loaded.add_adapter(lora, file)?);
                }
                if is_whole {
                    let engine = InferenceEngine::new(loaded, thread_pool, limits);
                    Computation::Whole(Box::new(engine?))
                } else {
                    let stage = StageEngine::new(loaded, thread_pool, limits)?;
                    capacity = stage.capacity() as u64;
                    Computation::Stage(Box::new(stage))
                }
            }
        };
        Ok(Self {
            key: model.key,
            layers,
            context: model.context,
            batch,
            capacity,
            computation,
            adapter,
            text: files.text,
            open: BTreeMap::new(),
            by_engine_id: BTreeMap::new(),
            progress: BTreeMap::new(),
        })
    }

    /// Returns the size of a stage's cache in tokens, of which each sequence also takes
    /// [`PinnedModel::sequence_pages`]. A whole model has no such limit, because it preempts sequences itself.
    #[must_use]
    pub const fn capacity(&self) -> u64 {
        self.capacity
    }

    /// Starts, continues, closes or cancels a sequence. Input for a sequence that is not open is
    /// ignored, because it may have crossed the news of the sequence's end.
    pub fn apply(&mut self, input: v1::SequenceInput) {
        let id = input.id;
        if input.cancel {
            self.remove(id);
            self.progress.remove(&id);
        } else if let Err(reason) = self.try_apply(input) {
            self.abort(id, reason);
        }
    }

    /// Cancels all sequences with these ids.
    pub fn cancel_all(&mut self, ids: Range<u64>) {
        for id in self.open.range(ids).map(|(id, _)| *id).collect::<Vec<_>>() {
            self.apply(v1::SequenceInput { id, cancel: true, ..Default::default() });
        }
    }

    fn try_apply(&mut self, input: v1::SequenceInput) -> Result<(), String> {
        let v1::SequenceInput { id, start, mut tokens, hidden, close, tenant, .. } = input;
        if let Some(request) = start {
            self.start((id, tenant), request, mem::take(&mut tokens))?;
        }
        let is_stage = self.is_stage();
        let Some(open) = self.open.get_mut(&id).filter(|_| is_stage) else { return Ok(()) };
        if open.is_closed {
            return Err("the sequence is closed".to_owned());
        }
        match (&mut self.computation, open.engine_id) {
            (Computation::Stage(stage), Some(engine_id)) => {
                if !tokens.is_empty() {
                    stage.push_tokens(engine_id, &tokens).map_err(|error| error.to_string())?;
                    open.given.extend(tokens);
                }
                if !hidden.is_empty() {
                    let values =
                        convert::floats(&hidden).ok_or("the hidden states are incomplete")?;
                    stage.push_hidden(engine_id, &values).map_err(|error| error.to_string())?;
                }
            }
            (Computation::Training(stage), _) => stage.push(id, &hidden)?,
            _ => {}
        }
        open.evidence.push(&hidden);
        open.is_closed = close;
        self.complete_if_closed(id);
        Ok(())
    }

    fn start(
        &mut self,
        (id, tenant): (u64, u64),
        request: v1::InferenceRequest,
        draft: Vec<u32>,
    ) -> Result<(), String> {
        if self.open.len() >= SEQUENCES_MAX || self.open.contains_key(&id) {
            return Err("too many sequences are open, or this one is open already".to_owned());
        }
        let submitted = self.submit(&request, &draft, tenant);
        let engine_id = submitted.clone().ok().flatten();
        self.by_engine_id.extend(engine_id.map(|engine_id| (engine_id, id)));
        let sends = match &mut self.computation {
            Computation::Training(stage) => {
                stage.start(id);
                true
            }
            Computation::Stage(stage) => !stage.is_last(),
            Computation::Whole(_) | Computation::Encoder(_) => false,
        };
        let sent = sends.then(Sha256::new);
        let open = OpenSequence { request, engine_id, given: draft, sent, ..Default::default() };
        self.open.insert(id, open);
        match submitted {
            Ok(_) => {}
            Err(reason) if self.is_stage() => return Err(reason),
            Err(reason) => self.finish(id, FinishReason::Failed(reason), [0; 32]),
        }
        Ok(())
    }

    /// Passes a request to the engine. An encoder reads its requests from the open sequences.
    fn submit(
        &mut self,
        wire: &v1::InferenceRequest,
        draft: &[u32],
        tenant: u64,
    ) -> Result<Option<RequestId>, String> {
        if !convert::fits(wire, draft, self.context) {
            return Err("the request is too large for the model's context".to_owned());
        }
        let request = |samples: bool| {
            let rules = wire.rules.as_ref().filter(|_| samples).zip(self.text.as_ref());
            let constraint =
                rules.map(|(rules, text)| text.constraint(rules, &wire.prompt)).transpose()?;
            let (adapter, plain) = (self.adapter, engine_request(wire, draft.to_vec()));
            Ok::<_, String>(GenerationRequest { adapter, constraint, tenant, ..plain })
        };
        let submitted = match &mut self.computation {
            Computation::Whole(engine) => engine.submit(request(true)?).map(Some),
            Computation::Stage(stage) => stage.start(request(stage.is_last())?).map(Some),
            Computation::Encoder(encoder) => encoder.0.check(&wire.prompt).map(|()| None),
            Computation::Training(_) => Ok(None),
        };
        submitted.map_err(|error| error.to_string())
    }

    /// Returns whether a step would have no effect until there is more input.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.progress.is_empty()
            && match &self.computation {
                Computation::Whole(engine) => engine.is_idle(),
                Computation::Stage(stage) => stage.is_idle(),
                Computation::Encoder(_) => self.open.is_empty(),
                Computation::Training(stage) => stage.is_idle(),
            }
    }

    /// Runs one forward pass, and returns the progress of the sequences. Progress that needed no
    /// computation is returned first, without a pass.
    ///
    /// # Errors
    /// Returns `Stopped` if the throttle cancels the pass, in which case no sequence has advanced.
    /// After a failure of the GPU, which [`Processor::confirm`] tells apart, it does so for good.
    pub fn step(&mut self, throttle: &mut dyn Throttle) -> Result<Vec<Progress>, Stopped> {
        if self.progress.is_empty() {
            match &mut self.computation {
                Computation::Whole(engine) => {
                    engine.step(throttle)?.into_iter().for_each(|event| self.on_answer(event))
                }
                Computation::Stage(stage) => {
                    stage.step(throttle)?.into_iter().for_each(|event| self.on_stage(event));
                    let closed = self.open.iter().filter(|(_, open)| open.is_closed);
                    let closed: Vec<u64> = closed.map(|(id, _)| *id).collect();
                    closed.into_iter().for_each(|id| self.complete_if_closed(id));
                }
                Computation::Encoder(_) => self.embed(throttle)?,
                Computation::Training(stage) => match stage.step(throttle)? {
                    Some((id, Ok(result))) => {
                        self.send(id, result);
                        self.complete_if_closed(id);
                    }
                    Some((id, Err(reason))) => self.abort(id, reason),
                    None => {}
                },
            }
        }
        // A machine commits to a sequence when it ends, and must not do so for a faulty GPU.
        if self.progress.values().any(|progress| progress.end.is_some()) {
            self.confirm().map_err(|_| Stopped)?;
        }
        Ok(mem::take(&mut self.progress).into_values().collect())
    }

    /// Checks that the model's GPU has not failed, and repeats its known-answer tests.
    ///
    /// # Errors
    /// Returns the device's failure. The processor is then unusable.
    pub fn confirm(&self) -> Result<(), DeviceError> {
        match &self.computation {
            Computation::Whole(engine) => engine.model().confirm(),
            Computation::Stage(stage) => stage.model().confirm(),
            Computation::Encoder(encoder) => encoder.0.confirm(),
            Computation::Training(training) => training.stage.confirm(),
        }
    }

    fn embed(&mut self, throttle: &mut dyn Throttle) -> Result<(), Stopped> {
        let Computation::Encoder(encoder) = &mut self.computation else { return Ok(()) };
        let next = self.open.iter().take(self.batch);
        let (ids, texts): (Vec<u64>, Vec<_>) =
            next.map(|(id, of)| (*id, of.request.prompt.clone())).unzip();
        let (encoder, thread_pool) = &mut **encoder;
        match encoder.embed_with_witnesses(&mut thread_pool.scope(throttle), &texts) {
            Err(InferenceError::Stopped) => return Err(Stopped),
            Err(error) => ids.into_iter().for_each(|id| self.abort(id, error.to_string())),
            Ok(all) => {
                for (id, (embedding, inner)) in ids.into_iter().zip(all) {
                    self.extend(id, v1::Answer { embedding, ..Default::default() });
                    self.finish(id, FinishReason::Stop, inner);
                }
            }
        }
        Ok(())
    }

    fn on_stage(&mut self, event: StageEvent) {
        let (request, rows) = match event {
            StageEvent::Answer(event) => return self.on_answer(event),
            StageEvent::Hidden { request, rows } => (request, rows),
        };
        let Some(id) = self.by_engine_id.get(&request).copied() else { return };
        if !rows.iter().all(|value| value.is_finite()) {
            return self.abort(id, InferenceError::NotFinite.to_string());
        }
        self.send(id, convert::float_bytes(&rows));
    }

    /// Adds to the output of a stage that does not answer in tokens.
    fn send(&mut self, id: u64, bytes: Vec<u8>) {
        if let Some(sent) = self.open.get_mut(&id).and_then(|open| open.sent.as_mut()) {
            sent.update(&bytes);
        }
        self.progress_of(id).hidden.extend(bytes);
    }

    fn on_answer(&mut self, event: EngineEvent) {
        let (EngineEvent::Prompt { request, .. }
        | EngineEvent::Token { request, .. }
        | EngineEvent::Finished { request, .. }) = &event;
        let Some(id) = self.by_engine_id.get(request).copied() else { return };
        match event {
            EngineEvent::Prompt { tokens, .. } => {
                let prompt_scores = tokens.iter().map(wire_token).collect();
                self.extend(id, v1::Answer { prompt_scores, ..Default::default() });
            }
            EngineEvent::Token { token, .. } => {
                self.extend(
                    id,
                    v1::Answer { tokens: vec![wire_token(&token)], ..Default::default() },
                );
            }
            EngineEvent::Finished { reason, cached_tokens, logits_hash, .. } => {
                if let Some(open) = self.open.get_mut(&id) {
                    open.cached_tokens = cached_tokens as u32;
                }
                self.finish(id, reason, logits_hash);
            }
        }
    }

    /// Ends a sequence's answer. A stage then waits for the rest of its input, which its evidence
    /// covers.
    fn finish(&mut self, id: u64, reason: FinishReason, inner: Hash) {
        match convert::wire_end(reason) {
            Ok(end) => self.extend(id, end),
            Err(error) => return self.abort(id, error),
        }
        if let Some(open) = self.open.get_mut(&id) {
            open.inner = inner;
        }
        if !self.is_stage() {
            self.complete(id);
        }
    }

    fn complete_if_closed(&mut self, id: u64) {
        let Some(open) = self.open.get(&id).filter(|open| open.is_closed) else { return };
        let is_busy = match (&self.computation, open.engine_id) {
            (Computation::Stage(stage), Some(engine_id)) => stage.is_busy_with(engine_id),
            (Computation::Training(stage), _) => stage.is_busy_with(id),
            _ => true,
        };
        if !is_busy {
            self.complete(id);
        }
    }

    /// Returns whether sequences get their input in parts, and end only once they are closed.
    const fn is_stage(&self) -> bool {
        matches!(self.computation, Computation::Stage(_) | Computation::Training(_))
    }

    fn complete(&mut self, id: u64) {
        let Some((open, activations)) = self.remove(id) else { return };
        let OpenSequence { request, given, evidence, mut answer, sent, mut inner, .. } = open;
        if let Some((sent, activations)) = sent.zip(activations) {
            (answer.output_sha256, inner) = (sent.finish().into(), activations);
        }
        let (evidence, _) = evidence.finish(&self.layers, &request, &given, &mut answer);
        let result = result_hash(&self.key, &answer);
        let opening = AnswerOpening { result, witness: witness_hash(&self.key, &result, &inner) };
        let cached_tokens = open.cached_tokens;
        self.progress_of(id).end = Some(Ok(Completed { answer, opening, evidence, cached_tokens }));
    }

    fn abort(&mut self, id: u64, reason: String) {
        self.remove(id);
        self.progress_of(id).end = Some(Err(reason));
    }

    /// Closes a sequence, and returns it with a stage's hash of its inner activations.
    fn remove(&mut self, id: u64) -> Option<(OpenSequence, Option<Hash>)> {
        let open = self.open.remove(&id)?;
        if let Computation::Training(stage) = &mut self.computation {
            return Some((open, stage.remove(id)));
        }
        let activations = open.engine_id.and_then(|engine_id| {
            self.by_engine_id.remove(&engine_id);
            match &mut self.computation {
                Computation::Stage(stage) => return stage.remove(engine_id),
                Computation::Whole(engine) => engine.cancel(engine_id),
                Computation::Encoder(_) | Computation::Training(_) => {}
            }
            None
        });
        Some((open, activations))
    }

    fn extend(&mut self, id: u64, part: v1::Answer) {
        if let Some(open) = self.open.get_mut(&id) {
            convert::append(&mut open.answer, part.clone());
            convert::append(&mut self.progress_of(id).part, part);
        }
    }

    fn progress_of(&mut self, id: u64) -> &mut Progress {
        self.progress.entry(id).or_insert_with(|| Progress { id, ..Progress::default() })
    }
}
