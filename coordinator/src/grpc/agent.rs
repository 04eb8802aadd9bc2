//! The stream that a worker keeps to any coordinator. Here it is opened: enrolment relayed, claim checked; then
//! `actors/session.rs` carries it.

use super::stopping::Stopping;
use crate::{actors::session::Opening, edge, shared::Shared};
use matrixai_proto::v1::{
    CoordinatorMessage, Envelope, Hello, WorkerMessage, agent_server::Agent, worker_message::Kind,
};
use matrixai_state::{Refusal, Signer, ids::MachineId};
use matrixai_transport::Caller;
use std::{pin::Pin, time::Duration};
use tokio::sync::mpsc;
use tokio_stream::{Stream, StreamExt as _, wrappers::ReceiverStream};
use tonic::{Request, Response, Status, Streaming};

/// The response header that tells a worker from which IPv4 address its session comes. Behind NAT that is its router's outside address, which
/// the worker closes to containers (`worker/src/session.rs`).
const OBSERVED_ADDRESS: &str = "matrixai-observed-address";
/// The request header in which a worker says why containers do not work on its machine.
const CONTAINERS_MISSING: &str = "matrixai-containers-missing-bin";
/// A stream must bring its hello within this time.
const HELLO_WAIT: Duration = Duration::from_secs(5);

/// The service.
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
        let observed = request.extensions().get::<Caller>().and_then(|caller| caller.network()?.to_ipv4_mapped());
        let missing = request.metadata().get_bin(CONTAINERS_MISSING).and_then(|value| value.to_bytes().ok());
        let mut up = request.into_inner();
        let late = |_| Status::deadline_exceeded("the session brought no hello");
        let first = tokio::time::timeout(HELLO_WAIT, up.message()).await.map_err(late)??;
        let Some(Kind::Hello(hello)) = first.and_then(|message| message.kind) else {
            return Err(Status::invalid_argument("a session begins with a hello"));
        };
        let (machine, holding) = self.admit(hello).await?;
        self.shared.live().set_container_report(machine, missing.as_deref());
        let (down, stream) = mpsc::channel(crate::actors::session::DOWN_MAX);
        let opening = Opening { machine, holding, up, down };
        self.shared.running()?.replica.open_session(self.shared.clone(), opening);
        let stream: Self::SessionStream =
            Box::pin(Stopping::new(ReceiverStream::new(stream).map(|said| *said), &self.shared));
        let mut response = Response::new(stream);
        if let Some(address) = observed.and_then(|address| address.to_string().parse().ok()) {
            response.metadata_mut().insert(OBSERVED_ADDRESS, address);
        }
        Ok(response)
    }
}

impl AgentService {
    /// Who this is, and what it says it holds. The view is linearizable: an enrolment that was just applied is in it, and
    /// what the worker was last given by another coordinator is too, so that nothing valid is withdrawn from it.
    async fn admit(&self, Hello { claim, enrolment }: Hello) -> Result<(MachineId, Vec<String>), Status> {
        let claim = claim.ok_or_else(|| Status::unauthenticated("a hello has a signed claim"))?;
        if let Some(enrolment) = enrolment {
            self.enrol(enrolment).await?;
        }
        let state = self.shared.view().await?;
        let claimed = edge::session_claim(&claim, &state)?;
        edge::lives_at_most(&claim, &state)?;
        let key = claim.key.as_slice().try_into().map_err(|_| Status::unauthenticated("a key has 32 bytes"))?;
        match state.key_role(&key) {
            Some(Signer::Machine(machine, _)) => Ok((machine, claimed.holding)),
            Some(Signer::Account(_) | Signer::Node(_)) => {
                Err(Status::permission_denied("forbidden: only machine keys have sessions"))
            }
            None => {
                let revoked = state.machine(MachineId::of_key(state.cluster_id(), &key)).is_some();
                let refusal = if revoked { Refusal::Revoked } else { Refusal::UnknownSigner };
                Err(Status::permission_denied(format!("{}: {refusal}", refusal.name())))
            }
        }
    }

    /// Relays an enrolment. One that is already there is as good as a new one: the worker did not hear of it.
    async fn enrol(&self, enrolment: Envelope) -> Result<(), Status> {
        let reply = self.shared.submit_anywhere(enrolment).await?;
        let enrolled = Refusal::MachineEnrolled.number();
        match reply.outcomes.iter().find(|outcome| outcome.code != 0 && outcome.code != enrolled) {
            None => Ok(()),
            Some(refused) => {
                Err(Status::failed_precondition(format!("enrolment refused: {}: {}", refused.name, refused.detail)))
            }
        }
    }
}
