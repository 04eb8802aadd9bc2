//! The event feed as server-sent events, for programs without gRPC.

use crate::{
    events::Lagged,
    grpc::{cluster, membership},
    shared::Shared,
};
use actix_web::{
    HttpRequest, HttpResponse,
    http::header,
    web::{Bytes, Data},
};
use futures::stream;
use matrixai_pages::membership_claim;
use serde_json::json;
use std::{convert::Infallible, pin::Pin, sync::Arc, time::Duration};
use tokio::{sync::Semaphore, time::Instant};

/// The maximum number of concurrent event streams. Further clients are told to retry.
const STREAMS_MAX: usize = 512;

/// The idle time after which an SSE comment is sent, so that proxies do not close the connection.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// The time for which a reader's membership claim is not checked again, unless a key is revoked. Verifying
/// its signature for every event would slow down a busy feed.
const CLAIM_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The time that a browser waits before it reconnects, in milliseconds.
const RETRY_MS: u32 = 3_000;

/// The permits for concurrent event streams.
#[derive(Debug)]
pub(super) struct Feeds(Arc<Semaphore>);

impl Feeds {
    pub(super) fn new() -> Self {
        Self(Arc::new(Semaphore::new(STREAMS_MAX)))
    }

    /// Returns the number of open event streams.
    pub(super) fn open(&self) -> usize {
        STREAMS_MAX - self.0.available_permits()
    }
}

/// Serves `GET /live`, the event feed. It ends once a closed network refuses the reader's claim.
pub(super) async fn feed(
    shared: Data<Shared>,
    feeds: Data<Feeds>,
    request: HttpRequest,
) -> HttpResponse {
    let Ok(permit) = Arc::clone(&feeds.0).try_acquire_owned() else {
        return HttpResponse::ServiceUnavailable()
            .insert_header((header::RETRY_AFTER, "10"))
            .finish();
    };
    let first = Bytes::from(format!("retry: {RETRY_MS}\n\n"));
    let following = stream::unfold(
        (subscription(&shared), shared, permit, membership_claim(&request), Instant::now()),
        async |(events, shared, permit, claim, mut checked)| {
            let (bytes, is_revocation, events) = next(events, &shared).await?;
            if is_revocation || checked.elapsed() >= CLAIM_CHECK_INTERVAL {
                membership::check(&shared, claim.as_deref()).await.ok()?;
                checked = Instant::now();
            }
            Some((Ok::<_, Infallible>(bytes), (events, shared, permit, claim, checked)))
        },
    );
    let body = stream::StreamExt::chain(stream::once(std::future::ready(Ok(first))), following);
    let body: Pin<Box<dyn futures::Stream<Item = Result<Bytes, Infallible>>>> = Box::pin(body);
    HttpResponse::Ok().content_type("text/event-stream").streaming(body)
}

fn subscription(shared: &Shared) -> crate::events::Subscription {
    shared.events().subscribe(0).expect("a subscription to live events cannot lag")
}

/// Waits for the next SSE message, and returns it with whether it reports a revocation. Returns `None` when
/// the coordinator stops.
async fn next(
    mut events: crate::events::Subscription,
    shared: &Shared,
) -> Option<(Bytes, bool, crate::events::Subscription)> {
    let event = tokio::select! {
        event = tokio::time::timeout(KEEP_ALIVE_INTERVAL, events.next()) => event,
        () = shared.stopping() => return None,
    };
    match event {
        Err(_) => Some((Bytes::from_static(b":\n\n"), false, events)),
        Ok(Ok(Some(logged))) => {
            let event = cluster::wire_event(&logged);
            let message = matrixai_views::sorted(json!({
                "index": event.index,
                "now_ms": event.now_ms,
                "kind": event.kind,
                "subject": hex::encode(event.subject),
                "text": event.text,
            }));
            // The JSON is on one line, and newlines in texts are escaped, so they cannot end the
            // message.
            let bytes = Bytes::from(format!("id: {}\ndata: {message}\n\n", event.index));
            Some((bytes, event.kind == "access.revoked", events))
        }
        // A reader that has lagged is resubscribed, and will see the newest state with the next
        // event.
        Ok(Err(Lagged { .. })) => Some((Bytes::from_static(b":\n\n"), false, subscription(shared))),
        Ok(Ok(None)) => None,
    }
}
