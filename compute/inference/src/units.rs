//! The computation of one answer in parts that are small enough for a referee (protocol.md §2.7).
//! Each part needs only a few tensors, and together they give the engine's bits.

pub use crate::{
    encoder::{encoder_part, encoder_score, pool},
    encoder_host::distinct_word_ids,
    experts::ExpertRoute,
};

use crate::{
    backend::{AdapterId, Backend, ExtendedOperations, SequenceChunk, StateAccess},
    cpu::{CpuBackend, CpuBuffer},
    error::InferenceError,
    experts::{ExpertGate, MixtureScratch},
    forward::Network,
    layers::LayerLoader,
    logits::ScoredToken,
    request::{EngineEvent, FinishReason, GenerationRequest, RequestId},
    sampling::SamplerScratch,
    sequence::Sequence,
};
use matrixai_kernels::exact::{InstructionSet, Matrix, MatrixMut, PAGE_TOKENS, PoolScope};
use matrixai_model::{
    experts::ExpertWeights,
    plan::{Plan, TensorId},
    weights::StoredTensor,
};
use std::ops::Range;

/// The part of an answer that follows from some rows of logits.
#[derive(Debug, Default)]
pub struct Sampled {
    pub prompt_scores: Vec<ScoredToken>,
    /// The generated tokens, whose rows follow those of the scores.
    pub tokens: Vec<ScoredToken>,
    pub finish: Option<FinishReason>,
}

/// The inputs of a sublayer, with one row per token.
#[derive(Debug, Clone, Copy, Default)]
pub struct SublayerInput<'a> {
    pub residual: &'a [f32],
    /// The sublayer's channel, if it has one.
    pub channel: &'a [f32],
    /// In a mixture, the sum of the experts' outputs.
    pub routed: &'a [f32],
}

/// Runs a sublayer on a sequence's first tokens, or a feed-forward sublayer on any rows. `tensors` holds its
/// unrouted tensors. Returns the residual stream, the sublayer's channel and the sublayer's own output.
///
/// # Errors
/// Fails if a norm or a bias is not finite, or the throttle cancels the computation.
pub fn sublayer(
    scope: &mut PoolScope<'_>,
    (plan, tensors): (&Plan, Vec<(TensorId, StoredTensor)>),
    index: usize,
    input: SublayerInput<'_>,
) -> Result<[Vec<f32>; 3], InferenceError> {
    let loaded = Network::of_sublayer(CpuBackend::default(), plan, tensors, index);
    let mut network = loaded.map_err(|_| InferenceError::NotFinite)?;
    let (tokens, part) = (
        &vec![0; input.residual.len() / plan.width()],
        plan.sublayers[index].channel().map(|of| 1 + of),
    );
    let own = tokens.len().div_ceil(PAGE_TOKENS);
    let (pages, to) =
        (&Vec::from_iter(0..own), &Vec::from_iter(own..own + network.kv_shape().state_pages));
    let state = StateAccess { to, ..StateAccess::default() };
    let chunk = SequenceChunk {
        tokens,
        position: 0,
        pages,
        adapter: Some(AdapterId(0)),
        outputs: 0,
        state,
    };
    network.set_input(0, input.residual);
    part.into_iter().for_each(|part| network.set_input(part, input.channel));
    network.set_routed(input.routed);
    network.run_sublayers(scope, &[chunk])?;
    let channel = part.map(|part| network.output(part)).transpose()?;
    Ok([network.output(0)?, channel.unwrap_or_default(), network.update()?])
}

/// Returns the embeddings of all layers in one row per token, given the tokens' embeddings `x` and their rows
/// of the table. `tensors` holds the projection and the norm.
///
/// # Errors
/// Fails like [`sublayer`].
///
/// # Panics
/// Panics if the decoder has no such embeddings.
pub fn embed_per_layer(
    scope: &mut PoolScope<'_>,
    (plan, mut tensors): (&Plan, Vec<(TensorId, StoredTensor)>),
    [x, found]: [&[f32]; 2],
) -> Result<Vec<f32>, InferenceError> {
    let (per_layer, rows) =
        (plan.per_layer.expect("a decoder with per-layer embeddings"), x.len() / plan.width());
    let table = StoredTensor::of_floats(String::new(), vec![rows, per_layer.projection.outputs]);
    tensors.push((per_layer.table, table.with_values(found)));
    let mut backend = CpuBackend::default();
    let weights = LayerLoader::of_tensors(&mut backend, plan, tensors).per_layer_embedding();
    let weights = weights.ok().flatten().ok_or(InferenceError::NotFinite)?;
    let (tokens, state) = (&Vec::from_iter(0..rows as u32), StateAccess::default());
    let batch =
        [SequenceChunk { tokens, position: 0, pages: &[], adapter: None, outputs: 0, state }];
    let [mut input, mut projected]: [CpuBuffer; 2] = Default::default();
    backend.write(x, plan.width(), &mut input);
    backend.linear(scope, &weights.projection, &input, &mut projected)?;
    backend.embed_per_layer(scope, &weights, &batch, &mut projected)?;
    Ok(projected.values.to_vec())
}

