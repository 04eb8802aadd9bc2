//! The handler of embeddings.

use crate::{
    embedding::{self, EmbeddingJob},
    error::{ApiError, ApiResult},
    http::{
        caller::Caller,
        registry::Computer,
        transport::{nonce, receive, respond},
    },
    remote,
    request::{embedding::EmbeddingRequest, fields::Fields},
};
use actix_web::{HttpResponse, web::Payload};
use serde_json::{Value, json};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

/// A valid request with the tokens of its texts.
pub(super) struct PreparedEmbedding {
    pub(super) texts: Vec<Vec<u32>>,
    request: EmbeddingRequest,
    computer: Computer<EmbeddingJob>,
}

pub(super) async fn embed(caller: Caller, payload: Payload) -> ApiResult<HttpResponse> {
    let (slot, body) = receive(&caller.tenant, payload).await?;
    let (slot, prepared) =
        caller.prepare(move |caller| Ok((slot, prepare(caller, Fields::parse(&body)?)?))).await?;
    let build = prepared.compute(&caller, slot, nonce()?).await?;
    respond(|| Ok(build())).await
}

pub(super) fn prepare(caller: &Caller, fields: Fields) -> ApiResult<PreparedEmbedding> {
    let mut request = EmbeddingRequest::read(fields)?;
    let model = caller.encoder(&request.model)?;
    let texts = model.frontend.prepare(&mut request)?;
    Ok(PreparedEmbedding { texts, request, computer: model.computer })
}

impl PreparedEmbedding {
    /// Computes the embeddings, and returns a function that builds the body of the response.
    pub(super) async fn compute(
        self,
        caller: &Caller,
        slot: OwnedSemaphorePermit,
        nonce: String,
    ) -> ApiResult<impl FnOnce() -> Value + Send + use<>> {
        let Self { texts, request, computer } = self;
        let tokens = texts.iter().map(Vec::len).sum();
        computer.check_available()?;
        let (mut charge, tenant) =
            (caller.charge(&request.model, tokens, std::iter::empty())?, caller.tenant.number);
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
                Some(format!("embd-{nonce}")),
            ),
        };
        let vectors = vectors.map_err(|error| charge.fail(error))?;
        charge.add_output(0);
        Ok(move || {
            let mut response = embedding::response(&request, tokens, &vectors);
            if let Some(id) = id {
                response["id"] = json!(id);
            }
            response
        })
    }
}
