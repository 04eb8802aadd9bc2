//! Turns OpenAI requests into sequences of tokens, and their answers into responses, without HTTP
//! and without an engine. Batches and their proofs use this, so a response is a pure function of
//! the model's text files, the request and the answers.

use crate::{
    embedding::{self, EncoderFrontend},
    error::{ApiError, ApiResult, excerpt},
    generation::{
        choice::ChoiceDecoder,
        frontend::{Frontend, RequestSummary},
        response::ResponseWriter,
        rules::FrontendRules,
    },
    request::{
        chat::ChatRequest, completion::CompletionRequest, embedding::EmbeddingRequest,
        fields::Fields, rerank::RerankRequest,
    },
    rerank,
};
use chrono::NaiveDateTime;
use matrixai_answers::{ModelShape, text::TextConstraints};
use matrixai_proto::v1;
use matrixai_texts::{
    FrontendVersion,
    encoder::EncoderTokenizer,
    tokenizer::{ModelTextFiles, ModelTokenizer},
};
use serde_json::Value;
use std::{fmt, sync::Arc};

pub use crate::request::batch::{CHAT_URL, COMPLETION_URL, EMBEDDING_URL, RERANK_URL};

/// The text processing of a model whose weights may be elsewhere.
#[derive(Clone)]
pub struct ModelFrontend(pub(crate) FrontendKind, FrontendVersion);

#[derive(Clone)]
pub(crate) enum FrontendKind {
    Decoder(Arc<Frontend>),
    Encoder(Arc<EncoderFrontend>),
}

/// A valid request, and the sequences whose answers it needs.
#[derive(Debug)]
pub struct PreparedRequest {
    pub sequences: Vec<v1::InferenceRequest>,
    responder: Responder,
}

#[derive(Debug)]
enum Responder {
    Generation(RequestSummary, Vec<ChoiceDecoder>),
    Embedding(EmbeddingRequest),
    Rerank(RerankRequest),
}

/// The values of a response that do not follow from its request and its answers.
#[derive(Debug, Clone)]
pub struct ResponseStamp {
    /// A unique text, from which the ids of the response and its tool calls are made.
    pub nonce: String,
    /// The time of the request, in seconds since 1970.
    pub created: i64,
    pub fingerprint: String,
}

impl ModelFrontend {
    /// Builds the text processing for prompts and answers of at most `context` tokens. A chat
    /// template sees the time `now`.
    ///
    /// # Errors
    /// Fails with a message for the user if the tokenizer's files are missing or unsupported.
    pub fn new(
        shape: &ModelShape,
        texts: &ModelTextFiles,
        context: usize,
        now: NaiveDateTime,
    ) -> Result<Self, String> {
        Self::at_version(shape, texts, context, now, FrontendVersion::CURRENT)
    }

    /// Works like [`Self::new`], for a batch that may have been created by an earlier release.
    ///
    /// # Errors
    /// Fails like [`Self::new`].
    pub fn at_version(
        shape: &ModelShape,
        texts: &ModelTextFiles,
        context: usize,
        now: NaiveDateTime,
        version: FrontendVersion,
    ) -> Result<Self, String> {
        let kind = match shape {
            ModelShape::Decoder(decoder) => ModelTokenizer::new(texts).map(|tokenizer| {
                let tokenizer = tokenizer.at_time(now).at_version(version).for_decoder(decoder);
                let frontend = Frontend::new(tokenizer, decoder.vocabulary, context);
                FrontendKind::Decoder(Arc::new(frontend))
            }),
            ModelShape::Encoder(config) => EncoderTokenizer::new(texts).map(|tokenizer| {
                FrontendKind::Encoder(Arc::new(EncoderFrontend::new(tokenizer, config)))
            }),
        };
        kind.map(|kind| Self(kind, version)).map_err(|error| error.to_string())
    }

    #[must_use]
    pub const fn version(&self) -> FrontendVersion {
        self.1
    }

