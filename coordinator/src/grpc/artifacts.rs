//! Files by content, over gRPC: who may store them, and which error is which status. What happens to the bytes is
//! decided in [`crate::artifacts`].

use super::{readers, stopping::Stopping};
use crate::{
    artifacts::{
        ArtifactError, Sender,
        audiences::Audience,
        disk::{DiskError, Held, own_name},
        hash,
        peers::LOCAL_ONLY,
        quota::Place,
        store_chunks,
    },
    edge,
    shared::Shared,
};
use futures::{StreamExt as _, stream};
use matrixai_proto::{
    envelope::ARTIFACT_PUT,
    v1::{
        Envelope, GetReply, GetRequest, PutClaim, PutHeader, PutReply, PutRequest, StatReply, StatRequest, StoreReply,
        StoreRequest, artifacts_server::Artifacts, put_request::Part,
    },
};
use matrixai_protocol::{Hash, array::Vault};
use matrixai_state::{
    Signer, State,
    custody::{Contents, AccessScope},
    ids::{AccountId, JobId, Key},
};
use matrixai_transport::Caller;
use std::{cell::Cell, pin::Pin, time::Duration};
use tokio_stream::{Stream, wrappers::ReceiverStream};
use tonic::{Code, Request, Response, Status, Streaming};

/// An upload must bring its header within this time.
const HEADER_WAIT: Duration = Duration::from_secs(10);

/// The service.
#[derive(Debug)]
pub(crate) struct ArtifactsService {
    pub(crate) shared: Shared,
}

#[tonic::async_trait]
impl Artifacts for ArtifactsService {
    type GetStream = Pin<Box<dyn Stream<Item = Result<GetReply, Status>> + Send>>;

    async fn put(&self, request: Request<Streaming<PutRequest>>) -> Result<Response<PutReply>, Status> {
        let mut messages = request.into_inner();
        let header = match first(&mut messages).await?.part {
            Some(Part::Header(header)) => header,
            Some(Part::Data(_)) | None => return Err(Status::invalid_argument("the first message must be a header")),
        };
        let sha256 = hash(&header.sha256).map_err(status)?;
        let from = authorised(&self.shared, &header).await?;
        let chunks = messages.map(|message| match message.map(|message| message.part) {
            Ok(Some(Part::Data(data))) => Ok(data),
            Ok(Some(Part::Header(_)) | None) => Err(ArtifactError::Protocol("after the header come data only")),
            Err(status) => Err(ArtifactError::Broken(status.message().to_owned())),
        });
        if header.passing {
            if from.account.is_some() {
                return Err(Status::permission_denied("only a machine that works for a job passes artifacts on"));
            }
            self.shared.artifacts().pass(sha256, header.size, from.audience, chunks).await.map_err(status)?;
            return Ok(Response::new(PutReply { replicas: 1 }));
        }
        let place = self.place(&from, sha256, header.size).await?;
        let sender = self.sender(&from, &header, &sha256).await?;
        let put = self.shared.artifacts().put(sha256, header.size, header.offset, sender, chunks);
        let replicas = put.await.map_err(status)?;
        if let Some(place) = place
            && let Err(error) = place.keep(sha256)
        {
            tracing::warn!(%error, "the bytes taken from an account could not be noted");
        }
        Ok(Response::new(PutReply { replicas }))
    }

    async fn get(&self, request: Request<GetRequest>) -> Result<Response<Self::GetStream>, Status> {
        let fetch = request.metadata().get(LOCAL_ONLY).is_none();
        let peer = readers::is_peer(&self.shared, request.get_ref().claim.as_ref(), request.extensions().get());
        let GetRequest { sha256, offset, claim } = request.into_inner();
        let sha256 = hash(&sha256).map_err(status)?;
        // First: who reads one that was fetched just now is known only with it.
        let got = self.shared.artifacts().get(sha256, offset, fetch).await;
        // An offset that is refused would tell the size.
        if !peer && matches!(got, Ok(_) | Err(ArtifactError::Protocol(_))) {
            readers::check_artifact(&self.shared, claim.as_ref(), &sha256, status).await?;
        }
        let (size, chunks) = got.map_err(status)?;
        let audiences = if peer { self.shared.artifacts().audiences().told(&sha256) } else { Vec::new() };
        // The first message says the size even where there are no bytes.
        let head = stream::once(std::future::ready(Ok(GetReply { data: Vec::new(), size, audiences })));
        let body = ReceiverStream::new(chunks).map(move |chunk| match chunk {
            Ok(data) => Ok(GetReply { data, size, audiences: Vec::new() }),
            Err(error) => Err(status(error.into())),
        });
        Ok(Response::new(Box::pin(Stopping::new(head.chain(body), &self.shared))))
    }

