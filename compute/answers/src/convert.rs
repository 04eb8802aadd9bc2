//! Conversions between the engine's requests and tokens and their wire forms.

use crate::text::PROCESS_FAILED;
use matrixai_inference::{FinishReason, GenerationRequest, InferenceError, Sampling, ScoredToken};
use matrixai_proto::v1;
use prost::Message as _;

/// Returns the wire form of a request, whose constraint `rules` describes.
#[must_use]
pub fn wire_request(
    request: &GenerationRequest,
    rules: Option<v1::TextRules>,
) -> v1::InferenceRequest {
    let sampling = &request.sampling;
    let mut logit_bias = token_values(&sampling.logit_bias);
    // The order of a JSON object's keys depends on the build, and a request's bytes must not.
    logit_bias.sort_by_key(|bias| (bias.id, bias.value.to_bits()));
    v1::InferenceRequest {
        position: 0,
        prompt: request.prompt.clone(),
        tokens_max: request.tokens_max,
        stop_ids: request.stop_ids.clone(),
        temperature: sampling.temperature,
        top_p: sampling.top_p,
        top_k: sampling.top_k,
        seed: sampling.seed,
        stream: sampling.stream,
        presence_penalty: sampling.presence_penalty,
        frequency_penalty: sampling.frequency_penalty,
        logit_bias,
        logprobs: request.logprobs.map(u32::from),
        scores_prompt: request.scores_prompt,
        rules,
        min_p: sampling.min_p,
        repetition_penalty: Some(sampling.repetition_penalty).filter(|factor| *factor != 1.0),
    }
}

/// Whether a request has fields that a worker before rules version 6 would ignore.
#[must_use]
pub fn needs_current_worker(wire: &v1::InferenceRequest) -> bool {
    wire.min_p != 0.0
        || wire.repetition_penalty.is_some()
        || wire.rules.as_ref().is_some_and(|rules| rules.reasoning != 0)
}

/// Returns the engine's form of a request, without its adapter and its constraint.
#[must_use]
pub fn engine_request(wire: &v1::InferenceRequest, draft: Vec<u32>) -> GenerationRequest {
    let sampling = Sampling {
        temperature: wire.temperature,
        top_p: wire.top_p,
        top_k: wire.top_k,
        min_p: wire.min_p,
        repetition_penalty: wire.repetition_penalty.unwrap_or(1.0),
        seed: wire.seed,
        stream: wire.stream,
        first_draw: 0,
        presence_penalty: wire.presence_penalty,
        frequency_penalty: wire.frequency_penalty,
        logit_bias: wire.logit_bias.iter().map(|bias| (bias.id, bias.value)).collect(),
    };
    GenerationRequest {
        prompt: wire.prompt.clone(),
        draft,
        tokens_max: wire.tokens_max,
        stop_ids: wire.stop_ids.clone(),
        sampling,
        logprobs: wire.logprobs.map(|top| u8::try_from(top).unwrap_or(u8::MAX)),
        scores_prompt: wire.scores_prompt,
        hashes_logits: true,
        ..GenerationRequest::default()
    }
}

#[must_use]
pub fn wire_token(token: &ScoredToken) -> v1::AnswerToken {
    v1::AnswerToken { id: token.id, logprob: token.logprob, top: token_values(&token.top) }
}

#[must_use]
pub fn scored_token(wire: &v1::AnswerToken) -> ScoredToken {
    let top = wire.top.iter().map(|entry| (entry.id, entry.value)).collect();
    ScoredToken { id: wire.id, logprob: wire.logprob, top }
}

fn token_values(pairs: &[(u32, f32)]) -> Vec<v1::TokenValue> {
    pairs.iter().map(|&(id, value)| v1::TokenValue { id, value }).collect()
}

/// Returns the last part of an answer that ends for this reason.
///
/// # Errors
/// Fails if the reason may not recur on another machine, so that there is no answer.
pub fn wire_end(reason: FinishReason) -> Result<v1::Answer, String> {
    let (end, error) = match reason {
        FinishReason::Stop => (v1::AnswerEnd::Stop, String::new()),
        FinishReason::Length => (v1::AnswerEnd::Length, String::new()),
        FinishReason::Diverged => (v1::AnswerEnd::Diverged, String::new()),
        // The tokens that a NaN reaches depend on how the input was divided into chunks.
        FinishReason::Failed(error)
            if error == PROCESS_FAILED || error == InferenceError::NotFinite.to_string() =>
        {
            return Err(error);
        }
        FinishReason::Failed(error) => (v1::AnswerEnd::Failed, error),
    };
    Ok(v1::Answer { end: end.into(), error, ..Default::default() })
}

/// Returns whether a request and its draft are small enough for a model's context.
#[must_use]
pub fn fits(wire: &v1::InferenceRequest, draft: &[u32], context: usize) -> bool {
    /// The maximum size of an encoded request in bytes, besides its prompt.
    const REQUEST_BYTES_MAX: usize = 1 << 20;
    let length = wire.prompt.len().saturating_add((wire.tokens_max as usize).max(draft.len()));
    length <= context && wire.encoded_len() <= REQUEST_BYTES_MAX + 5 * wire.prompt.len()
}

/// Returns the ids of an answer's tokens.
#[must_use]
pub fn token_ids(answer: &v1::Answer) -> Vec<u32> {
    answer.tokens.iter().map(|token| token.id).collect()
}

/// Appends the next part of an answer to its earlier parts.
pub fn append(answer: &mut v1::Answer, part: v1::Answer) {
    answer.prompt_scores.extend(part.prompt_scores);
    answer.tokens.extend(part.tokens);
    answer.embedding.extend(part.embedding);
    answer.error.push_str(&part.error);
    if part.end != 0 {
        answer.end = part.end;
    }
}

/// Returns the little-endian bytes of values.
#[must_use]
pub fn float_bytes(values: &[f32]) -> Vec<u8> {
    values.iter().flat_map(|value| value.to_le_bytes()).collect()
}

/// Reads little-endian values, or returns `None` if a value is incomplete.
#[must_use]
pub fn floats(bytes: &[u8]) -> Option<Vec<f32>> {
    let (values, rest) = bytes.as_chunks();
    rest.is_empty().then(|| values.iter().map(|value| f32::from_le_bytes(*value)).collect())
}
