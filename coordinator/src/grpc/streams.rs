//! The `Streams` service. It checks that the caller owns the job, and introduces the caller to the
//! machine that runs the task.

use super::{convert, forwarding};
use crate::{ingress, shared::Shared, streams};
use futures::{StreamExt as _, stream::FuturesUnordered};
use matrixai_proto::{
    envelope::STREAM_OPEN,
    v1::{
        OpenStreamReply, OpenStreamRequest, StreamAnswer, StreamClaim, StreamRefusal,
        streams_client::StreamsClient, streams_server::Streams,
    },
};
use matrixai_state::{
    Signer, State,
    arrays::ArrayRow,
    ids::{JobId, Key},
};
use matrixai_streams::Relay;
use std::time::Duration;
use tokio::time::timeout;
use tonic::{Code, Request, Response, Status};

/// The time within which a worker must answer an offer, and that for another coordinator's reply.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
const FORWARD_TIMEOUT: Duration = Duration::from_secs(7);

/// The implementation of the `Streams` gRPC service.
#[derive(Debug)]
pub(crate) struct StreamsService {
    pub(crate) shared: Shared,
    pub(crate) relay: Option<Relay>,
}

#[tonic::async_trait]
impl Streams for StreamsService {
    async fn open_stream(
        &self,
        request: Request<OpenStreamRequest>,
    ) -> Result<Response<OpenStreamReply>, Status> {
        // A stale view could admit a key that has been replaced, or a rental that has ended.
        let state = self.shared.view().await?;
        let (claim, job) = authorise(&state, request.get_ref())?;
        if claim.task >= job.spec.tasks {
            return Err(Status::invalid_argument(format!("the job has no task {}", claim.task)));
        }
        if job.state.closed() {
            return Ok(refuse(StreamRefusal::Ended));
        }
        let Some(machine) = state.machine_of(job, claim.task) else {
            return Ok(refuse(StreamRefusal::NotRunning));
        };
        if !self.shared.live().is_connected(machine) {
            return self.forward(&state, request).await;
        }
        let relay = self.relay.as_ref().ok_or_else(|| {
            Status::failed_precondition("the coordinator of the task's machine runs no relay")
        })?;
        let relay = streams::relay_access(&self.shared, &state, relay, job.owner)?;
        let answer = self.shared.live().offer_stream(machine, claim, relay.clone());
        let answer = answer.ok_or_else(|| Status::unavailable("the task's machine is busy"))?;
        let Ok(Ok(answer)) = timeout(ANSWER_TIMEOUT, answer).await else {
            return Ok(refuse(StreamRefusal::NoAnswer));
        };
        let relay = (answer.refusal() == StreamRefusal::None).then_some(relay);
        Ok(Response::new(OpenStreamReply { answer: Some(answer), relay }))
    }
}

impl StreamsService {
    /// Asks the other coordinators, of which only the one with the machine's session can answer.
    async fn forward(
        &self,
        state: &State,
        request: Request<OpenStreamRequest>,
    ) -> Result<Response<OpenStreamReply>, Status> {
        let others = state.nodes().filter(|_| !forwarding::is_forwarded(&request));
        let ask = |channel| {
            let request = forwarding::forward(Request::new(request.get_ref().clone()));
            timeout(FORWARD_TIMEOUT, async move {
                StreamsClient::new(channel).open_stream(request).await
            })
        };
        let mut replies: FuturesUnordered<_> =
            others.filter_map(|node| self.shared.links().channel(node.id.0)).map(ask).collect();
        while let Some(reply) = replies.next().await {
            match reply {
                Ok(Ok(reply)) => return Ok(Response::new(reply.into_inner())),
                Ok(Err(status)) if status.code() == Code::FailedPrecondition => return Err(status),
                Ok(Err(_)) | Err(_) => {}
            }
        }
        Err(Status::unavailable("the task's machine is not connected to any coordinator"))
    }
}

/// Returns the request's claim and its job, if the job's owner has signed it. Accounts that may
/// only read the job's results are refused.
fn authorise<'a>(
    state: &'a State,
    request: &OpenStreamRequest,
) -> Result<(StreamClaim, &'a ArrayRow), Status> {
    let unsigned = || Status::unauthenticated("the request needs a signed claim");
    let envelope = request.claim.as_ref().ok_or_else(unsigned)?;
    let claim: StreamClaim = ingress::verify_claim(envelope, STREAM_OPEN, state)?;
    ingress::check_lifetime(envelope, state)?;
    if (claim.endpoint.len(), claim.stream.len()) != (32, 16) {
        return Err(Status::invalid_argument("an endpoint has 32 bytes, and a stream's id has 16"));
    }
    let id = JobId(convert::id("job", &claim.job)?);
    let job = state.array(id).ok_or_else(|| convert::unknown("array", &id))?;
    let signer = Key::try_from(envelope.key.as_slice()).ok().and_then(|key| state.key_role(&key));
    match signer {
        Some(Signer::Account(account)) if account == job.owner => Ok((claim, job)),
        _ => Err(Status::permission_denied("only the owner of a job may connect to its tasks")),
    }
}

fn refuse(refusal: StreamRefusal) -> Response<OpenStreamReply> {
    let answer = StreamAnswer { refusal: refusal.into(), ..StreamAnswer::default() };
    Response::new(OpenStreamReply { answer: Some(answer), relay: None })
}
