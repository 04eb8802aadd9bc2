//! The handlers of chat completions and text completions, with and without streaming.

use crate::{
    error::{ApiError, ApiResult},
    generation::{
        choice::ChoiceDelta,
        driver::GenerationJob,
        frontend::{PreparedGeneration, RequestSummary},
        response::{ApiWriter, ResponseWriter},
    },
    http::{
        caller::Caller,
        fingerprint::PendingFingerprint,
        registry::{Computer, DecoderHandle},
        transport::{nonce, now, random, receive, respond},
    },
    limits::{KEEP_ALIVE_INTERVAL, UNREAD_CHUNKS_MAX},
    metering::Charge,
    remote,
    request::{chat::ChatRequest, completion::CompletionRequest, fields::Fields},
};
use actix_web::{
    HttpResponse,
    http::header,
    web::{Bytes, Payload},
};
use futures::{StreamExt, stream};
use matrixai_texts::tokenizer::ModelTokenizer;
use serde_json::Value;
use std::{convert::Infallible, future::ready, mem::replace, sync::Arc, time::Duration};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    time::{Instant, timeout_at},
};

/// Parses and prepares the request of one route, with a seed for the case that it has none.
type Prepare = fn(&Caller, Fields, u64) -> ApiResult<(DecoderHandle, PreparedGeneration)>;

/// A request that the engine has accepted. Dropping it cancels the request, which is how a client
/// that disconnects frees its slot.
pub(super) struct Running<W> {
    deltas: mpsc::Receiver<ApiResult<ChoiceDelta>>,
    /// The number of choices that have not ended.
    unfinished: usize,
    /// The number of tokens of each choice that have been charged.
    charged: Vec<usize>,
    charge: Charge,
    streams: bool,
    writer: W,
    fingerprint: PendingFingerprint,
}

pub(super) async fn chat(caller: Caller, payload: Payload) -> ApiResult<HttpResponse> {
    generate(caller, payload, prepare_chat).await
}

pub(super) async fn complete(caller: Caller, payload: Payload) -> ApiResult<HttpResponse> {
    generate(caller, payload, prepare_completion).await
}

pub(super) fn prepare_chat(
    caller: &Caller,
    fields: Fields,
    seed: u64,
) -> ApiResult<(DecoderHandle, PreparedGeneration)> {
    prepare_read_chat(caller, ChatRequest::read(fields, seed)?)
}

pub(super) fn prepare_read_chat(
    caller: &Caller,
    request: ChatRequest,
) -> ApiResult<(DecoderHandle, PreparedGeneration)> {
    let model = caller.decoder(&request.options.model)?;
    Ok((model.clone(), model.frontend.prepare_chat(request, model.adapter)?))
}

pub(super) fn prepare_completion(
    caller: &Caller,
    fields: Fields,
    seed: u64,
) -> ApiResult<(DecoderHandle, PreparedGeneration)> {
    let request = CompletionRequest::read(fields, seed)?;
    let model = caller.decoder(&request.options.model)?;
    Ok((model.clone(), model.frontend.prepare_completion(request, model.adapter)?))
}

async fn generate(caller: Caller, payload: Payload, prepare: Prepare) -> ApiResult<HttpResponse> {
    let (slot, prepared) = prepare_body(&caller, payload, prepare).await?;
    Running::start(&caller, prepared, slot, nonce()?, ResponseWriter::new).await?.respond().await
}

/// Admits a request, and passes its body to `prepare`, with a seed for the case that it has none.
pub(super) async fn prepare_body<T: Send + 'static>(
    caller: &Caller,
    payload: Payload,
    prepare: impl FnOnce(&Caller, Fields, u64) -> ApiResult<T> + Send + 'static,
) -> ApiResult<(OwnedSemaphorePermit, T)> {
    let (slot, body) = receive(&caller.tenant, payload).await?;
    let seed = u64::from_le_bytes(random()?);
    // The slot travels with the work, which continues even if the client disconnects meanwhile.
    caller.prepare(move |caller| Ok((slot, prepare(caller, Fields::parse(&body)?, seed)?))).await
}

