//! The handlers of chat completions and text completions, with and without streaming.

use crate::{
    error::{ApiError, ApiResult},
    generation::{
        choice::ChoiceDelta, driver::GenerationJob, frontend::PreparedGeneration,
        response::ResponseWriter,
    },
    http::{
        fingerprint::PendingFingerprint,
        registry::{Computer, DecoderHandle, Registry},
        transport::{nonce, now, offload, random, receive, respond},
    },
    limits::{KEEP_ALIVE_INTERVAL, UNREAD_CHUNKS_MAX},
    remote,
    request::{chat::ChatRequest, completion::CompletionRequest, fields::Fields},
};
use actix_web::{
    HttpResponse,
    http::header,
    web::{Bytes, Data, Payload},
};
use futures::{Stream, StreamExt, stream};
use serde_json::Value;
use std::{convert::Infallible, time::Duration};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    time::timeout,
};

/// Parses and prepares the request of one route, with a seed for the case that it has none.
type Prepare = fn(&Registry, Fields, u64) -> ApiResult<(DecoderHandle, PreparedGeneration)>;

/// A request that the engine has accepted. Dropping it cancels the request, which is how a client
/// that disconnects frees its slot.
pub(super) struct Running {
    deltas: mpsc::Receiver<ApiResult<ChoiceDelta>>,
    choices: usize,
    writer: ResponseWriter,
    fingerprint: PendingFingerprint,
}

pub(super) async fn chat(registry: Data<Registry>, payload: Payload) -> ApiResult<HttpResponse> {
    generate(registry, payload, prepare_chat).await
}

pub(super) async fn complete(
    registry: Data<Registry>,
    payload: Payload,
) -> ApiResult<HttpResponse> {
    generate(registry, payload, prepare_completion).await
}

pub(super) fn prepare_chat(
    registry: &Registry,
    fields: Fields,
    seed: u64,
) -> ApiResult<(DecoderHandle, PreparedGeneration)> {
    let request = ChatRequest::read(fields, seed)?;
    let model = registry.decoder(&request.options.model)?;
    Ok((model.clone(), model.frontend.prepare_chat(request, model.adapter)?))
}

pub(super) fn prepare_completion(
    registry: &Registry,
    fields: Fields,
    seed: u64,
) -> ApiResult<(DecoderHandle, PreparedGeneration)> {
    let request = CompletionRequest::read(fields, seed)?;
    let model = registry.decoder(&request.options.model)?;
    Ok((model.clone(), model.frontend.prepare_completion(request, model.adapter)?))
}

async fn generate(
    registry: Data<Registry>,
    payload: Payload,
    prepare: Prepare,
) -> ApiResult<HttpResponse> {
    let (slot, body) = receive(&registry, payload).await?;
    let seed = u64::from_le_bytes(random()?);
    // The slot travels with the work, which continues even if the client disconnects meanwhile.
    let (slot, (model, prepared)) =
        offload(move || Ok((slot, prepare(&registry, Fields::parse(&body)?, seed)?))).await?;
    let streams = prepared.summary.options.streams;
    let running = Running::start((model, prepared), slot, nonce()?).await?;
    if streams {
        return Ok(running.stream());
    }
    let build = running.collect().await?;
    respond(|| Ok(build())).await
}

impl Running {
    /// Passes a request to its model, which frees the slot when the last choice has ended.
    pub(super) async fn start(
        (model, prepared): (DecoderHandle, PreparedGeneration),
        slot: OwnedSemaphorePermit,
        nonce: String,
    ) -> ApiResult<Self> {
        let (streams, choices) = (prepared.summary.options.streams, prepared.summary.choices);
        // Without streaming, the handler itself takes each delta at once, whatever the client does.
        let capacity = if streams { UNREAD_CHUNKS_MAX } else { Semaphore::MAX_PERMITS };
        let (sender, deltas) = mpsc::channel(capacity);
        let tokenizer = model.frontend.tokenizer.clone();
        let summary = match model.computer {
            Computer::Local(jobs) => {
                let job = GenerationJob { choices: prepared.choices, deltas: sender, slot };
                jobs.send(job).map_err(|_| ApiError::model_stopped())?;
                prepared.summary
            }
            Computer::Remote(model) => {
                let (choices, summary) = prepared.into_sequences();
                let (tokenizer, nonce) = (tokenizer.clone(), nonce.clone());
                actix_web::rt::spawn(async move {
                    remote::generate((&*model, &tokenizer), &nonce, choices, &sender).await;
                    drop(slot);
                });
                summary
            }
        };
        let writer = ResponseWriter::new(summary, tokenizer, nonce, now());
        let mut running = Self { deltas, choices, writer, fingerprint: model.fingerprint };
        // The status is sent only after the engine's confirmation, so that its refusal is an HTTP
        // error.
        running.next_delta().await?;
        Ok(running)
    }

