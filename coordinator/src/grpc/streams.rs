//! The `Streams` service. It checks that the caller owns the job or is one of its machines, and
//! introduces the caller to the machine that runs the task.

use super::{convert, forwarding, read_access};
use crate::{ingress, shared::Shared, streams};
use matrixai_proto::v1::ListPeersReply;
use matrixai_proto::{
    envelope::STREAM_OPEN,
    v1::{
        Envelope, GangCaller, OpenStreamReply, OpenStreamRequest, StreamAnswer, StreamClaim,
        StreamGrant, StreamOffer, StreamRefusal, streams_client::StreamsClient,
        streams_server::Streams,
    },
};
use matrixai_state::command::Abilities;
use matrixai_state::{
    Signer, State,
    arrays::ArrayRow,
    ids::{JobId, Key, MachineId},
};
use matrixai_streams::Relay;
use std::collections::BTreeSet;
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
        let (claim, job, caller) = authorise(&state, request.get_ref().claim.as_ref())?;
        if claim.task >= job.spec.tasks {
            return Err(Status::invalid_argument(format!("the job has no task {}", claim.task)));
        }
        let (machine, gang) = match destination(&state, job, &claim, caller) {
            Ok(destination) => destination,
            Err(refusal) => return Ok(refuse(refusal)),
        };
        let key =
            request.get_ref().claim.as_ref().and_then(|of| Key::try_from(of.key.as_slice()).ok());
        if key.is_some_and(|key| state.delegated_key(&key).is_some())
            && !state.abilities(machine).contains(Abilities::DELEGATED_KEYS)
        {
            return Err(Status::permission_denied(format!(
                "machine {machine} has an older worker, which could not end the connection of a revoked key; \
                 use the account's own key, or ask its owner to upgrade"
            )));
        }
        if !self.shared.live().is_connected(machine) {
            return self.forward(&state, request).await;
        }
        let relay = streams::relay_access(&self.shared, &state, self.relay.as_ref(), job.owner)?;
        let offer = StreamOffer {
            number: 0,
            claim: Some(claim),
            relay: Some(relay.clone()),
            gang,
            signed_claim: request.into_inner().claim,
        };
        let answer = self.shared.live().offer_stream(machine, offer);
        let answer = answer.ok_or_else(|| Status::unavailable("the task's machine is busy"))?;
        let Ok(Ok(answer)) = timeout(ANSWER_TIMEOUT, answer).await else {
            return Ok(refuse(StreamRefusal::NoAnswer));
        };
        let relay = (answer.refusal() == StreamRefusal::None).then_some(relay);
        Ok(Response::new(OpenStreamReply { answer: Some(answer), relay }))
    }

    async fn list_peers(
        &self,
        request: Request<OpenStreamRequest>,
    ) -> Result<Response<ListPeersReply>, Status> {
        let state = self.shared.view().await?;
        let (_, job, _) = authorise(&state, request.get_ref().claim.as_ref())?;
        Ok(Response::new(ListPeersReply {
            machines: peers(&state, job).into_iter().map(|machine| machine.0.into()).collect(),
        }))
    }
}

impl StreamsService {
    async fn forward(
        &self,
        state: &State,
        request: Request<OpenStreamRequest>,
    ) -> Result<Response<OpenStreamReply>, Status> {
        let call = |to, request| async move { StreamsClient::new(to).open_stream(request).await };
        let limits = (FORWARD_TIMEOUT, Code::Internal);
        let reply = forwarding::ask_others((&self.shared, state), &request, limits, call).await;
        reply.unwrap_or_else(|| {
            Err(Status::unavailable("the task's machine is not connected to any coordinator"))
        })
    }
}

/// Returns the machine that runs a task. For a caller of the gang whose range has this end, it also returns
/// what that machine needs to know about the caller.
fn destination(
    state: &State,
    job: &ArrayRow,
    claim: &StreamClaim,
    caller_end: Option<u32>,
) -> Result<(MachineId, Option<GangCaller>), StreamRefusal> {
    if job.state.closed() {
        return Err(StreamRefusal::Ended);
    }
    if !claim.peer.is_empty() {
        let peer = peers(state, job).into_iter().find(|machine| machine.0[..] == claim.peer);
        return Ok((peer.ok_or(StreamRefusal::Ended)?, None));
    }
    let task = claim.task;
    let Some(end) = caller_end else {
        return Ok((state.machine_of(job, task).ok_or(StreamRefusal::NotRunning)?, None));
    };
    let lease = state.array_leases(job.id).find(|(_, lease)| u64::from(lease.end) == task + 1);
    let (attempt, lease) = lease.ok_or(StreamRefusal::Ended)?;
    Ok((lease.machine, Some(GangCaller { attempt, end })))
}

