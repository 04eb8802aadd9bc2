//! The `Artifacts` service, which authorises uploads and downloads and maps errors to gRPC
//! statuses. [`crate::artifacts`] stores the data.

use super::{read_access, stopping::UntilShutdown};
use crate::files::FilesError;
use crate::{
    artifacts::{
        ArtifactError, UploadSource,
        audiences::Audience,
        disk::{DiskError, Presence, private_partial_name},
        evidence::Space,
        hash,
        peers::LOCAL_ONLY,
        quota::{Holder, Reservation},
        store_chunks,
    },
    ingress,
    shared::Shared,
};
use futures::{StreamExt as _, stream};
use matrixai_proto::{
    envelope::ARTIFACT_PUT,
    v1::{
        Envelope, GetReply, GetRequest, PutClaim, PutHeader, PutReply, PutRequest, StatReply,
        StatRequest, StoreReply, StoreRequest, artifacts_server::Artifacts, put_request::Part,
    },
};
use matrixai_protocol::storage;
use matrixai_protocol::{Hash, array::Vault};
use matrixai_state::access::{MemberRole, OWN_KEY};
use matrixai_state::{
    Signer, State,
    custody::{AccessScope, Contents},
    disputes::{Player, Side},
    ids::{AccountId, DisputeId, JobId, Key, MachineId},
    machines::Lease,
};
use matrixai_transport::Caller;
use std::{cell::Cell, pin::Pin, time::Duration};
use tokio_stream::{Stream, wrappers::ReceiverStream};
use tonic::{Code, Request, Response, Status, Streaming};

/// The time within which an upload must send its header.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// The most holders of one artifact that a peer is told about. Each takes 46 bytes of a message.
const HOLDERS_SENT_MAX: usize = 16_384;
/// The outputs of running jobs may exceed a quota by this fraction of it, so that work is not lost
/// as soon as the quota is full.
const OVERDRAFT_DIVISOR: u64 = 4;

/// The implementation of the `Artifacts` gRPC service.
#[derive(Debug)]
pub(crate) struct ArtifactsService {
    pub(crate) shared: Shared,
}

#[tonic::async_trait]
impl Artifacts for ArtifactsService {
    type GetStream = Pin<Box<dyn Stream<Item = Result<GetReply, Status>> + Send>>;

    async fn put(
        &self,
        request: Request<Streaming<PutRequest>>,
    ) -> Result<Response<PutReply>, Status> {
        let mut messages = request.into_inner();
        let header = match first_message(&mut messages).await?.part {
            Some(Part::Header(header)) => header,
            Some(Part::Data(_)) | None => {
                return Err(Status::invalid_argument("the first message must be a header"));
            }
        };
        let sha256 = hash(&header.sha256).map_err(status)?;
        let from = authorise(&self.shared, &header).await?;
        if let Some(party) = from.party
            && !self.shared.artifacts().evidence().admit(party, sha256, header.size)
        {
            return Err(Status::permission_denied(
                "a party may store 3 GiB of evidence in one dispute, and 1 GiB in one move",
            ));
        }
        let chunks = messages.map(|message| match message.map(|message| message.part) {
            Ok(Some(Part::Data(data))) => Ok(data),
            Ok(Some(Part::Header(_)) | None) => {
                Err(ArtifactError::Protocol("only data messages may follow the header"))
            }
            Err(status) => Err(ArtifactError::Interrupted(status.message().to_owned())),
        });
        let refusal = |error: ArtifactError| {
            // A quorum can be missing because one peer is full and another is down.
            let lacks_space = matches!(
                error,
                ArtifactError::Disk(DiskError::Full { .. }) | ArtifactError::NoQuorum { .. }
            );
            if from.is_checkpoint && lacks_space {
                self.shared.artifacts().evidence().refused_checkpoint.note();
            }
            status(error)
        };
        if header.passing {
            if !from.is_training {
                return Err(Status::permission_denied(
                    "only a machine that is working on a job may upload transient artifacts",
                ));
            }
            self.shared
                .artifacts()
                .put_transient(sha256, header.size, from.audience, chunks)
                .await
                .map_err(refusal)?;
            return Ok(Response::new(PutReply { replicas: 1 }));
        }
        let _reservation = self.reserve_quota(&from, sha256, header.size).await?;
        let bytes = header.size.saturating_sub(header.offset);
        // The local view may lack the money that the account has just got.
        if self.charge_budget(&*self.shared.stale_view()?, &from, bytes).is_err() {
            self.charge_budget(&*self.shared.view().await?, &from, bytes)?;
        }
        let sender = self.upload_source(&from, &header, &sha256).await?;
        let put = self.shared.artifacts().put(sha256, header.size, header.offset, sender, chunks);
        let stored = put.await;
        let full_disks = &self.shared.metrics().full_disks;
        match &stored {
            Ok(_) => full_disks.record("artifacts", Ok(())),
            Err(ArtifactError::Disk(DiskError::Full { path, need, .. })) => full_disks
                .record::<()>(
                    "artifacts",
                    Err(&FilesError::NoSpace { path: path.clone(), needed: *need }),
                ),
            Err(_) => {}
        }
        let replicas = stored.map_err(refusal)?;
        Ok(Response::new(PutReply { replicas }))
    }