impl<W: ApiWriter> Running<W> {
    /// Passes a request to its model, which frees the slot when the last choice has ended. `writer` gets
    /// the nonce and the time.
    pub(super) async fn start(
        caller: &Caller,
        (model, mut prepared): (DecoderHandle, PreparedGeneration),
        slot: OwnedSemaphorePermit,
        nonce: String,
        writer: impl FnOnce(RequestSummary, Arc<ModelTokenizer>, String, i64) -> W,
    ) -> ApiResult<Self> {
        let (streams, choices) = (prepared.summary.options.streams, prepared.summary.choices);
        model.computer.check_available()?;
        let (summary, tenant) = (&prepared.summary, caller.tenant.number);
        let limits = prepared.choices.iter().map(|(request, _)| request.tokens_max);
        let mut charge = caller.charge(&summary.options.model, summary.prompt_tokens, limits)?;
        // Without streaming, the handler itself takes each delta at once, whatever the client does.
        let capacity = if streams { UNREAD_CHUNKS_MAX } else { Semaphore::MAX_PERMITS };
        let (sender, deltas) = mpsc::channel(capacity);
        let tokenizer = model.frontend.tokenizer.clone();
        let summary = match model.computer {
            Computer::Local(jobs) => {
                prepared.choices.iter_mut().for_each(|(request, _)| request.tenant = tenant);
                let job = GenerationJob { choices: prepared.choices, deltas: sender, slot };
                jobs.send(job).map_err(|_| charge.fail(ApiError::model_stopped()))?;
                prepared.summary
            }
            Computer::Remote(model) => {
                let (choices, summary) = prepared.into_sequences();
                choices
                    .iter()
                    .try_for_each(|(request, _)| remote::check_supported(&*model, request))
                    .map_err(|error| charge.fail(error))?;
                let (tokenizer, nonce) = (tokenizer.clone(), nonce.clone());
                actix_web::rt::spawn(async move {
                    remote::generate((&*model, &tokenizer), (&nonce, tenant), choices, &sender)
                        .await;
                    drop(slot);
                });
                summary
            }
        };
        let writer = writer(summary, tokenizer, nonce, now());
        let mut running = Self {
            deltas,
            unfinished: choices,
            charged: vec![0; choices],
            charge,
            streams,
            writer,
            fingerprint: model.fingerprint,
        };
        // The status is sent only after the engine's confirmation, so that its refusal is an HTTP
        // error.
        running.next_delta().await?;
        Ok(running)
    }

    /// Returns the response in the form that the request has asked for.
    pub(super) async fn respond(self) -> ApiResult<HttpResponse> {
        if self.streams {
            return Ok(self.stream());
        }
        let build = self.collect().await?;
        respond(|| Ok(build())).await
    }

    async fn next_delta(&mut self) -> ApiResult<ChoiceDelta> {
        let delta = self.deltas.recv().await.unwrap_or_else(|| Err(ApiError::model_stopped()));
        let delta = delta.map_err(|error| self.charge.fail(error))?;
        if !delta.is_empty() {
            self.charge.add_output(
                delta.tokens.saturating_sub(replace(&mut self.charged[delta.index], delta.tokens)),
            );
        }
        self.unfinished -= usize::from(delta.end.is_some());
        if self.unfinished == 0 {
            self.charge.finish();
        }
        Ok(delta)
    }

    /// Waits for all choices, and returns a function that builds the body of the response.
    pub(super) async fn collect(mut self) -> ApiResult<impl FnOnce() -> Value + Send> {
        let mut choices = vec![ChoiceDelta::default(); self.unfinished];
        while self.unfinished > 0 {
            let delta = self.next_delta().await?;
            choices[delta.index].append(delta);
        }
        self.writer.set_fingerprint(self.fingerprint.wait().await);
        Ok(move || self.writer.body(&choices))
    }