/// Returns the machine to which the signer of a claim may connect.
pub(super) fn grant(state: &State, claim: &Envelope) -> Option<StreamGrant> {
    let (claim, job, caller_end) =
        authorise(state, Some(claim)).ok().filter(|(claim, job, _)| claim.task < job.spec.tasks)?;
    let (machine, gang) = destination(state, job, &claim, caller_end).ok()?;
    let GangCaller { attempt, end } = gang.unwrap_or_default();
    Some(StreamGrant { machine_key: state.machine(machine)?.key.to_vec(), attempt, end })
}

/// Returns the request's claim and its job, if the job's owner or a machine of the gang has signed
/// it. For a machine, it also returns the end of that machine's range of tasks. Accounts that may
/// only read the job's results are refused.
fn authorise<'a>(
    state: &'a State,
    envelope: Option<&Envelope>,
) -> Result<(StreamClaim, &'a ArrayRow, Option<u32>), Status> {
    let unsigned = || Status::unauthenticated("the request needs a signed claim");
    let envelope = envelope.ok_or_else(unsigned)?;
    let claim: StreamClaim = ingress::verify_claim(envelope, STREAM_OPEN, state)?;
    ingress::check_lifetime(envelope, state)?;
    if claim.endpoint.len() != 32 || claim.stream.len() > 16 {
        return Err(Status::invalid_argument("an endpoint has 32 bytes, and a stream's id has 16"));
    }
    let id = JobId(convert::id("job", &claim.job)?);
    let absent = || match state.records_end() > 0 && state.job(id).is_none() {
        true => Status::not_found(format!("there is no open job {id}")),
        false => convert::unknown_array(state, id),
    };
    let job = state.array(id).ok_or_else(absent)?;
    let signer = Key::try_from(envelope.key.as_slice()).ok().and_then(|key| state.key_role(&key));
    if !claim.peer.is_empty() {
        let is_peer = matches!(signer, Some(Signer::Machine(machine, _)) if peers(state, job).contains(&machine));
        let refusal =
            || Status::permission_denied("only the job's machines may exchange its files");
        return is_peer.then_some((claim, job, None)).ok_or_else(refusal);
    }
    if state.reruns(id).is_some() {
        return Err(Status::permission_denied(
            "nobody may connect to a verified program, because its results are withheld",
        ));
    }
    if let Some(status) = read_access::barred(state, &envelope.key) {
        return Err(status);
    }
    match signer {
        Some(signer) if state.manages(signer, id) => Ok((claim, job, None)),
        Some(Signer::Delegate(account, _)) if account == job.owner => {
            Err(Status::permission_denied(
                "beyond_role: only the member that has submitted a job, and the team's admins, may connect to it",
            ))
        }
        Some(Signer::Machine(machine, _)) => match state.gang_member(id, claim.attempt, machine) {
            Some(end) => Ok((claim, job, Some(end))),
            None => Err(Status::permission_denied("this machine runs no task of the gang")),
        },
        _ => Err(Status::permission_denied("only the owner of a job may connect to its tasks")),
    }
}

/// Returns the machines that have a lease of a job, and whose owners let them exchange its files.
fn peers(state: &State, job: &ArrayRow) -> BTreeSet<MachineId> {
    let machines = state.array_leases(job.id).map(|(_, lease)| lease.machine);
    machines
        .filter(|machine| state.abilities(*machine).contains(Abilities::SHARES_INPUTS))
        .collect()
}

fn refuse(refusal: StreamRefusal) -> Response<OpenStreamReply> {
    let answer = StreamAnswer { refusal: refusal.into(), ..StreamAnswer::default() };
    Response::new(OpenStreamReply { answer: Some(answer), relay: None })
}