    async fn get(&self, request: Request<GetRequest>) -> Result<Response<Self::GetStream>, Status> {
        let fetch = request.metadata().get(LOCAL_ONLY).is_none();
        let peer = read_access::is_peer(
            &self.shared,
            request.get_ref().claim.as_ref(),
            request.extensions().get(),
        );
        let GetRequest { sha256, offset, claim } = request.into_inner();
        let sha256 = hash(&sha256).map_err(status)?;
        // The artifact is opened before the access check, because the readers of a fetched artifact
        // arrive with it.
        let got = self.shared.artifacts().get(sha256, offset, fetch).await;
        // Access is also checked when the offset is invalid, because that error would reveal the
        // size.
        if !peer && matches!(got, Ok(_) | Err(ArtifactError::Protocol(_))) {
            read_access::check_artifact(&self.shared, claim.as_ref(), &sha256, status).await?;
        }
        let (size, chunks) = got.map_err(status)?;
        let audiences = match peer {
            true => self.shared.artifacts().readers(sha256).await.map_err(status)?.for_peer(),
            false => Vec::new(),
        };
        // The first message carries the size, even if the artifact is empty.
        let head =
            stream::once(std::future::ready(Ok(GetReply { data: Vec::new(), size, audiences })));
        let body = ReceiverStream::new(chunks).map(move |chunk| match chunk {
            Ok(data) => Ok(GetReply { data, size, audiences: Vec::new() }),
            Err(error) => Err(status(error.into())),
        });
        Ok(Response::new(Box::pin(UntilShutdown::new(head.chain(body), &self.shared))))
    }

    async fn stat(&self, request: Request<StatRequest>) -> Result<Response<StatReply>, Status> {
        let peer = read_access::is_peer(
            &self.shared,
            request.get_ref().claim.as_ref(),
            request.extensions().get(),
        );
        let StatRequest { sha256, claim } = request.into_inner();
        let sha256 = hash(&sha256).map_err(status)?;
        Ok(Response::new(match self.shared.artifacts().stat(sha256).await.map_err(status)? {
            Presence::Complete(size) if peer => StatReply {
                complete: true,
                size,
                received: 0,
                audiences: self
                    .shared
                    .artifacts()
                    .readers(sha256)
                    .await
                    .map_err(status)?
                    .for_peer(),
                holders: self
                    .shared
                    .artifacts()
                    .holders(sha256)
                    .await
                    .map_err(status)?
                    .into_iter()
                    .take(HOLDERS_SENT_MAX)
                    .map(Holder::to_wire)
                    .collect(),
            },
            Presence::Complete(size)
                if read_access::may_read_now(&self.shared, claim.as_ref(), &sha256).await =>
            {
                StatReply { complete: true, size, ..StatReply::default() }
            }
            Presence::Complete(_) => StatReply::default(),
            Presence::Partial(public) => {
                let own = self.received(claim.as_ref(), &sha256).await?;
                StatReply { received: if own > 0 { own } else { public }, ..StatReply::default() }
            }
        }))
    }
}

