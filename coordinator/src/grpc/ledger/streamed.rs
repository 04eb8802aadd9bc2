//! Streaming submission. Envelopes are read while the number in flight is below a limit, and
//! answered as they are decided.

use crate::{replies::LEADER, shared::Shared};
use futures::{StreamExt as _, stream};
use matrixai_proto::v1::{
    Envelope, Outcome, PlacedOutcome, StreamReply, SubmitReply, SubmitRequest,
};
use std::pin::Pin;
use tokio_stream::Stream;
use tonic::{Status, Streaming};

/// The maximum number of undecided envelopes per stream. At the limit, HTTP/2 flow control applies
/// backpressure. A consensus round takes milliseconds, so this allows several hundred thousand
/// envelopes per second.
const UNDECIDED_MAX: usize = 1_024;

type Replies = Pin<Box<dyn Stream<Item = Result<StreamReply, Status>> + Send>>;

/// Returns the replies to a stream of envelopes. The reply stream ends once the sender has closed
/// its side and every envelope is answered, or immediately if the request stream fails.
pub(super) fn replies(shared: Shared, requests: Streaming<SubmitRequest>) -> Replies {
    let decide = move |request: Result<SubmitRequest, Status>| {
        let shared = shared.clone();
        async move {
            let envelope = request?.envelope;
            let envelope =
                envelope.ok_or_else(|| Status::invalid_argument("the request has no envelope"))?;
            let Envelope { key, command_id, .. } = &envelope;
            let (key, command_id) = (key.clone(), command_id.clone());
            let reply = match shared.submit(envelope).await {
                Ok(reply) => decided(reply),
                Err(status) => undecided(&status),
            };
            Ok(StreamReply { key, command_id, ..reply })
        }
    };
    // The request stream is not polled again after an error.
    let until_error = stream::unfold(Some(requests), |requests| async move {
        let mut requests = requests?;
        match requests.message().await {
            Ok(Some(request)) => Some((Ok(request), Some(requests))),
            Ok(None) => None,
            Err(status) => Some((Err(status), None)),
        }
    });
    Box::pin(until_error.map(decide).buffer_unordered(UNDECIDED_MAX))
}

fn decided(reply: SubmitReply) -> StreamReply {
    let commands = u32::try_from(reply.outcomes.len()).unwrap_or(u32::MAX);
    let is_notable = |outcome: &Outcome| outcome.code != 0 || !outcome.id.is_empty();
    let notable = (0..)
        .zip(reply.outcomes)
        .filter(|(_, outcome)| is_notable(outcome))
        .map(|(place, outcome)| PlacedOutcome { place, outcome: Some(outcome) })
        .collect();
    StreamReply { index: reply.index, commands, notable, ..StreamReply::default() }
}

fn undecided(status: &Status) -> StreamReply {
    let leader =
        status.metadata().get(LEADER).and_then(|leader| leader.to_str().ok()).unwrap_or_default();
    StreamReply {
        code: u32::try_from(i32::from(status.code())).unwrap_or_default(),
        message: status.message().to_owned(),
        leader: leader.to_owned(),
        ..StreamReply::default()
    }
}
