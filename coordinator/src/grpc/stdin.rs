//! The `Stdin` service. It authorises writes to and reads of a job's standard input, and forwards
//! them to the leader, whose [`StdinRelay`] pairs them.

use super::{convert, forwarding};
use crate::{
    ingress,
    shared::Shared,
    stdin::{POLL_WAIT, StdinRelay},
};
use matrixai_proto::membership::MemberChannel;
use matrixai_proto::{
    envelope::{READ, STDIN_WRITE},
    v1::{
        Envelope, ReadClaim, ReadStdinReply, ReadStdinRequest, WriteStdinReply, WriteStdinRequest,
        stdin_client::StdinClient, stdin_server::Stdin,
    },
};
use matrixai_state::{
    Signer, State,
    ids::{JobId, Key},
};
use std::time::Duration;
use tonic::{Request, Response, Status};

/// The timeout for the leader's reply to a forwarded call.
const FORWARD_TIMEOUT: Duration = POLL_WAIT.saturating_mul(2);

/// The implementation of the `Stdin` gRPC service.
#[derive(Debug)]
pub(crate) struct StdinService {
    pub(crate) shared: Shared,
    pub(crate) relay: StdinRelay,
}

#[tonic::async_trait]
impl Stdin for StdinService {
    async fn write_stdin(
        &self,
        request: Request<WriteStdinRequest>,
    ) -> Result<Response<WriteStdinReply>, Status> {
        if let Some(mut leader) = self.leader(&request)? {
            return forwarded(leader.write_stdin(forwarding::forward(request))).await;
        }
        let request = request.into_inner();
        let job =
            self.authorise(&request.job, request.claim.as_ref(), STDIN_WRITE, is_owner).await?;
        Ok(Response::new(WriteStdinReply { wanted: self.relay.write(job, request).await? }))
    }

    async fn read_stdin(
        &self,
        request: Request<ReadStdinRequest>,
    ) -> Result<Response<ReadStdinReply>, Status> {
        if let Some(mut leader) = self.leader(&request)? {
            return forwarded(leader.read_stdin(forwarding::forward(request))).await;
        }
        let request = request.into_inner();
        let job = self.authorise(&request.job, request.claim.as_ref(), READ, holds_lease).await?;
        self.relay.read(job, request.offset).await.map(Response::new)
    }
}

impl StdinService {
    /// Returns a client for the leader, or `None` if this coordinator is the leader.
    fn leader<T>(
        &self,
        request: &Request<T>,
    ) -> Result<Option<StdinClient<MemberChannel>>, Status> {
        let running = self.shared.running()?;
        let leader = running.status.borrow().leader;
        if leader == running.node {
            return Ok(None);
        }
        let channel =
            self.shared.links().channel(leader).filter(|_| !forwarding::is_forwarded(request));
        let channel =
            channel.ok_or_else(|| Status::unavailable("the quorum has no leader at the moment"))?;
        Ok(Some(StdinClient::new(channel)))
    }

    /// Checks that the claim's signer has the required role in a job, and returns the job's id.
    async fn authorise(
        &self,
        job: &[u8],
        claim: Option<&Envelope>,
        method: &str,
        has_role: fn(&State, Signer, JobId) -> bool,
    ) -> Result<JobId, Status> {
        let job = JobId(convert::id("job", job)?);
        let claim =
            claim.ok_or_else(|| Status::unauthenticated("the request needs a signed claim"))?;
        let state = self.shared.stale_view()?;
        if ingress::verify_claim::<ReadClaim>(claim, method, &state)?.subject != job.0 {
            return Err(Status::unauthenticated(
                "the claim is for a different job than the request",
            ));
        }
        let allows = |state: &State| {
            let signer =
                Key::try_from(claim.key.as_slice()).ok().and_then(|key| state.key_role(&key));
            ingress::check_lifetime(claim, state).is_ok()
                && signer.is_some_and(|signer| has_role(state, signer, job))
        };
        // A very recent job or lease may be missing from the stale view.
        if allows(&state) || allows(&*self.shared.view().await?) {
            return Ok(job);
        }
        Err(Status::permission_denied(
            "only the owner of a job writes its standard input, and only a machine that runs the \
             job reads it",
        ))
    }
}

fn is_owner(state: &State, signer: Signer, job: JobId) -> bool {
    state.manages(signer, job) && state.array(job).is_some_and(|row| !state.is_suspended(row.owner))
}

fn holds_lease(state: &State, signer: Signer, job: JobId) -> bool {
    matches!(signer, Signer::Machine(machine, _) if state.array_leases(job).any(|(_, lease)| lease.machine == machine))
}

async fn forwarded<T>(
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<Response<T>, Status> {
    let timed_out = |_| Status::unavailable("the leader did not answer in time");
    let reply = tokio::time::timeout(FORWARD_TIMEOUT, call).await.map_err(timed_out)??;
    Ok(Response::new(reply.into_inner()))
}