/// An authorised uploader.
#[derive(Debug)]
struct Uploader {
    holder: Option<Holder>,
    /// The most bytes that the holder's account may have with this upload, or 0 for no limit.
    bytes_max: u64,
    /// Whether the uploader is an account that has failed to pay for its storage.
    is_overdue: bool,
    /// Whether the uploader is a machine that works for a training or plays in a dispute.
    is_training: bool,
    /// Whether the uploader works for a training, and the upload is no larger than a checkpoint of that
    /// training.
    is_checkpoint: bool,
    signer: Signer,
    /// The dispute in which the uploader has to move, and its role, if the artifact is its evidence.
    party: Option<(DisputeId, Side)>,
    /// The readers for whom the artifact is stored.
    audience: Audience,
}

impl ArtifactsService {
    /// Charges an upload for an unfunded account to the common budget of such accounts. The benchmark
    /// results that the network asks a machine for are exempt.
    fn charge_budget(&self, state: &State, from: &Uploader, bytes: u64) -> Result<(), Status> {
        let Some(holder) = from.holder else { return Ok(()) };
        if let Signer::Machine(machine, _) = from.signer
            && state.machine(machine).is_some_and(|row| {
                let is_drilling =
                    row.slot.is_some_and(|slot| matches!(slot.lease, Lease::Drill { .. }));
                !row.is_free()
                    || holder == Holder::loose(holder.account)
                        && (is_drilling || state.has_blocks())
            })
        {
            return Ok(());
        }
        let is_from_machine = matches!(from.signer, Signer::Machine(..));
        self.shared.log_budget().charge_upload(state, (holder.account, is_from_machine), bytes)
    }

    /// Builds the description of an uploader that the artifact store needs.
    async fn upload_source(
        &self,
        from: &Uploader,
        header: &PutHeader,
        sha256: &Hash,
    ) -> Result<UploadSource, Status> {
        let own_name =
            private_partial_name(sha256, header.claim.as_ref().map_or(&[], |claim| &claim.key));
        let space = if from.party.is_some() { Space::Evidence } else { Space::Ordinary };
        // An absent artifact has no access list, so it would look public if it arrived during this
        // check.
        if let Presence::Partial(_) = self.shared.artifacts().stat(*sha256).await.map_err(status)? {
            return Ok(UploadSource {
                holder: from.holder,
                audience: from.audience,
                can_read: false,
                partial_name: own_name,
                space,
            });
        }
        let readers = self.shared.artifacts().readers(*sha256).await.map_err(status)?;
        let state = self.shared.stale_view()?;
        let (opens, opened) = (state.readable_by(from.signer), Cell::new(None));
        let reads = readers.allows(|scope| {
            opened.set(Some(*scope).filter(&opens));
            opened.get().is_some()
        });
        let audience = opened.get().filter(|_| header.renews).map_or(from.audience, Audience::Of);
        // A renewal adds no holder, or it would keep a private artifact after its job is deleted.
        let holder = from.holder.filter(|_| audience == from.audience);
        Ok(UploadSource { audience, holder, can_read: reads, partial_name: own_name, space })
    }

    /// Returns the number of bytes received so far of an interrupted private upload by the key that
    /// signed `claim`.
    async fn received(&self, claim: Option<&Envelope>, sha256: &Hash) -> Result<u64, Status> {
        let Some(claim) =
            claim.filter(|claim| read_access::has_valid_claim(&self.shared, claim, sha256))
        else {
            return Ok(0);
        };
        Ok(
            match self
                .shared
                .artifacts()
                .stat(private_partial_name(sha256, &claim.key))
                .await
                .map_err(status)?
            {
                Presence::Partial(received) => received,
                Presence::Complete(_) => 0,
            },
        )
    }

