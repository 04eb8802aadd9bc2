//! The event feed as server-sent events, for programs without gRPC.

use crate::{events::Lagged, grpc::cluster, shared::Shared};
use actix_web::{
    HttpResponse,
    http::header,
    web::{Bytes, Data},
};
use futures::stream;
use serde_json::json;
use std::{convert::Infallible, pin::Pin, sync::Arc, time::Duration};
use tokio::sync::Semaphore;

/// Streams at once; more are told to come again.
const STREAMS_MAX: usize = 512;

/// A comment is sent after this long without an event, so that whoever sits between does not close the connection.
const IDLE: Duration = Duration::from_secs(15);

/// How long a browser waits before it connects again, ms.
const RETRY_MS: u32 = 3_000;

/// Places for streams.
#[derive(Debug)]
pub(super) struct Feeds(Arc<Semaphore>);

impl Feeds {
    pub(super) fn new() -> Self {
        Self(Arc::new(Semaphore::new(STREAMS_MAX)))
    }

    /// How many are taken.
    pub(super) fn open(&self) -> usize {
        STREAMS_MAX - self.0.available_permits()
    }
}

/// `GET /live`.
pub(super) async fn feed(shared: Data<Shared>, feeds: Data<Feeds>) -> HttpResponse {
    let Ok(place) = Arc::clone(&feeds.0).try_acquire_owned() else {
        return HttpResponse::ServiceUnavailable().insert_header((header::RETRY_AFTER, "10")).finish();
    };
    let first = Bytes::from(format!("retry: {RETRY_MS}\n\n"));
    let following = stream::unfold((subscription(&shared), shared, place), async |(events, shared, place)| {
        let (bytes, events) = next(events, &shared).await?;
        Some((Ok::<_, Infallible>(bytes), (events, shared, place)))
    });
    let body = stream::StreamExt::chain(stream::once(std::future::ready(Ok(first))), following);
    let body: Pin<Box<dyn futures::Stream<Item = Result<Bytes, Infallible>>>> = Box::pin(body);
    HttpResponse::Ok().content_type("text/event-stream").streaming(body)
}

fn subscription(shared: &Shared) -> crate::events::Subscription {
    shared.events().subscribe(0).expect("what comes next has not been dropped")
}

/// The next message; nothing when the coordinator stops.
async fn next(
    mut events: crate::events::Subscription,
    shared: &Shared,
) -> Option<(Bytes, crate::events::Subscription)> {
    let event = tokio::select! {
        event = tokio::time::timeout(IDLE, events.next()) => event,
        () = shared.stopping() => return None,
    };
    match event {
        Err(_) => Some((Bytes::from_static(b":\n\n"), events)),
        Ok(Ok(Some(logged))) => {
            let event = cluster::wire_event(&logged);
            let message = json!({
                "index": event.index,
                "now_ms": event.now_ms,
                "kind": event.kind,
                "subject": hex::encode(event.subject),
                "text": event.text,
            });
            // JSON on one line: a line end inside a text is escaped, so it cannot end the message.
            Some((Bytes::from(format!("id: {}\ndata: {message}\n\n", event.index)), events))
        }
        // A reader that slow sees the newest state with the next event anyhow.
        Ok(Err(Lagged { .. })) => Some((Bytes::from_static(b":\n\n"), subscription(shared))),
        Ok(Ok(None)) => None,
    }
}