    async fn stat(&self, request: Request<StatRequest>) -> Result<Response<StatReply>, Status> {
        let peer = readers::is_peer(&self.shared, request.get_ref().claim.as_ref(), request.extensions().get());
        let StatRequest { sha256, claim } = request.into_inner();
        let sha256 = hash(&sha256).map_err(status)?;
        Ok(Response::new(match self.shared.artifacts().stat(sha256).await.map_err(status)? {
            Held::Whole(size) if peer => StatReply {
                complete: true,
                size,
                received: 0,
                audiences: self.shared.artifacts().audiences().told(&sha256),
            },
            Held::Whole(size) if readers::reads_at_once(&self.shared, claim.as_ref(), &sha256) => {
                StatReply { complete: true, size, ..StatReply::default() }
            }
            Held::Whole(_) => StatReply::default(),
            Held::Part(public) => {
                let own = self.received(claim.as_ref(), &sha256).await?;
                StatReply { received: if own > 0 { own } else { public }, ..StatReply::default() }
            }
        }))
    }
}

/// Whose bytes an upload is, and how many that account may have here; none for a machine that works for somebody.
#[derive(Debug)]
struct Uploader {
    account: Option<AccountId>,
    bytes_max: u64,
    signer: Signer,
    /// For whom he stores it.
    audience: Audience,
}

impl ArtifactsService {
    /// What the store has to know of an uploader.
    async fn sender(&self, from: &Uploader, header: &PutHeader, sha256: &Hash) -> Result<Sender, Status> {
        let own_name = own_name(sha256, header.claim.as_ref().map_or(&[], |claim| &claim.key));
        // Of one that is not here nothing is noted, which would pass for everybody's if it came just now.
        if let Held::Part(_) = self.shared.artifacts().stat(*sha256).await.map_err(status)? {
            return Ok(Sender { audience: from.audience, reads: false, own_name });
        }
        let state = self.shared.stale_view()?;
        let (opens, opened) = (state.readable_by(from.signer), Cell::new(None));
        let reads = self.shared.artifacts().audiences().admit(sha256, |drawer| {
            opened.set(Some(*drawer).filter(&opens));
            opened.get().is_some()
        });
        let audience = opened.get().filter(|_| header.renews).map_or(from.audience, Audience::Of);
        Ok(Sender { audience, reads, own_name })
    }

    /// Bytes of a private upload by the signer of a claim that broke off.
    async fn received(&self, claim: Option<&Envelope>, sha256: &Hash) -> Result<u64, Status> {
        let Some(claim) = claim.filter(|claim| readers::holds(&self.shared, claim, sha256)) else { return Ok(0) };
        Ok(match self.shared.artifacts().stat(own_name(sha256, &claim.key)).await.map_err(status)? {
            Held::Part(received) => received,
            Held::Whole(_) => 0,
        })
    }

    /// Sets bytes aside, unless the artifact is here already.
    async fn place(&self, from: &Uploader, sha256: Hash, size: u64) -> Result<Option<Place>, Status> {
        let artifacts = self.shared.artifacts();
        let Some(account) = from.account else { return Ok(None) };
        if let Held::Whole(_) = artifacts.stat(sha256).await.map_err(status)? {
            return Ok(None);
        }
        artifacts.quota().reserve(account, size, from.bytes_max).map(Some).map_err(|has| {
            Status::permission_denied(format!(
                "storage_exceeded: account {account} has {has} bytes at this coordinator, {size} more are over its limit of \
                 {}",
                from.bytes_max
            ))
        })
    }
}

/// The receiving half of `Peer.Store`.
///
/// # Errors
/// UNAUTHENTICATED for a stream that no coordinator of this cluster began; otherwise as for an upload.
pub(super) async fn store(shared: &Shared, request: Request<Streaming<StoreRequest>>) -> Result<StoreReply, Status> {
    let caller = request.extensions().get::<Caller>().cloned();
    let mut messages = request.into_inner();
    let StoreRequest { claim, sha256, size, data, audience } = first(&mut messages).await?;
    shared.check_peer_claim(claim.as_ref(), caller.as_ref())?;
    let sha256 = hash(&sha256).map_err(status)?;
    let audience = Audience::read(&audience.unwrap_or_default())
        .ok_or_else(|| Status::invalid_argument("these are no readers"))?;
    shared.artifacts().receive(sha256, size, audience, store_chunks(data, messages)).await.map_err(status)?;
    Ok(StoreReply {})
}