    /// Reserves quota for an upload, unless it counts against nobody.
    async fn reserve_quota(
        &self,
        from: &Uploader,
        sha256: Hash,
        size: u64,
    ) -> Result<Option<Reservation>, Status> {
        let Some(Holder { account, .. }) = from.holder else { return Ok(None) };
        if from.is_overdue {
            return Err(Status::permission_denied(format!(
                "storage_unpaid: account {account} owes money for its storage, and can store more within a minute of getting funds"
            )));
        }
        let reserved = self.shared.artifacts().reserve(account, (sha256, size), from.bytes_max);
        reserved.await.map_err(status)?.map(Some).map_err(|used| {
Status::permission_denied(format!(
"storage_exceeded: account {account} stores {used} bytes, and {size} more would exceed \
                 its limit of {}. `matrixai storage list` shows what can be deleted, and the \
                 cluster's operator can raise the limit",
from.bytes_max
))
})
    }
}

/// Serves `Peer.Store`, which receives an artifact from another coordinator.
///
/// # Errors
/// Returns UNAUTHENTICATED if the sender is not a coordinator of this cluster, and otherwise fails
/// like an upload.
pub(super) async fn store(
    shared: &Shared,
    request: Request<Streaming<StoreRequest>>,
) -> Result<StoreReply, Status> {
    let caller = request.extensions().get::<Caller>().cloned();
    let mut messages = request.into_inner();
    let StoreRequest { claim, sha256, size, data, audience, holder, is_evidence } =
        first_message(&mut messages).await?;
    shared.check_peer_claim(claim.as_ref(), caller.as_ref())?;
    let sha256 = hash(&sha256).map_err(status)?;
    let audience = Audience::from_wire(&audience.unwrap_or_default())
        .ok_or_else(|| Status::invalid_argument("the artifact's audience is invalid"))?;
    let space = if is_evidence { Space::Evidence } else { Space::Ordinary };
    shared
        .artifacts()
        .receive(
            sha256,
            size,
            (audience, holder.as_ref().and_then(Holder::from_wire), space),
            store_chunks(data, messages),
        )
        .await
        .map_err(status)?;
    Ok(StoreReply {})
}

async fn first_message<T>(messages: &mut Streaming<T>) -> Result<T, Status> {
    let timed_out = |_| Status::deadline_exceeded("the upload did not send its header in time");
    let message =
        tokio::time::timeout(HEADER_TIMEOUT, messages.message()).await.map_err(timed_out)??;
    message.ok_or_else(|| {
        Status::invalid_argument("the upload stream ended before its header arrived")
    })
}

/// Authorises an upload by an account or a machine of this cluster. The claim names the artifact,
/// so an intercepted claim cannot store anything else.
async fn authorise(shared: &Shared, header: &PutHeader) -> Result<Uploader, Status> {
    let missing = || {
        Status::unauthenticated("the header must contain a claim signed by an account or machine")
    };
    let claim = header.claim.as_ref().ok_or_else(missing)?;
    let state = shared.stale_view()?;
    let claimed: PutClaim = ingress::verify_claim(claim, ARTIFACT_PUT, &state)?;
    if ![0, size_of::<Vault>()].contains(&claimed.vault.len())
        || claimed.secret && claimed.vault.is_empty()
    {
        return Err(Status::invalid_argument(
            "a vault id must be 16 bytes long, and a secret requires one",
        ));
    }
    if claimed.sha256 != header.sha256 || claimed.size != header.size {
        return Err(Status::unauthenticated(
            "the claim is for a different artifact than the header",
        ));
    }
    // A stale view may lack the machine's lease, and would count a job's results against the machine's owner.
    let is_unattributed = |from: &Uploader| {
        !header.made_for.is_empty() && from.holder.is_none_or(|of| of == Holder::loose(of.account))
    };
    if let Some(from) = may_store(header, claim, &claimed, &state)
        .filter(|from| !is_unattributed(from) && ingress::check_lifetime(claim, &state).is_ok())
    {
        return Ok(from);
    }
    // The stale view may lack a newly registered key or have an old ledger time, so the check is
    // repeated with a linearizable view.
    let state = shared.view().await?;
    ingress::check_lifetime(claim, &state)?;
    may_store(header, claim, &claimed, &state).ok_or_else(|| {
        let reason = if claim
            .key
            .as_slice()
            .try_into()
            .is_ok_and(|key| state.delegated_key(key).is_some())
        {
            "beyond_role: this member may not store files here"
        } else {
            "no account or machine has this key, or the lease for this checkpoint has ended"
        };
        read_access::barred(&state, &claim.key).unwrap_or_else(|| Status::permission_denied(reason))
    })
}

