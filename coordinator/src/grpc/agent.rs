//! The `Agent` service, through which a worker keeps a session stream open to any coordinator. This
//! module forwards the enrolment and verifies the claim, and `actors/session.rs` then serves the
//! stream.

use super::stopping::UntilShutdown;
use crate::{actors::session::SessionRequest, ingress, shared::Shared};
use matrixai_proto::v1::{
    CoordinatorMessage, Envelope, Hello, WorkerMessage, agent_server::Agent, worker_message::Kind,
};
use matrixai_state::{Refusal, Signer, ids::MachineId};
use matrixai_transport::Caller;
use std::{pin::Pin, time::Duration};
use tokio::sync::mpsc;
use tokio_stream::{Stream, StreamExt as _, wrappers::ReceiverStream};
use tonic::{Request, Response, Status, Streaming};

/// The response header that tells a worker the IPv4 address from which its session arrives. Behind
/// NAT this is the router's external address, which the worker blocks for containers
/// (`worker/src/session.rs`).
const OBSERVED_ADDRESS: &str = "matrixai-observed-address";
/// The request header in which a worker reports why containers do not work on its machine.
const CONTAINERS_MISSING: &str = "matrixai-containers-missing-bin";
/// The time within which a new stream must send its `Hello` message.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// The implementation of the `Agent` gRPC service.
#[derive(Debug)]
pub(crate) struct AgentService {
    pub(crate) shared: Shared,
}

#[tonic::async_trait]
impl Agent for AgentService {
    type SessionStream = Pin<Box<dyn Stream<Item = Result<CoordinatorMessage, Status>> + Send>>;

    async fn session(
        &self,
        request: Request<Streaming<WorkerMessage>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let observed = request
            .extensions()
            .get::<Caller>()
            .and_then(|caller| caller.network()?.to_ipv4_mapped());
        let missing =
            request.metadata().get_bin(CONTAINERS_MISSING).and_then(|value| value.to_bytes().ok());
        let mut up = request.into_inner();
        let timed_out =
            |_| Status::deadline_exceeded("the session did not send a Hello message in time");
        let first =
            tokio::time::timeout(HELLO_TIMEOUT, up.message()).await.map_err(timed_out)??;
        let Some(Kind::Hello(hello)) = first.and_then(|message| message.kind) else {
            return Err(Status::invalid_argument("a session must begin with a Hello message"));
        };
        let (machine, holding) = self.admit(hello).await?;
        self.shared.live().set_container_report(machine, missing.as_deref());
        let (down, stream) = mpsc::channel(crate::actors::session::DOWN_MAX);
        let session_request = SessionRequest { machine, holding, up, down };
        self.shared.running()?.replica.open_session(self.shared.clone(), session_request);
        let stream: Self::SessionStream = Box::pin(UntilShutdown::new(
            ReceiverStream::new(stream).map(|said| *said),
            &self.shared,
        ));
        let mut response = Response::new(stream);
        if let Some(address) = observed.and_then(|address| address.to_string().parse().ok()) {
            response.metadata_mut().insert(OBSERVED_ADDRESS, address);
        }
        Ok(response)
    }
}

impl AgentService {
    /// Authenticates a worker and returns its machine id and the assignments that it reports
    /// holding. The view is linearizable, so it includes a just-applied enrolment and assignments
    /// sent by another coordinator, and no valid assignment is withdrawn.
    async fn admit(
        &self,
        Hello { claim, enrolment }: Hello,
    ) -> Result<(MachineId, Vec<String>), Status> {
        let claim = claim.ok_or_else(|| {
            Status::unauthenticated("the Hello message must contain a signed claim")
        })?;
        if let Some(enrolment) = enrolment {
            self.enrol(enrolment).await?;
        }
        let state = self.shared.view().await?;
        let claimed = ingress::session_claim(&claim, &state)?;
        ingress::check_lifetime(&claim, &state)?;
        let key = claim
            .key
            .as_slice()
            .try_into()
            .map_err(|_| Status::unauthenticated("the claim's key must be 32 bytes long"))?;
        match state.key_role(&key) {
            Some(Signer::Machine(machine, _)) => Ok((machine, claimed.holding)),
            Some(Signer::Account(_) | Signer::Delegate(..) | Signer::Node(_)) => {
                Err(Status::permission_denied("forbidden: only machine keys can open sessions"))
            }
            None => {
                let revoked = state.machine(MachineId::of_key(state.cluster_id(), &key)).is_some();
                let refusal = if revoked { Refusal::Revoked } else { Refusal::UnknownSigner };
                Err(Status::permission_denied(format!("{}: {refusal}", refusal.name())))
            }
        }
    }

    /// Forwards an enrolment to the leader. An existing enrolment counts as success, because the
    /// worker may have missed the first reply.
    async fn enrol(&self, enrolment: Envelope) -> Result<(), Status> {
        let reply = self.shared.submit_anywhere(enrolment).await?;
        let enrolled = Refusal::MachineEnrolled.number();
        match reply.outcomes.iter().find(|outcome| outcome.code != 0 && outcome.code != enrolled) {
            None => Ok(()),
            Some(refused) => Err(Status::failed_precondition(format!(
                "enrolment refused: {}: {}",
                refused.name, refused.detail
            ))),
        }
    }
}