    async fn next_delta(&mut self) -> ApiResult<ChoiceDelta> {
        self.deltas.recv().await.unwrap_or_else(|| Err(ApiError::model_stopped()))
    }

    /// Waits for all choices, and returns a function that builds the body of the response.
    pub(super) async fn collect(mut self) -> ApiResult<impl FnOnce() -> Value + Send> {
        let (mut choices, mut unfinished) =
            (vec![ChoiceDelta::default(); self.choices], self.choices);
        while unfinished > 0 {
            let delta = self.next_delta().await?;
            unfinished -= usize::from(delta.end.is_some());
            choices[delta.index].append(delta);
        }
        self.writer.fingerprint = self.fingerprint.wait().await;
        Ok(move || self.writer.whole(&choices))
    }

    /// Returns a response of server-sent events.
    fn stream(mut self) -> HttpResponse {
        self.writer.fingerprint = self.fingerprint.get();
        // An empty piece would end the body, and a text completion has no opening chunks.
        let first = Some(events(&self.writer.first_chunks())).filter(|text| !text.is_empty());
        let rest = stream::unfold(Some(self), |running| async {
            let mut running = running?;
            Some(match running.next_chunks().await {
                Ok(chunks) if running.writer.is_complete() => {
                    (events(&chunks) + "data: [DONE]\n\n", None)
                }
                Ok(chunks) => (events(&chunks), Some(running)),
                Err(error) => (events(&[error.to_json()]), None),
            })
        });
        let body = stream::iter(first).chain(with_keep_alive(rest, KEEP_ALIVE_INTERVAL));
        HttpResponse::Ok()
            .content_type("text/event-stream")
            .insert_header((header::CACHE_CONTROL, "no-cache"))
            // nginx buffers a proxied response without this header.
            .insert_header(("x-accel-buffering", "no"))
            .streaming(body.map(|text| Ok::<_, Infallible>(Bytes::from(text))))
    }

    async fn next_chunks(&mut self) -> ApiResult<Vec<Value>> {
        let delta = self.next_delta().await?;
        self.writer.fingerprint = match delta.end {
            Some(_) => self.fingerprint.wait().await,
            None => self.fingerprint.get(),
        };
        Ok(self.writer.chunks(&delta))
    }
}

/// Adds a comment to a stream of events whenever it has been silent for `interval`. Proxies close a
/// silent connection, and no event is sent while a prompt is computed or a call is withheld.
fn with_keep_alive(
    events: impl Stream<Item = String>,
    interval: Duration,
) -> impl Stream<Item = String> {
    stream::unfold(Box::pin(events), move |mut events| async move {
        let next = timeout(interval, events.next()).await;
        Some((next.unwrap_or_else(|_| Some(": keep-alive\n\n".to_owned()))?, events))
    })
}

fn events(chunks: &[Value]) -> String {
    chunks.iter().flat_map(|chunk| ["data: ".to_owned(), format!("{chunk}\n\n")]).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use actix_web::rt::System;
    use std::pin::pin;
    use tokio::sync::oneshot;

    #[test]
    fn a_silent_stream_gets_comments_and_loses_no_event() {
        System::new().block_on(async {
            let (sender, event) = oneshot::channel::<String>();
            let events = stream::once(async { event.await.unwrap() });
            let mut body = pin!(with_keep_alive(events, Duration::from_millis(1)));
            for _ in 0..2 {
                assert_eq!(body.next().await.unwrap(), ": keep-alive\n\n");
            }
            sender.send("data: 1\n\n".to_owned()).unwrap();
            assert_eq!(body.collect::<Vec<_>>().await, ["data: 1\n\n"]);
        });
    }
}
