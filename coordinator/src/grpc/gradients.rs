//! The `Gradients` service, which authenticates the members of a step-synchronous training job and
//! hands their streams to the [aggregator](crate::aggregator), and the query for a job's progress.
//!
//! A stream may be idle for any time between messages. The server's default HTTP/2 window of 1 MiB
//! allows 200 Mbit/s at a round-trip time of 40 ms.

use super::{convert, forwarding, read_access, stopping::UntilShutdown};
use crate::{
    aggregator::{Attachment, JobHandle},
    ingress,
    shared::Shared,
};
use futures::stream::BoxStream;
use matrixai_gradients::BLOCK_BYTES_MAX;
use matrixai_proto::{
    envelope::GRADIENTS,
    v1::{
        AggregatorMessage, Attach, GetJobRequest, MemberMessage, ReadClaim, TrainingProgress,
        gradients_server::Gradients, jobs_client::JobsClient, member_message::Kind,
    },
};
use matrixai_state::{
    Signer, State,
    ids::{JobId, Key, MachineId},
    steps::StepJob,
};
use std::{sync::Arc, time::Duration};
use tokio::{sync::watch, time::timeout};
use tonic::{Request, Response, Status, Streaming};

/// The maximum size of a member's message, which is that of a block and its framing.
pub(super) const MESSAGE_BYTES_MAX: usize = BLOCK_BYTES_MAX + 1024;
/// The time within which a new stream must send its first message.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for the aggregator's reply to a forwarded query.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(2);

/// The implementation of the `Gradients` gRPC service.
#[derive(Debug)]
pub(crate) struct GradientsService {
    pub(crate) shared: Shared,
}

#[tonic::async_trait]
impl Gradients for GradientsService {
    type ExchangeStream = BoxStream<'static, Result<AggregatorMessage, Status>>;

    async fn exchange(
        &self,
        request: Request<Streaming<MemberMessage>>,
    ) -> Result<Response<Self::ExchangeStream>, Status> {
        let mut inbound = request.into_inner();
        let first = timeout(ATTACH_TIMEOUT, inbound.message()).await.unwrap_or(Ok(None))?;
        let Some(MemberMessage { kind: Some(Kind::Attach(attach)) }) = first else {
            return Err(Status::invalid_argument("the stream must begin with an Attach message"));
        };
        let (id, node) = (JobId(convert::id("job", &attach.job)?), self.shared.node()?);
        let claim = attach.claim.as_ref();
        let claim = claim.ok_or_else(|| Status::unauthenticated("Attach needs a signed claim"))?;
        let mut state = self.shared.stale_view()?;
        if ingress::verify_claim::<ReadClaim>(claim, GRADIENTS, &state)?.subject != id.0 {
            return Err(Status::unauthenticated("the claim is for a different job than Attach"));
        }
        // A very recent lease or change of aggregator may be missing from the stale view.
        if authorise(&state, id, &attach, node).is_err() {
            state = self.shared.view().await?;
        }
        let (machine, job) = authorise(&state, id, &attach, node)?;
        let views = self.shared.subscribe()?;
        let (handle, is_new) = self.shared.aggregator().open(id, state.index(), job)?;
        if is_new {
            tokio::spawn(follow_ledger(self.shared.clone(), views, (id, node), handle.clone()));
        }
        let (attachment, replies) = Attachment::new(machine, attach, Box::pin(inbound));
        handle.attach(attachment).await?;
        Ok(Response::new(Box::pin(UntilShutdown::new(replies, &self.shared))))
    }
}

/// Checks that this node is the job's aggregator, and that the signer of a verified claim holds the
/// lease that it names. Returns the signer's machine and the job.
fn authorise(
    state: &State,
    id: JobId,
    attach: &Attach,
    node: u64,
) -> Result<(MachineId, StepJob), Status> {
    let denied = || {
        Status::permission_denied(
            "only a machine with a current lease in a step-synchronous job that is training can \
             exchange its gradients",
        )
    };
    let job = state.step_job(id).ok_or_else(denied)?;
    if job.aggregator != node {
        let reason = format!("the job's aggregator is coordinator {}", job.aggregator);
        return Err(Status::failed_precondition(reason));
    }
    let claim = attach.claim.as_ref().ok_or_else(denied)?;
    ingress::check_lifetime(claim, state)?;
    let signer = Key::try_from(claim.key.as_slice()).ok().and_then(|key| state.key_role(&key));
    let Some(Signer::Machine(machine, _)) = signer else { return Err(denied()) };
    let lease = (machine, attach.attempt);
    let is_member = job.members.iter().any(|member| (member.machine, member.attempt) == lease);
    is_member.then_some((machine, job)).ok_or_else(denied)
}

/// Passes each new state of a job to its task, until the task ends or the coordinator stops.
async fn follow_ledger(
    shared: Shared,
    mut views: watch::Receiver<Arc<State>>,
    (id, node): (JobId, u64),
    handle: JobHandle,
) {
    let follow = async {
        loop {
            let state = Arc::clone(&views.borrow_and_update());
            handle.update(state.index(), state.step_job(id).filter(|job| job.aggregator == node));
            drop(state);
            if views.changed().await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        () = follow => {}
        () = handle.ended() => {}
        () = shared.stopping() => {}
    }
    handle.update(u64::MAX, None);
}

/// Returns a job's live progress, for which any other coordinator asks the job's aggregator.
///
/// # Errors
/// Returns NOT_FOUND for an unknown job, and UNAVAILABLE if the aggregator does not answer.
pub(super) async fn progress(
    shared: &Shared,
    request: Request<GetJobRequest>,
) -> Result<TrainingProgress, Status> {
    let id = JobId(convert::id("job", &request.get_ref().job)?);
    // The figures are soft state, so a known job needs no linearizable read.
    let mut state = shared.stale_view()?;
    if state.job(id).is_none() {
        state = shared.with_job(shared.view_for(request.metadata()).await?, id).await?;
    }
    let Some(job) = state.step_job(id) else {
        let known = convert::AnyJob::by_id(&state, id);
        return known
            .map(|_| TrainingProgress::default())
            .ok_or_else(|| convert::unknown("job", &id));
    };
    if job.aggregator == shared.node()? || forwarding::is_forwarded(&request) {
        let (steps_done, steps) = (job.spec.steps_before(job.verified), job.spec.steps());
        let verified = TrainingProgress { steps_done, steps, ..TrainingProgress::default() };
        let mut progress = shared.aggregator().progress(id).await.unwrap_or(verified);
        // The figures are public, but the samples contain the job's prompts.
        if read_access::check_job(&state, request.get_ref().claim.as_ref(), id).is_err() {
            progress.samples.clear();
        }
        return Ok(progress);
    }
    let unreachable = || Status::unavailable("the job's aggregator does not answer at the moment");
    let mut client =
        JobsClient::new(shared.links().channel(job.aggregator).ok_or_else(unreachable)?);
    let reply =
        timeout(FORWARD_TIMEOUT, client.get_training_progress(forwarding::forward(request)));
    Ok(reply.await.map_err(|_| unreachable())??.into_inner())
}