/// Begins a mixture of experts, given its norm and its router. Returns the normalised rows and their routes.
///
/// # Errors
/// Fails like [`sublayer`].
///
/// # Panics
/// Panics if the sublayer is no mixture.
pub fn route(
    scope: &mut PoolScope<'_>,
    (plan, tensors): (&Plan, Vec<(TensorId, StoredTensor)>),
    index: usize,
    x: &[f32],
) -> Result<(Vec<f32>, Vec<ExpertRoute>), InferenceError> {
    let (sublayer, mut backend) = (&plan.sublayers[index], CpuBackend::default());
    let mut loader = LayerLoader::of_tensors(&mut backend, plan, tensors);
    let router = loader.router(sublayer.mixture.as_ref().expect("a mixture"));
    let (router, norm) =
        router.ok().zip(loader.norm(sublayer.norm).ok()).ok_or(InferenceError::NotFinite)?;
    let [mut input, mut normed]: [CpuBuffer; 2] = Default::default();
    backend.write(x, plan.width(), &mut input);
    backend.norm(scope, &norm, &input, &mut normed)?;
    let routes =
        MixtureScratch::default().route(scope, &router, [input.matrix(), normed.matrix()])?;
    let normed = normed.values.to_vec();
    Ok((normed, routes))
}

/// Adds the outputs of one expert for its routes to `sums`. A mixture's output starts as zeros, and
/// gets those of the experts in ascending order.
///
/// # Errors
/// Fails if the throttle cancels the computation.
pub fn add_expert(
    scope: &mut PoolScope<'_>,
    (plan, tensors): (&Plan, &[StoredTensor]),
    (normed, routes): (&[f32], &[ExpertRoute]),
    sums: &mut [f32],
) -> Result<(), InferenceError> {
    let (x, sums) = (Matrix::new(normed, plan.width()), MatrixMut::new(sums, plan.width()));
    let weights = ExpertWeights::assemble(plan.decoder.features.extensions.mixture, tensors);
    Ok(MixtureScratch::default().add_outputs(
        scope,
        (|_| &weights, ExpertGate::of(plan)),
        (x, routes),
        sums,
    )?)
}

/// Returns the logits of hidden states. `tensors` holds the final norm and some rows of the head.
///
/// # Errors
/// Fails like [`sublayer`].
pub fn logits(
    scope: &mut PoolScope<'_>,
    (plan, tensors): (&Plan, Vec<(TensorId, StoredTensor)>),
    x: &[f32],
) -> Result<Vec<f32>, InferenceError> {
    let mut backend = CpuBackend::default();
    let head = LayerLoader::of_tensors(&mut backend, plan, tensors).head();
    let head = head.map_err(|_| InferenceError::NotFinite)?;
    let [mut input, mut normed, mut logits]: [CpuBuffer; 3] = Default::default();
    backend.write(x, plan.width(), &mut input);
    backend.norm(scope, &head.norm, &input, &mut normed)?;
    backend.linear(scope, &head.linear, &normed, &mut logits)?;
    head.cap.map_or(Ok(()), |cap| backend.soft_cap(scope, cap, &mut logits))?;
    Ok(backend.read([&logits])?[0].to_vec())
}

/// Returns the positions whose logits a valid request needs while it follows its draft.
#[must_use]
pub fn output_positions(request: GenerationRequest, context: usize) -> Range<usize> {
    let sequence = Sequence::new(RequestId(0), request, context);
    if sequence.finish.is_some() { 0..0 } else { sequence.outputs(sequence.input_length()) }
}

/// Scores and samples the tokens that follow the positions from `first` on, whose rows of `logits`
/// have `vocabulary` values. The request must have followed its draft up to there.
#[must_use]
pub fn sample(
    (request, context): (GenerationRequest, usize),
    first: usize,
    (logits, vocabulary): (&[f32], usize),
) -> Sampled {
    let (simd, mut scratch) = (InstructionSet::fastest(), SamplerScratch::default());
    let mut sequence = Sequence::new(RequestId(0), request, context);
    let (mut sampled, mut events) = (Sampled::default(), Vec::new());
    let failed =
        |reason| Sampled { finish: Some(FinishReason::Failed(reason)), ..Sampled::default() };
    let unscored = sequence.prompt_scores.take();
    sampled.prompt_scores.extend(unscored.filter(|_| first == 0).into_iter().flatten());
    for _ in sequence.prompt_length - 1..first {
        if let Err(reason) = sequence.skip(vocabulary) {
            return failed(reason);
        }
    }
    for (position, row) in (first..).zip(logits.chunks_exact(vocabulary)) {
        if position + 1 < sequence.prompt_length {
            let (id, top) = (sequence.tokens[position + 1], sequence.logprobs.unwrap_or(0));
            match ScoredToken::new(simd, row, id, top, &mut scratch.logits) {
                Ok(token) => sampled.prompt_scores.push(token),
                Err(error) => return failed(error.to_string()),
            }
        } else if sequence.finish.is_none() {
            sequence.generate(simd, row, &mut scratch);
        }
    }
    // A request that only scores its prompt must not end before the prompt does.
    if first + logits.len() / vocabulary + 1 >= sequence.prompt_length || sequence.finish.is_some()
    {
        sequence.report(&mut events);
    }
    for event in events {
        match event {
            EngineEvent::Token { token, .. } => sampled.tokens.push(token),
            EngineEvent::Finished { reason, .. } => sampled.finish = Some(reason),
            EngineEvent::Prompt { .. } => {}
        }
    }
    sampled
}