async fn first<T>(messages: &mut Streaming<T>) -> Result<T, Status> {
    let late = |_| Status::deadline_exceeded("the upload brought no header");
    let message = tokio::time::timeout(HEADER_WAIT, messages.message()).await.map_err(late)??;
    message.ok_or_else(|| Status::invalid_argument("the upload is empty"))
}

/// Accounts and machines of this cluster may store. The claim names what is stored, so one that was overheard stores
/// nothing else.
async fn authorised(shared: &Shared, header: &PutHeader) -> Result<Uploader, Status> {
    let missing = || Status::unauthenticated("the header must hold a claim signed by an account or machine");
    let claim = header.claim.as_ref().ok_or_else(missing)?;
    let state = shared.stale_view()?;
    let claimed: PutClaim = edge::claimed(claim, ARTIFACT_PUT, &state)?;
    if ![0, size_of::<Vault>()].contains(&claimed.vault.len()) || claimed.secret && claimed.vault.is_empty() {
        return Err(Status::invalid_argument("a vault has 16 bytes, and a secret needs one"));
    }
    if claimed.sha256 != header.sha256 || claimed.size != header.size {
        return Err(Status::unauthenticated("the claim is for another artifact than the header"));
    }
    if let Some(from) =
        may_store(header, claim, &claimed, &state).filter(|_| edge::lives_at_most(claim, &state).is_ok())
    {
        return Ok(from);
    }
    // Whoever was let in a moment ago may not be in this coordinator's state yet, nor its time be the newest.
    let state = shared.view().await?;
    edge::lives_at_most(claim, &state)?;
    may_store(header, claim, &claimed, &state).ok_or_else(|| {
        Status::permission_denied("no account or machine has this key, or the lease whose checkpoint this is has ended")
    })
}

fn may_store(header: &PutHeader, claim: &Envelope, claimed: &PutClaim, state: &State) -> Option<Uploader> {
    let key = Key::try_from(claim.key.as_slice()).ok()?;
    let signer = state.key_role(&key)?;
    let drawer = match signer {
        Signer::Account(owner) => {
            let contents = if claimed.secret { Contents::Secret } else { Contents::Given };
            claimed.vault.as_slice().try_into().ok().map(|vault| AccessScope { owner, vault, contents })
        }
        Signer::Machine(..) if !header.made_for.is_empty() => {
            let job = JobId(header.made_for.as_slice().try_into().ok()?);
            // A job that is not known here yet may be private.
            state.owner_of(job)?;
            state.output_scope(job)
        }
        Signer::Machine(..) | Signer::Node(_) => None,
    };
    let account = match signer {
        // A checkpoint is its job's owner's, wherever the job runs.
        Signer::Machine(machine, _) if !claimed.job.is_empty() => {
            let job = JobId(claimed.job.as_slice().try_into().ok()?);
            let mut leases = state.array_leases(job);
            let holds = leases.any(|(attempt, lease)| attempt == claimed.attempt && lease.machine == machine);
            Some(state.array(job).filter(|_| holds)?.owner)
        }
        Signer::Account(account) => Some(account),
        // What a machine stores for a job is the job's; its owner cannot help that it must.
        Signer::Machine(machine, _) if state.machine(machine).is_some_and(|row| row.job.is_some()) => None,
        Signer::Machine(_, owner) => Some(owner),
        Signer::Node(_) => return None,
    };
    let bytes_max = account.map_or(0, |account| state.limits_of(account).storage_bytes);
    Some(Uploader { account, bytes_max, signer, audience: drawer.map_or(Audience::Everybody, Audience::Of) })
}

fn status(error: ArtifactError) -> Status {
    let code = match &error {
        ArtifactError::Disk(disk) => match disk {
            DiskError::TooLarge { .. } | DiskError::TooMuch { .. } | DiskError::WrongHash { .. } => {
                Code::InvalidArgument
            }
            DiskError::Full { .. } => Code::ResourceExhausted,
            DiskError::Busy | DiskError::Short { .. } => Code::Aborted,
            DiskError::WrongOffset { .. } => Code::OutOfRange,
            DiskError::Io { .. } => Code::Internal,
        },
        ArtifactError::Protocol(_) => Code::InvalidArgument,
        ArtifactError::Broken(_) => Code::Aborted,
        ArtifactError::Busy(_) => Code::ResourceExhausted,
        ArtifactError::NoQuorum { .. } | ArtifactError::Unanswered(_) | ArtifactError::Stopping => Code::Unavailable,
        ArtifactError::Unknown(_) => Code::NotFound,
    };
    if code == Code::Internal {
        tracing::error!(%error, "artifact store");
    }
    Status::new(code, error.to_string())
}