    /// Returns the route that suits a plain prompt: a chat if the model has a chat template.
    #[must_use]
    pub fn default_url(&self) -> &'static str {
        match &self.0 {
            FrontendKind::Decoder(frontend) if frontend.tokenizer.has_template() => CHAT_URL,
            FrontendKind::Decoder(_) => COMPLETION_URL,
            FrontendKind::Encoder(frontend) => frontend.url(),
        }
    }

    /// Validates and tokenizes a request to the model `name`, whatever model its body names.
    /// `default_seed` is used if the request has no seed.
    ///
    /// # Errors
    /// Refuses what the same route of a server would refuse, and a request for a stream.
    pub fn prepare(
        &self,
        (url, body): (&str, &[u8]),
        name: &str,
        default_seed: u64,
    ) -> ApiResult<PreparedRequest> {
        let fields = Fields::parse_at(body, self.version())?.with("model", name);
        let prepared = match (&self.0, url) {
            (FrontendKind::Decoder(frontend), CHAT_URL) => {
                frontend.prepare_chat(ChatRequest::read(fields, default_seed)?, None)?
            }
            (FrontendKind::Decoder(frontend), COMPLETION_URL) => {
                frontend.prepare_completion(CompletionRequest::read(fields, default_seed)?, None)?
            }
            (FrontendKind::Encoder(frontend), _) if frontend.url() == RERANK_URL => {
                if url != RERANK_URL {
                    let message =
                        "This model is a reranker, and answers only requests to /v1/rerank.";
                    return Err(ApiError::of_param("invalid_url", "url", message));
                }
                let request = RerankRequest::read(fields)?;
                let sequences =
                    rerank::pairs(frontend, &request)?.into_iter().map(embedding::sequence);
                let responder = Responder::Rerank(request);
                return Ok(PreparedRequest { sequences: sequences.collect(), responder });
            }
            (FrontendKind::Encoder(frontend), EMBEDDING_URL) => {
                let mut request = EmbeddingRequest::read(fields)?;
                let sequences =
                    frontend.prepare(&mut request)?.into_iter().map(embedding::sequence);
                request.texts.clear();
                let responder = Responder::Embedding(request);
                return Ok(PreparedRequest { sequences: sequences.collect(), responder });
            }
            _ => {
                let message = format!("This model cannot answer requests to `{}`.", excerpt(url));
                return Err(ApiError::of_param("invalid_url", "url", message));
            }
        };
        prepared.summary.options.refuse_streaming()?;
        let (choices, summary) = prepared.into_sequences();
        let (sequences, decoders) = choices.into_iter().unzip();
        Ok(PreparedRequest { sequences, responder: Responder::Generation(summary, decoders) })
    }

    /// Returns the body of the response to a request, given an answer for each of its sequences.
    ///
    /// # Errors
    /// Fails if one of the answers has failed or is missing.
    pub fn respond(
        &self,
        request: &PreparedRequest,
        answers: &[&v1::Answer],
        stamp: ResponseStamp,
    ) -> ApiResult<Value> {
        if answers.len() != request.sequences.len() {
            return Err(ApiError::internal("its answers do not match its sequences"));
        }
        match (&self.0, &request.responder) {
            (FrontendKind::Decoder(frontend), Responder::Generation(summary, decoders)) => {
                let decode = |(decoder, answer): (&ChoiceDecoder, &&v1::Answer)| {
                    let mut decoder = decoder.fork();
                    decoder.push_part(&frontend.tokenizer, answer)?;
                    decoder.end_with(&frontend.tokenizer, answer, 0)
                };
                let choices =
                    decoders.iter().zip(answers).map(decode).collect::<ApiResult<Vec<_>>>()?;
                let (summary, tokenizer) = (summary.clone(), Arc::clone(&frontend.tokenizer));
                let mut writer =
                    ResponseWriter::new(summary, tokenizer, stamp.nonce, stamp.created);
                writer.fingerprint = Some(stamp.fingerprint);
                Ok(writer.whole(&choices))
            }
            (_, Responder::Embedding(embedded)) => {
                let vectors = answers.iter().map(|answer| embedding::vector(answer));
                let tokens = request.sequences.iter().map(|sequence| sequence.prompt.len()).sum();
                Ok(embedding::response(embedded, tokens, &vectors.collect::<ApiResult<Vec<_>>>()?))
            }
            (_, Responder::Rerank(ranked)) => {
                let outputs = answers.iter().map(|answer| embedding::vector(answer));
                let scores = rerank::scores(&outputs.collect::<ApiResult<Vec<_>>>()?)?;
                let tokens = request.sequences.iter().map(|sequence| sequence.prompt.len()).sum();
                Ok(rerank::response(ranked, tokens, &scores))
            }
            _ => Err(ApiError::internal("the request was prepared for another model")),
        }
    }
}

impl fmt::Debug for ModelFrontend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ModelFrontend")
    }
}

/// Builds the grammars and stop sequences of a decoder from the JSON object of its text files.
///
/// # Errors
/// Fails if the tokenizer's files are missing or unsupported.
pub fn text_constraints(texts: &[u8], vocabulary: u32) -> Result<Box<dyn TextConstraints>, String> {
    let texts: ModelTextFiles = serde_json::from_slice(texts).map_err(|error| error.to_string())?;
    let tokenizer = ModelTokenizer::new(&texts).map_err(|error| error.to_string())?;
    // Machines of all releases must find the same EOS tokens and stop at the same token, so they
    // keep the first version, whichever one has prepared the request.
    let tokenizer = tokenizer.at_version(FrontendVersion::V1);
    Ok(Box::new(FrontendRules(Arc::new(Frontend::new(tokenizer, vocabulary, usize::MAX)))))
}
