//! The handler of embeddings.

use crate::{
    embedding::{self, EmbeddingJob},
    error::{ApiError, ApiResult},
    http::{
        registry::{Computer, Registry},
        transport::{nonce, offload, receive, respond},
    },
    remote,
    request::{embedding::EmbeddingRequest, fields::Fields},
};
use actix_web::{
    HttpResponse,
    web::{Data, Payload},
};
use serde_json::{Value, json};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

/// A valid request with the tokens of its texts.
pub(super) struct PreparedEmbedding {
    pub(super) texts: Vec<Vec<u32>>,
    request: EmbeddingRequest,
    computer: Computer<EmbeddingJob>,
}

pub(super) async fn embed(registry: Data<Registry>, payload: Payload) -> ApiResult<HttpResponse> {
    let (slot, body) = receive(&registry, payload).await?;
    let (slot, prepared) =
        offload(move || Ok((slot, prepare(&registry, Fields::parse(&body)?)?))).await?;
    let build = prepared.compute(slot, nonce()?).await?;
    respond(|| Ok(build())).await
}

pub(super) fn prepare(registry: &Registry, fields: Fields) -> ApiResult<PreparedEmbedding> {
    let mut request = EmbeddingRequest::read(fields)?;
    let model = registry.encoder(&request.model)?;
    let texts = model.frontend.prepare(&mut request)?;
    Ok(PreparedEmbedding { texts, request, computer: model.computer.clone() })
}

impl PreparedEmbedding {
    /// Computes the embeddings, and returns a function that builds the body of the response.
    pub(super) async fn compute(
        self,
        slot: OwnedSemaphorePermit,
        nonce: String,
    ) -> ApiResult<impl FnOnce() -> Value + Send> {
        let Self { texts, request, computer } = self;
        let tokens = texts.iter().map(Vec::len).sum();
        let (vectors, id) = match computer {
            Computer::Local(jobs) => {
                let (reply, vectors) = oneshot::channel();
                jobs.send(EmbeddingJob { texts, reply, slot })
                    .map_err(|_| ApiError::model_stopped())?;
                (vectors.await.map_err(|_| ApiError::model_stopped())??, None)
            }
            // OpenAI's response has no id, but a client needs one to request the receipts.
            Computer::Remote(model) => {
                (remote::embed(&*model, &nonce, texts).await?, Some(format!("embd-{nonce}")))
            }
        };
        Ok(move || {
            let mut response = embedding::response(&request, tokens, &vectors);
            if let Some(id) = id {
                response["id"] = json!(id);
            }
            response
        })
    }
}