    /// Returns a response of server-sent events.
    fn stream(mut self) -> HttpResponse {
        self.writer.set_fingerprint(self.fingerprint.get());
        let first = self.writer.opening();
        let rest = stream::unfold(Some(self), |running| async {
            let mut running = running?;
            Some(match running.next_events(KEEP_ALIVE_INTERVAL).await {
                Ok(events) => (events, (running.unfinished > 0).then_some(running)),
                Err(error) => (running.writer.failure(&error), None),
            })
        });
        // An empty piece would end the body.
        let body = stream::iter([first]).chain(rest).filter(|text| ready(!text.is_empty()));
        HttpResponse::Ok()
            .content_type("text/event-stream")
            .insert_header((header::CACHE_CONTROL, "no-cache"))
            // nginx buffers a proxied response without this header.
            .insert_header(("x-accel-buffering", "no"))
            .streaming(body.map(|text| Ok::<_, Infallible>(Bytes::from(text))))
    }

    /// Returns the next events, or a keep-alive if there are none within `interval`. Proxies and
    /// agents close a silent connection, and no event is sent while a request waits, its prompt is
    /// computed or a call is withheld.
    async fn next_events(&mut self, interval: Duration) -> ApiResult<String> {
        let deadline = Instant::now() + interval;
        loop {
            // `next_delta` waits only for the channel, so cancelling it loses no delta.
            let received = timeout_at(deadline, self.next_delta()).await;
            let Ok(delta) = received else { return Ok(self.writer.keep_alive()) };
            let delta = delta?;
            self.writer.set_fingerprint(match delta.end {
                Some(_) => self.fingerprint.wait().await,
                None => self.fingerprint.get(),
            });
            let events = self.writer.events(&delta);
            if !events.is_empty() || self.unfinished == 0 {
                return Ok(events);
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::{
        generation::{messages_api::MessageWriter, responses_api::ResponsesWriter},
        metering::TokenDemand,
        request::options::GenerationOptions,
    };
    use actix_web::rt::System;
    use matrixai_texts::reasoning::ReasoningPhase;

    /// Returns what a stream sends in two intervals without output, and then for the text "Hi".
    fn pieces<W: ApiWriter>(writer: impl FnOnce(RequestSummary) -> W) -> [String; 3] {
        let mut fields = Fields::parse(br#"{"model": "m"}"#).unwrap();
        let summary = RequestSummary {
            options: GenerationOptions::read(&mut fields, 0).unwrap(),
            is_chat: true,
            phase: ReasoningPhase::Answer,
            choices: 1,
            prompt_tokens: 1,
        };
        let demand = TokenDemand {
            model: "m",
            prompt_tokens: 1,
            answer_tokens_max: 1,
            longest_answer: 1,
            is_batch: false,
        };
        System::new().block_on(async {
            let (sender, deltas) = mpsc::channel(2);
            let mut running = Running {
                deltas,
                unfinished: 1,
                charged: vec![0],
                charge: Charge::new(None, &demand).unwrap(),
                streams: true,
                writer: writer(summary),
                fingerprint: PendingFingerprint::start(Box::new(|| Ok([1; 32]))).unwrap(),
            };
            let interval = Duration::from_millis(1);
            let first = running.next_events(interval).await.unwrap();
            sender.try_send(Ok(ChoiceDelta::default())).unwrap();
            let second = running.next_events(interval).await.unwrap();
            let delta = ChoiceDelta { text: "Hi".to_owned(), ..ChoiceDelta::default() };
            sender.try_send(Ok(delta)).unwrap();
            [first, second, running.next_events(KEEP_ALIVE_INTERVAL).await.unwrap()]
        })
    }

    #[test]
    fn a_silent_stream_gets_comments_and_loses_no_event() {
        let [first, second, text] = pieces(|summary| MessageWriter::new(summary, "a".to_owned()));
        assert_eq!([first, second], [": keep-alive\n\n"; 2]);
        assert!(text.contains(r#""text":"Hi""#), "{text}");
    }

    #[test]
    fn a_silent_stream_of_the_responses_api_gets_numbered_events() {
        let [first, second, text] = pieces(|summary| {
            let (echoed, declared) = (Default::default(), Default::default());
            ResponsesWriter::new(&summary, ("a".to_owned(), 0), echoed, declared, None)
        });
        for (number, event) in [first, second].iter().enumerate() {
            let data = event.strip_prefix("event: response.in_progress\ndata: ").unwrap();
            assert_eq!(data.parse::<Value>().unwrap()["sequence_number"], number);
        }
        assert!(text.contains(r#""delta":"Hi""#), "{text}");
    }
}