fn may_store(
    header: &PutHeader,
    claim: &Envelope,
    claimed: &PutClaim,
    state: &State,
) -> Option<Uploader> {
    let key = Key::try_from(claim.key.as_slice()).ok()?;
    let signer = state.key_role(&key)?;
    if let Signer::Machine(machine, _) = signer
        && let Some(dispute) =
            header.made_for.as_slice().try_into().ok().and_then(|id| state.dispute(DisputeId(id)))
    {
        // A full quota must not cost a party its dispute.
        let audience = state.evidence_scope(dispute.job).map_or(Audience::Everybody, Audience::Of);
        let side = dispute.side_of(Player::Machine(machine)).filter(|of| dispute.is_turn(*of))?;
        return Some(Uploader {
            holder: None,
            bytes_max: 0,
            is_overdue: false,
            is_training: true,
            is_checkpoint: false,
            signer,
            party: Some((dispute.id, side)),
            audience,
        });
    }
    // A member uploads like its account, if its role allows that.
    let (acting, member) = (signer, signer.member().map_or(OWN_KEY, |(_, member)| member));
    let signer = signer.member().map_or(signer, |(account, _)| Signer::Account(account));
    if state.member(member).is_some_and(|row| row.terms.role < MemberRole::Submit) {
        return None;
    }
    let scope = match signer {
        // The owner of a training job does not know the job's vault, which its evidence needs.
        Signer::Account(_) if !header.made_for.is_empty() => {
            let job = JobId(header.made_for.as_slice().try_into().ok()?);
            state.manages(acting, job).then_some(())?;
            state.output_scope(job).map(|of| AccessScope { contents: Contents::Given, ..of })
        }
        Signer::Account(owner) => {
            let contents = if claimed.secret { Contents::Secret } else { Contents::Given };
            claimed.vault.as_slice().try_into().ok().map(|vault| AccessScope {
                owner,
                vault,
                contents,
            })
        }
        Signer::Machine(machine, _) if !claimed.vault.is_empty() => {
            let lease = (JobId(claimed.job.as_slice().try_into().ok()?), claimed.attempt);
            let mut volumes = state.mounts(lease.0).iter().map(|of| of.volume);
            let volume = volumes
                .find(|id| storage::vault(&id.0)[..] == claimed.vault)
                .filter(|id| state.writes_volume(machine, lease, *id))?;
            Some(AccessScope {
                owner: state.owner_of(lease.0)?,
                vault: storage::vault(&volume.0),
                contents: Contents::Given,
            })
        }
        Signer::Machine(machine, _) if !header.made_for.is_empty() => {
            let job = JobId(header.made_for.as_slice().try_into().ok()?);
            // A job that this view does not know yet might be private, so the upload is not
            // authorised by this view.
            state.owner_of(job)?;
            state.upload_scope(job, machine)
        }
        Signer::Machine(..) | Signer::Delegate(..) | Signer::Node(_) => None,
    };
    let job = header.made_for.as_slice().try_into().ok().map(JobId);
    let of_job = |job: JobId| Some(Holder { account: state.owner_of(job)?, subject: job.0 });
    let of_vault = scope.map(|of| Holder::of_vault(of.owner, of.vault));
    let is_training = matches!(signer, Signer::Machine(machine, _) if state.machine(machine).is_some_and(|row| row.job.is_some()));
    let party = match (signer, job) {
        (Signer::Account(buyer), Some(job)) => buyers_turn(state, job, buyer),
        _ => None,
    };
    if let Signer::Account(account) = signer
        && state.is_suspended(account)
        && !job.is_some_and(|job| state.is_disputable(job))
    {
        return None;
    }
    let (holder, allowance) = match signer {
        // Checkpoints and volumes count against the job's owner, wherever the job runs.
        Signer::Machine(machine, _) if !claimed.job.is_empty() => {
            let job = JobId(claimed.job.as_slice().try_into().ok()?);
            state
                .array_leases(job)
                .find(|(attempt, lease)| *attempt == claimed.attempt && lease.machine == machine)?;
            (of_vault.or(of_job(job)), Allowance::Overdraft)
        }
        // A full quota must not cost a buyer its bond either.
        Signer::Account(_) if party.is_some() => (None, Allowance::Unlimited),
        Signer::Account(account) => (of_vault.or(Some(Holder::loose(account))), Allowance::Quota),
        // Records and verified results are never refused, because their machine would lose its pay.
        Signer::Machine(machine, owner) => match job.filter(|job| state.works_for(machine, *job)) {
            Some(job) if header.output && state.verification(job).is_none() => {
                (of_job(job), Allowance::Overdraft)
            }
            Some(job) => (of_job(job), Allowance::Unlimited),
            None if is_training => (None, Allowance::Unlimited),
            None => (Some(Holder::loose(owner)), Allowance::Overdraft),
        },
        Signer::Delegate(..) | Signer::Node(_) => return None,
    };
    let quota = holder.map_or(0, |of| state.limits_of(of.account).storage_bytes);
    Some(Uploader {
        holder,
        bytes_max: match allowance {
            Allowance::Quota => quota,
            Allowance::Overdraft => quota.saturating_add(quota / OVERDRAFT_DIVISOR),
            Allowance::Unlimited => 0,
        },
        is_overdue: matches!(signer, Signer::Account(account) if job.is_none() && state.storage_bill(account).is_some_and(|of| of.overdue_ms.is_some())),
        is_training,
        is_checkpoint: matches!(signer, Signer::Machine(machine, _) if is_checkpoint(state, machine, header.size)),
        signer,
        party,
        audience: scope.map_or(Audience::Everybody, |scope| Audience::Of(scope.of_member(member))),
    })
}

