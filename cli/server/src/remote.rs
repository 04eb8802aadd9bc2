//! A model whose sequences are answered elsewhere, such as on rented machines.

use crate::{
    embedding,
    error::{ApiError, ApiResult, excerpt},
    generation::choice::{ChoiceDecoder, ChoiceDelta},
};
use futures::future::try_join_all;
use matrixai_answers::convert::{append, needs_current_worker};
use matrixai_proto::v1;
use matrixai_texts::tokenizer::ModelTokenizer;
use serde_json::Value;
use tokio::sync::mpsc;

/// The time after which a client should try again if no machine was available.
const UNAVAILABLE_RETRY_SECONDS: u32 = 10;

/// The means to have sequences answered.
pub trait RemoteModel: Send + Sync {
    /// Starts a sequence of the response with this nonce. Dropping the receiver cancels it.
    fn submit(
        &self,
        nonce: &str,
        tenant: u64,
        request: v1::InferenceRequest,
    ) -> mpsc::UnboundedReceiver<RemoteEvent>;

    /// Returns the reason why no sequence can start for now, such as a budget that is spent.
    fn refusal(&self) -> Option<ApiError> {
        None
    }

    /// Whether a machine may have a worker that lacks the newer fields of a request.
    fn may_have_older_workers(&self) -> bool {
        false
    }

    /// Returns the signed receipts of a recent response's sequences, if it is this tenant's.
    fn receipt(&self, nonce: &str, tenant: u64) -> Option<Value>;
}

/// The progress of a sequence.
#[derive(Debug, Clone)]
pub enum RemoteEvent {
    /// The next part of the answer.
    Part(v1::Answer),
    /// The answer is complete and signed. The value is the number of cached prompt tokens.
    Done(u32),
    /// The sequence will get no answer, for this reason.
    Failed(String),
    /// No machine could be had for the sequence, for this reason. A later attempt may succeed.
    Unavailable(String),
}

/// Refuses a sequence that the model's machines might answer differently than it asks.
pub(crate) fn check_supported(
    model: &dyn RemoteModel,
    request: &v1::InferenceRequest,
) -> ApiResult<()> {
    if model.may_have_older_workers() && needs_current_worker(request) {
        let query = matrixai_platform::console::quote(r#"disputes == "yes""#);
        let message = format!(
            "This model's machines may have older workers, which lack `min_p`, `repetition_penalty`, and \
             schemas or stop sequences after reasoning. Start the server with --where {query}."
        );
        return Err(ApiError::of_param("unsupported_model", "model", message));
    }
    Ok(())
}

/// Generates the choices of a request, and sends their deltas until one fails or the receiver is
/// gone.
pub(crate) async fn generate(
    (model, tokenizer): (&dyn RemoteModel, &ModelTokenizer),
    (nonce, tenant): (&str, u64),
    choices: Vec<(v1::InferenceRequest, ChoiceDecoder)>,
    deltas: &mpsc::Sender<ApiResult<ChoiceDelta>>,
) {
    // The channel's last place is reserved for the error that explains the cancellation.
    let send = |delta| match deltas.capacity() {
        0 | 1 => Err(ApiError::stream_not_read()),
        _ => deltas.try_send(Ok(delta)).map_err(ApiError::internal),
    };
    let choice = async |(request, mut decoder): (v1::InferenceRequest, ChoiceDecoder)| {
        let (mut events, mut end) = (model.submit(nonce, tenant, request), v1::Answer::default());
        loop {
            match next(model, &mut events).await? {
                Ok(part) => {
                    decoder.push_part(tokenizer, &part)?;
                    if part.end() != v1::AnswerEnd::None {
                        end = part;
                    }
                    let delta = decoder.take_delta();
                    if !delta.is_empty() {
                        send(delta)?;
                    }
                }
                Err(cached) => {
                    return send(decoder.end_with(tokenizer, &end, cached as usize)?);
                }
            }
        }
    };
    let all = async {
        send(ChoiceDelta::default())?;
        try_join_all(choices.into_iter().map(choice)).await
    };
    tokio::select! {
        // Sending fails only if the client has left.
        ended = all => drop(ended.map_err(|error| deltas.try_send(Err(error)).ok())),
        // The sequences are dropped even while they wait, so that no machine computes an answer
        // for a client that has left, or that has sent its request again.
        () = deltas.closed() => {}
    }
}

/// Returns the embeddings of texts.
pub(crate) async fn embed(
    model: &dyn RemoteModel,
    (nonce, tenant): (&str, u64),
    texts: Vec<Vec<u32>>,
) -> ApiResult<Vec<Vec<f32>>> {
    let one = async |text| {
        let mut events = model.submit(nonce, tenant, embedding::sequence(text));
        let mut answer = v1::Answer::default();
        while let Ok(part) = next(model, &mut events).await? {
            append(&mut answer, part);
        }
        embedding::vector(&answer)
    };
    try_join_all(texts.into_iter().map(one)).await
}

/// Waits for the next part of an answer, or at its end for the number of cached tokens.
async fn next(
    model: &dyn RemoteModel,
    events: &mut mpsc::UnboundedReceiver<RemoteEvent>,
) -> ApiResult<Result<v1::Answer, u32>> {
    let failed = |reason| {
        ApiError::new(503, "model_unavailable", format!("The request failed: {}.", excerpt(reason)))
    };
    match events.recv().await.ok_or_else(ApiError::model_stopped)? {
        RemoteEvent::Part(part) => Ok(Ok(part)),
        RemoteEvent::Done(cached_tokens) => Ok(Err(cached_tokens)),
        RemoteEvent::Failed(reason) => Err(failed(reason)),
        RemoteEvent::Unavailable(reason) => Err(model
            .refusal()
            .unwrap_or_else(|| failed(reason).retry_after(UNAVAILABLE_RETRY_SECONDS))),
    }
}
