//! The handlers of embeddings and reranking, which differ only in their requests and responses.

use crate::{
    embedding::{self, EmbeddingJob},
    error::{ApiError, ApiResult},
    http::{
        caller::Caller,
        registry::Computer,
        transport::{nonce, receive, respond},
    },
    remote,
    request::{
        batch::{EMBEDDING_URL, RERANK_URL},
        embedding::EmbeddingRequest,
        fields::Fields,
        rerank::RerankRequest,
    },
    rerank,
};
use actix_web::{HttpResponse, web::Payload};
use serde_json::{Value, json};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

/// A valid request with the tokens of its texts or pairs.
pub(super) struct PreparedEmbedding {
    pub(super) texts: Vec<Vec<u32>>,
    request: EncoderRequest,
    computer: Computer<EmbeddingJob>,
}

enum EncoderRequest {
    Embedding(EmbeddingRequest),
    Rerank(RerankRequest),
}

pub(super) async fn embed(caller: Caller, payload: Payload) -> ApiResult<HttpResponse> {
    answer(caller, payload, prepare).await
}

pub(super) async fn rank(caller: Caller, payload: Payload) -> ApiResult<HttpResponse> {
    answer(caller, payload, prepare_rerank).await
}

async fn answer(
    caller: Caller,
    payload: Payload,
    prepare: fn(&Caller, Fields) -> ApiResult<PreparedEmbedding>,
) -> ApiResult<HttpResponse> {
    let (slot, body) = receive(&caller.tenant, payload).await?;
    let (slot, prepared) =
        caller.prepare(move |caller| Ok((slot, prepare(caller, Fields::parse(&body)?)?))).await?;
    let build = prepared.compute(&caller, slot, nonce()?).await?;
    respond(|| Ok(build())).await
}

pub(super) fn prepare(caller: &Caller, fields: Fields) -> ApiResult<PreparedEmbedding> {
    let mut request = EmbeddingRequest::read(fields)?;
    let model = caller.encoder(&request.model, EMBEDDING_URL)?;
    let texts = model.frontend.prepare(&mut request)?;
    let request = EncoderRequest::Embedding(request);
    Ok(PreparedEmbedding { texts, request, computer: model.computer })
}

/// Prepares a rerank request. As in vLLM and llama.cpp, it does not have to name a model.
pub(super) fn prepare_rerank(caller: &Caller, mut fields: Fields) -> ApiResult<PreparedEmbedding> {
    let default = || caller.default_model(RERANK_URL).map_err(|of| of.renamed("endpoint", "model"));
    let name = fields.string("model")?.map_or_else(default, Ok)?;
    let request = RerankRequest::read(fields.with("model", &name))?;
    let model = caller.encoder(&name, RERANK_URL)?;
    let texts = rerank::pairs(&model.frontend, &request)?;
    let request = EncoderRequest::Rerank(request);
    Ok(PreparedEmbedding { texts, request, computer: model.computer })
}

impl PreparedEmbedding {
    /// Computes the embeddings or scores, and returns a function that builds the body of the response.
    pub(super) async fn compute(
        self,
        caller: &Caller,
        slot: OwnedSemaphorePermit,
        nonce: String,
    ) -> ApiResult<impl FnOnce() -> Value + Send + use<>> {
        let Self { texts, request, computer } = self;
        let tokens = texts.iter().map(Vec::len).sum();
        let (name, id_prefix) = match &request {
            EncoderRequest::Embedding(request) => (&request.model, "embd"),
            EncoderRequest::Rerank(request) => (&request.model, "rerank"),
        };
        computer.check_available()?;
        let (mut charge, tenant) =
            (caller.charge(name, tokens, std::iter::empty())?, caller.tenant.number);
        let (vectors, id) = match computer {
            Computer::Local(jobs) => {
                let (reply, vectors) = oneshot::channel();
                // A job that is not accepted is dropped, which closes the reply's channel.
                jobs.send(EmbeddingJob { texts, tenant, reply, slot }).ok();
                (vectors.await.unwrap_or_else(|_| Err(ApiError::model_stopped())), None)
            }
            // OpenAI's response has no id, but a client needs one to request the receipts.
            Computer::Remote(model) => (
                remote::embed(&*model, (&nonce, tenant), texts).await,
                Some(format!("{id_prefix}-{nonce}")),
            ),
        };
        let vectors = vectors.map_err(|error| charge.fail(error))?;
        let scores = match request {
            EncoderRequest::Embedding(_) => Vec::new(),
            EncoderRequest::Rerank(_) => {
                rerank::scores(&vectors).map_err(|error| charge.fail(error))?
            }
        };
        charge.add_output(0);
        Ok(move || {
            let mut response = match &request {
                EncoderRequest::Embedding(request) => {
                    embedding::response(request, tokens, &vectors)
                }
                EncoderRequest::Rerank(request) => rerank::response(request, tokens, &scores),
            };
            if let Some(id) = id {
                response["id"] = json!(id);
            }
            response
        })
    }
}
