//! The computation of one answer in parts that are small enough for a referee (protocol.md §2.7).
//! Each part needs only a few tensors, and together they give the engine's bits.

pub use crate::{
    encoder::{encoder_part, encoder_score, pool},
    encoder_host::distinct_word_ids,
    experts::ExpertRoute,
};

use crate::{
    backend::{AdapterId, Backend, SequenceChunk},
    cpu::{CpuBackend, CpuBuffer},
    error::InferenceError,
    experts::MixtureScratch,
    forward::Network,
    layers::LayerLoader,
    logits::ScoredToken,
    request::{EngineEvent, FinishReason, GenerationRequest, RequestId},
    sampling::SamplerScratch,
    sequence::Sequence,
};
use matrixai_kernels::exact::{InstructionSet, Matrix, MatrixMut, PAGE_TOKENS, PoolScope};
use matrixai_model::{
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

/// Runs a sublayer on the hidden states of a sequence's first tokens, or for a feed-forward
/// sublayer on any rows. Returns what [`crate::Model::hidden_states`] does.
///
/// # Errors
/// Fails if a norm or a bias is not finite, or the throttle cancels the computation.
pub fn sublayer(
    scope: &mut PoolScope<'_>,
    (plan, tensors): (&Plan, Vec<(TensorId, StoredTensor)>),
    index: usize,
    x: &[f32],
) -> Result<[Vec<f32>; 2], InferenceError> {
    let loaded = Network::of_sublayer(CpuBackend::default(), plan, tensors, index);
    let mut network = loaded.map_err(|_| InferenceError::NotFinite)?;
    let tokens = &vec![0; x.len() / plan.width()];
    let pages = &Vec::from_iter(0..tokens.len().div_ceil(PAGE_TOKENS));
    let chunk =
        SequenceChunk { tokens, position: 0, pages, adapter: Some(AdapterId(0)), outputs: 0 };
    network.forward(scope, &[chunk], Some(x))?;
    Ok(network.hidden_states()?.map(<[f32]>::to_vec))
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
    let router =
        tensors.iter().find(|(id, _)| sublayer.mixture.as_ref().is_some_and(|of| of.router == *id));
    let (router, settings) = router
        .map(|(_, router)| router.clone())
        .zip(plan.decoder.features.experts)
        .expect("a mixture");
    let norm = LayerLoader::of_tensors(&mut backend, plan, tensors).norm(sublayer.norm);
    let [mut input, mut normed]: [CpuBuffer; 2] = Default::default();
    backend.write(x, plan.width(), &mut input);
    backend.norm(scope, &norm.map_err(|_| InferenceError::NotFinite)?, &input, &mut normed)?;
    let normed = backend.read([&normed])?[0].to_vec();
    let routes = MixtureScratch::default().route(
        scope,
        (&router, settings),
        Matrix::new(&normed, plan.width()),
    )?;
    Ok((normed, routes))
}

/// Adds the outputs of one expert for its routes to `sums`. A mixture's output starts as zeros, and
/// gets those of the experts in ascending order.
///
/// # Errors
/// Fails if the throttle cancels the computation.
pub fn add_expert(
    scope: &mut PoolScope<'_>,
    (plan, matrices): (&Plan, &[StoredTensor; 3]),
    (normed, routes): (&[f32], &[ExpertRoute]),
    sums: &mut [f32],
) -> Result<(), InferenceError> {
    let (x, sums) = (Matrix::new(normed, plan.width()), MatrixMut::new(sums, plan.width()));
    Ok(MixtureScratch::default().add_outputs(
        scope,
        (|_| matrices, plan.activation()),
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
