//! Embeddings: the preparation of a request, the loop that drives an encoder, and the response.

use crate::{
    error::{ApiError, ApiResult},
    limits::PROMPT_BYTES_PER_TOKEN_MAX,
    request::{
        batch::{EMBEDDING_URL, RERANK_URL},
        embedding::EmbeddingRequest,
    },
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use matrixai_inference::Encoder;
use matrixai_kernels::{Unthrottled, exact::ThreadPool};
use matrixai_model::encoder::EncoderConfig;
use matrixai_proto::v1;
use matrixai_texts::encoder::EncoderTokenizer;
use serde_json::{Value, json};
use std::{collections::VecDeque, sync::mpsc::Receiver};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

/// The number of texts that one request embeds before the next request has its turn.
const BATCH_TEXTS: usize = 32;

/// The text processing of one encoder.
pub(crate) struct EncoderFrontend {
    pub(crate) tokenizer: EncoderTokenizer,
    pub(crate) config: EncoderConfig,
    /// The maximum number of tokens of a text.
    pub(crate) context: usize,
    /// The number of dimensions of an embedding in a response.
    width: u32,
}

pub(crate) struct EmbeddingJob {
    pub(crate) texts: Vec<Vec<u32>>,
    pub(crate) tenant: u64,
    pub(crate) reply: oneshot::Sender<ApiResult<Vec<Vec<f32>>>>,
    /// The request's slot in the queue.
    pub(crate) slot: OwnedSemaphorePermit,
}

impl EncoderFrontend {
    pub(crate) fn new(tokenizer: EncoderTokenizer, config: &EncoderConfig) -> Self {
        let width = tokenizer.truncated_dimensions().unwrap_or(u32::MAX).min(config.width);
        Self { tokenizer, config: config.clone(), context: config.sequence_max as usize, width }
    }

    /// Returns the only route that the model serves.
    pub(crate) const fn url(&self) -> &'static str {
        if self.config.features.head.is_some() { RERANK_URL } else { EMBEDDING_URL }
    }

    /// Tokenizes the texts of a request, and sets its dimensions. A text that is too long is refused
    /// rather than truncated.
    pub(crate) fn prepare(&self, request: &mut EmbeddingRequest) -> ApiResult<Vec<Vec<u32>>> {
        if *request.dimensions.get_or_insert(self.width) != self.width {
            let message = format!("This model supports `dimensions` only as {}.", self.width);
            return Err(ApiError::of_param("unsupported_value", "dimensions", message));
        }
        let encode = |(index, text): (usize, &String)| {
            let too_long = |size: usize, unit: &str| {
                let excess = format!("but input {index} has {size} {unit}. Split it");
                ApiError::context_exceeded("input", self.context, excess)
            };
            if text.len() > self.context * PROMPT_BYTES_PER_TOKEN_MAX {
                return Err(too_long(text.len(), "bytes"));
            }
            match self.tokenizer.encode(text) {
                Ok(ids) if ids.len() > self.context => Err(too_long(ids.len(), "tokens")),
                Ok(ids) => Ok(ids),
                Err(error) => {
                    Err(ApiError::invalid("input", format!("cannot be tokenized: {error}")))
                }
            }
        };
        request.texts.iter().enumerate().map(encode).collect()
    }
}

/// Runs jobs until the channel is closed and all of them have ended. The tenants and their jobs take turns, so that a
/// single query does not wait for a large collection of documents.
pub(crate) fn run(
    mut encoder: Encoder,
    mut thread_pool: ThreadPool,
    jobs: &Receiver<EmbeddingJob>,
) {
    let mut active: VecDeque<(EmbeddingJob, Vec<Vec<f32>>)> = VecDeque::new();
    let mut served = 0;
    loop {
        active.extend(jobs.try_iter().map(|job| (job, Vec::new())));
        active.make_contiguous().sort_by_key(|(job, _)| job.tenant == served);
        let next = active.pop_front().or_else(|| Some((jobs.recv().ok()?, Vec::new())));
        let Some((job, mut vectors)) = next else { return };
        served = job.tenant;
        if job.reply.is_closed() {
            continue;
        }
        let batch = &job.texts[vectors.len()..job.texts.len().min(vectors.len() + BATCH_TEXTS)];
        let embedded = encoder.embed(&mut thread_pool.scope(&mut Unthrottled), batch);
        let embedded = embedded.map(|batch| vectors.extend(batch)).map_err(ApiError::internal);
        if embedded.is_ok() && vectors.len() < job.texts.len() {
            active.push_back((job, vectors));
        } else {
            drop(job.slot);
            // Sending fails only if the client has disconnected.
            let _ = job.reply.send(embedded.map(|()| vectors));
        }
    }
}

/// Returns the request to another machine for the embedding of a text.
pub(crate) fn sequence(prompt: Vec<u32>) -> v1::InferenceRequest {
    v1::InferenceRequest { prompt, ..v1::InferenceRequest::default() }
}

/// Returns the embedding in an answer from another machine.
pub(crate) fn vector(answer: &v1::Answer) -> ApiResult<Vec<f32>> {
    match answer.end() {
        v1::AnswerEnd::Stop => Ok(answer.embedding.clone()),
        _ => Err(ApiError::internal(&answer.error)),
    }
}

/// Returns the response with the embeddings of a request whose texts have `tokens` tokens in all.
pub(crate) fn response(request: &EmbeddingRequest, tokens: usize, vectors: &[Vec<f32>]) -> Value {
    let data = vectors.iter().enumerate().map(|(index, vector)| {
        // As in `sentence-transformers`, a truncated embedding is not normalised again.
        let kept = request.dimensions.and_then(|dimensions| vector.get(..dimensions as usize));
        let vector = kept.unwrap_or(vector);
        let embedding = if request.is_base64 {
            let bytes: Vec<u8> = vector.iter().flat_map(|number| number.to_le_bytes()).collect();
            json!(BASE64_STANDARD.encode(bytes))
        } else {
            json!(vector)
        };
        json!({ "object": "embedding", "index": index, "embedding": embedding })
    });
    json!({
        "object": "list",
        "data": data.collect::<Value>(),
        "model": request.model,
        "usage": { "prompt_tokens": tokens, "total_tokens": tokens },
    })
}