/// Returns whether a machine trains or verifies a model whose checkpoints can have this many bytes.
fn is_checkpoint(state: &State, machine: MachineId, bytes: u64) -> bool {
    /// The size of a trainable parameter with AdamW's two moments, in bytes.
    const PARAMETER_BYTES: u64 = 12;
    /// A margin for a checkpoint's samples and for encryption, in bytes.
    const MARGIN_BYTES: u64 = 16 << 20;
    let jobs = state.machine(machine).map(|row| state.jobs_of(row)).unwrap_or_default();
    let parameters = jobs.into_iter().filter_map(|job| Some(state.job(job)?.spec.parameters()));
    parameters.max().is_some_and(|count| bytes <= count * PARAMETER_BYTES + MARGIN_BYTES)
}

/// Returns a dispute of a job in which its buyer has to move, and the buyer's role.
fn buyers_turn(state: &State, job: JobId, buyer: AccountId) -> Option<(DisputeId, Side)> {
    state.disputes_in(job).find_map(|row| {
        Some((row.id, row.side_of(Player::Buyer(buyer)).filter(|side| row.is_turn(*side))?))
    })
}

/// The amount up to which an upload may raise an account's usage.
enum Allowance {
    Quota,
    Overdraft,
    Unlimited,
}

pub(super) fn status(error: ArtifactError) -> Status {
    let code = match &error {
        ArtifactError::Disk(disk) => match disk {
            DiskError::TooLarge { .. }
            | DiskError::ExceedsDeclaredSize { .. }
            | DiskError::WrongHash { .. } => Code::InvalidArgument,
            DiskError::Full { .. } => Code::ResourceExhausted,
            DiskError::Busy | DiskError::Incomplete { .. } => Code::Aborted,
            DiskError::WrongOffset { .. } => Code::OutOfRange,
            DiskError::Bucket(_) => Code::Unavailable,
            DiskError::Io { .. } | DiskError::Catalog { .. } => Code::Internal,
        },
        ArtifactError::Protocol(_) => Code::InvalidArgument,
        ArtifactError::Interrupted(_) => Code::Aborted,
        ArtifactError::Busy(_) => Code::ResourceExhausted,
        ArtifactError::NoQuorum { .. }
        | ArtifactError::Unanswered(_)
        | ArtifactError::Records(_)
        | ArtifactError::Stopping => Code::Unavailable,
        ArtifactError::Unknown(_) => Code::NotFound,
    };
    if code == Code::Internal {
        tracing::error!(%error, "the artifact store failed");
    }
    Status::new(code, error.to_string())
}
