//! Forwards calls about soft state that only one coordinator holds, and
//! queries about records that this coordinator lacks. A call is forwarded at most
//! once, with the caller's own claim, so a client needs to reach only one member of the cluster.

use crate::shared::Shared;
use futures::{StreamExt as _, stream::FuturesUnordered};
use matrixai_proto::membership::MemberChannel;
use matrixai_state::State;
use std::time::Duration;
use tonic::{Code, Request, Response, Status, metadata::MetadataValue};

/// The metadata key that marks a forwarded request, which is never forwarded again. It grants no
/// rights.
const FORWARDED: &str = "matrixai-forwarded";

/// The time that other coordinators have to answer a query from their records.
const RECORDS_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn is_forwarded<T>(request: &Request<T>) -> bool {
    request.metadata().contains_key(FORWARDED)
}

/// Wraps a request's message in a new request to another coordinator, marked as forwarded.
pub(super) fn forward<T>(request: Request<T>) -> Request<T> {
    let mut forward = Request::new(request.into_inner());
    forward.metadata_mut().insert(FORWARDED, MetadataValue::from_static("1"));
    forward
}

/// Sends a request to all other coordinators, of which only the one with a machine's session can
/// answer. Returns the first reply, or the first error with the code `final_error`, or `None` if
/// neither arrives within `timeout`.
pub(super) async fn ask_others<T: Clone, R, Call>(
    (shared, state): (&Shared, &State),
    request: &Request<T>,
    (timeout, final_error): (Duration, Code),
    call: impl Fn(MemberChannel, Request<T>) -> Call,
) -> Option<Result<Response<R>, Status>>
where
    Call: Future<Output = Result<Response<R>, Status>>,
{
    let mut replies = FuturesUnordered::new();
    for node in state.nodes().filter(|_| !is_forwarded(request)) {
        if let Some(channel) = shared.links().channel(node.id.0) {
            let request = forward(Request::new(request.get_ref().clone()));
            replies.push(tokio::time::timeout(timeout, call(channel, request)));
        }
    }
    while let Some(reply) = replies.next().await {
        match reply {
            Ok(Ok(reply)) => return Some(Ok(Response::new(reply.into_inner()))),
            Ok(Err(status)) if status.code() == final_error => return Some(Err(status)),
            Ok(Err(_)) | Err(_) => {}
        }
    }
    None
}

/// Returns this coordinator's `own` answer to a query, or another coordinator's if this one lacks a record
/// that the answer depends on.
pub(super) async fn unless_records_are_missing<T: Clone, R, Call>(
    (shared, state): (&Shared, &State),
    (request, own): (&Request<T>, Result<R, Status>),
    call: impl Fn(MemberChannel, Request<T>) -> Call,
) -> Result<Response<R>, Status>
where
    Call: Future<Output = Result<Response<R>, Status>>,
{
    match own {
        // With tolerance, an honest coordinator must not pass on an answer that it cannot verify.
        Err(status)
            if matches!(status.code(), Code::Unavailable | Code::DataLoss)
                && state.tolerates() == 0 =>
        {
            let limits = (RECORDS_TIMEOUT, Code::NotFound);
            ask_others((shared, state), request, limits, call).await.unwrap_or(Err(status))
        }
        own => own.map(Response::new),
    }
}
