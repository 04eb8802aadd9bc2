//! Files by content: fetched from any coordinator and stored with a quorum of them. Both go on where they broke off, at
//! another coordinator if need be; what arrives is believed only when its hash is right.
//!
//! A coordinator that cannot be reached is tried again for as long as the task lives; only answers count against a task.

mod cache;

pub(crate) use cache::Cache;

use crate::coordinators::{Backoff, Coordinators};
use crate::identity::IdentityError;
use crate::sealer::Sealer;
use crate::turns::Turns;
use cache::Named;
use matrixai_proto::{
    envelope::SignatureError,
    v1::{
        Envelope, GetReply, GetRequest, PutHeader, PutRequest, StatRequest, artifacts_client::ArtifactsClient,
        put_request::Part,
    },
};
use matrixai_protocol::{ARTIFACT_BYTES_MAX, Hash, sha256};
use std::{path::Path, sync::Arc, time::Duration};
use tokio::{
    fs::OpenOptions,
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::timeout,
};
use tonic::{Code, Status, transport::Channel};

/// Bytes in one message of an upload; at most 1 MiB is allowed.
const CHUNK_BYTES: usize = 512 << 10;
/// Rounds over all coordinators in which one gives a definite "no", before a transfer is given up.
const REFUSED_ROUNDS_MAX: u32 = 6;
/// Pauses between rounds.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// Slowest upload that is waited for, bytes a second.
const SPEED_MIN: u64 = 64 << 10;

/// Why an artifact cannot be fetched or stored.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ArtifactError {
    #[error("no coordinator gives artifact {artifact}: {last}")]
    Unavailable { artifact: String, last: Status },
    #[error("no coordinator takes artifact {artifact}: {last}")]
    Refused { artifact: String, last: Status },
    #[error("artifact {artifact} has {found} bytes, {limit} are expected at most")]
    TooLarge { artifact: String, found: u64, limit: u64 },
    #[error(transparent)]
    Disk(#[from] IdentityError),
    #[error("sign a request: {0}")]
    Signature(#[from] SignatureError),
}

/// The cache and the way to the coordinators.
#[derive(Debug, Clone)]
pub(crate) struct Artifacts {
    /// The job for which it reads and stores, and whose the cached files are; none for what is everybody's.
    client: Option<([u8; 20], [u8; 20])>,
    /// One download of each at a time: they would write to the same file.
    downloads: Arc<Turns<Hash, ()>>,
    cache: Arc<Cache>,
    coordinators: Arc<Coordinators>,
    sealer: Arc<Sealer>,
    timeout: Duration,
}

/// An array, and the fencing number of a lease of it.
pub(crate) type Lease = ([u8; 20], u32);

/// What an upload is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// To be on a quorum; of a checkpoint, under this lease.
    Storing(Option<Lease>),
    /// The same of what another machine has probably stored.
    Delivering,
    /// To be with one coordinator, for other machines.
    Passing,
}

/// How one attempt at one coordinator failed.
enum Failed {
    /// Nobody there, or not now.
    Unreachable(Status),
    /// An answer, and not the wanted one.
    Answered(Status),
    /// No other coordinator will help.
    Fatal(ArtifactError),
}

impl From<Status> for Failed {
    fn from(status: Status) -> Self {
        match status.code() {
            Code::NotFound
            | Code::InvalidArgument
            | Code::OutOfRange
            | Code::PermissionDenied
            | Code::Unauthenticated
            | Code::DataLoss
            | Code::Unimplemented => Self::Answered(status),
            // Down, busy, full, electing, or broken: this may pass.
            _ => Self::Unreachable(status),
        }
    }
}

impl From<IdentityError> for Failed {
    fn from(error: IdentityError) -> Self {
        Self::Fatal(error.into())
    }
}

impl Artifacts {
    pub(crate) fn new(
        cache: Arc<Cache>,
        coordinators: Arc<Coordinators>,
        sealer: Arc<Sealer>,
        timeout: Duration,
    ) -> Self {
        Self { client: None, downloads: Arc::default(), cache, coordinators, sealer, timeout }
    }

    /// The same for a job of a tenant: it reads what that job may, and what it stores is as private as the job.
    pub(crate) fn of_job(&self, job: [u8; 20], tenant: [u8; 20]) -> Self {
        Self { client: Some((job, tenant)), ..self.clone() }
    }

    fn job(&self) -> Vec<u8> {
        self.client.map(|(job, _)| job.to_vec()).unwrap_or_default()
    }

    fn named(&self, hash: &Hash) -> Named {
        Named::new(*hash, self.client.as_ref().map(|(_, tenant)| tenant))
    }

    /// The artifact's bytes, from this disk or a coordinator; at most `bytes_max` of them.
    pub(crate) async fn get(&self, hash: &Hash, bytes_max: u64) -> Result<Arc<[u8]>, ArtifactError> {
        let (cache, named) = (Arc::clone(&self.cache), self.named(hash));
        let turn = self.downloads.of(named.name);
        let _turn = turn.lock().await;
        if let Some(bytes) = blocking(move || cache.read(&named)).await? {
            return Ok(bytes);
        }
        let bytes = self.download(hash, bytes_max, Some(&self.cache.partial(&named))).await?;
        let cache = Arc::clone(&self.cache);
        Ok(blocking(move || cache.adopt(&named, bytes.len() as u64).map(|()| bytes.into())).await?)
    }

    /// The same from a coordinator, and nothing of it touches this disk.
    pub(crate) async fn get_unkept(&self, hash: &Hash, bytes_max: u64) -> Result<Vec<u8>, ArtifactError> {
        self.download(hash, bytes_max, None).await
    }

    /// `partial`: the file that outlives this worker with what has come so far.
    async fn download(&self, hash: &Hash, bytes_max: u64, partial: Option<&Path>) -> Result<Vec<u8>, ArtifactError> {
        let limit = bytes_max.min(ARTIFACT_BYTES_MAX);
        let mut last = None;
        let mut refused = 0;
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        while refused < REFUSED_ROUNDS_MAX {
            let mut answered = false;
            for coordinator in self.coordinators.around() {
                match self.get_from(coordinator.channel.clone(), hash, limit, partial).await {
                    Ok(bytes) => return Ok(bytes),
                    Err(Failed::Fatal(error)) => return Err(error),
                    Err(Failed::Unreachable(status)) => last = Some(status),
                    Err(Failed::Answered(status)) => (answered, last) = (true, Some(status)),
                }
            }
            refused += u32::from(answered);
            tokio::time::sleep(backoff.next()).await;
        }
        let last = last.unwrap_or_else(|| Status::unavailable("there is no coordinator"));
        Err(ArtifactError::Unavailable { artifact: hex::encode(hash), last })
    }

    /// Goes on with a download at one coordinator.
    async fn get_from(
        &self,
        channel: Channel,
        hash: &Hash,
        limit: u64,
        partial: Option<&Path>,
    ) -> Result<Vec<u8>, Failed> {
        let (mut bytes, mut file) = (Vec::new(), None);
        if let Some(path) = partial {
            let opened = OpenOptions::new().create(true).read(true).append(true).open(path).await;
            let opened = file.insert(opened.map_err(IdentityError::io("open", path))?);
            opened.read_to_end(&mut bytes).await.map_err(IdentityError::io("read", path))?;
        }
        let mut client = ArtifactsClient::new(channel);
        let request = GetRequest { sha256: hash.to_vec(), offset: bytes.len() as u64, claim: self.read_claim(hash)? };
        let mut replies = match self.timed(client.get(request)).await {
            Ok(replies) => replies.into_inner(),
            // The end of what we have may lie behind the end of the artifact: begin anew next time.
            Err(status) => {
                if matches!(status.code(), Code::OutOfRange | Code::InvalidArgument) {
                    discard(partial).await?;
                }
                return Err(status.into());
            }
        };
        loop {
            let Some(GetReply { data, size, .. }) = self.timed(replies.message()).await? else {
                return Err(Failed::Unreachable(Status::unavailable("the download ended early")));
            };
            if size > limit {
                discard(partial).await?;
                return Err(Failed::Fatal(ArtifactError::TooLarge { artifact: hex::encode(hash), found: size, limit }));
            }
            if let Some((file, path)) = file.as_mut().zip(partial) {
                file.write_all(&data).await.map_err(IdentityError::io("write", path))?;
                file.flush().await.map_err(IdentityError::io("write", path))?;
            }
            bytes.reserve_exact(usize::try_from(size).unwrap_or(0).saturating_sub(bytes.len()));
            bytes.extend_from_slice(&data);
            if bytes.len() as u64 >= size {
                break;
            }
        }
        let (found, bytes) = blocking(move || (sha256(&[&bytes]), bytes)).await;
        if found == *hash {
            return Ok(bytes);
        }
        discard(partial).await?;
        Err(Failed::Answered(Status::data_loss("the bytes are not what their hash says")))
    }

    fn read_claim(&self, hash: &Hash) -> Result<Option<Envelope>, Failed> {
        let claim = self.client.map(|(job, _)| self.sealer.read(hash, job));
        claim.transpose().map_err(|error| Failed::Fatal(error.into()))
    }

    /// Stores bytes under their hash with a quorum of coordinators; returns once they have them on disk.
    pub(crate) async fn put(&self, hash: &Hash, bytes: Arc<[u8]>) -> Result<(), ArtifactError> {
        let (cache, named, kept) = (Arc::clone(&self.cache), self.named(hash), Arc::clone(&bytes));
        blocking(move || cache.write(&named, &kept)).await?;
        self.send(hash, bytes).await
    }

    /// The same without keeping it here: also where the disk is full.
    pub(crate) async fn send(&self, hash: &Hash, bytes: Arc<[u8]>) -> Result<(), ArtifactError> {
        self.send_for(hash, bytes, None).await
    }

    /// The same, for a checkpoint: under which lease it is stored.
    pub(crate) async fn send_for(
        &self,
        hash: &Hash,
        bytes: Arc<[u8]>,
        lease: Option<Lease>,
    ) -> Result<(), ArtifactError> {
        self.send_as(hash, bytes, Purpose::Storing(lease)).await
    }

    /// Makes sure that a quorum holds it; a coordinator that has the bytes is not sent them again.
    pub(crate) async fn deliver(&self, hash: &Hash, bytes: Arc<[u8]>) -> Result<(), ArtifactError> {
        self.send_as(hash, bytes, Purpose::Delivering).await
    }

    /// Hands it to one coordinator, that of the session if it answers, where other machines find it.
    pub(crate) async fn pass(&self, hash: &Hash, bytes: Arc<[u8]>) -> Result<(), ArtifactError> {
        self.send_as(hash, bytes, Purpose::Passing).await
    }

    async fn send_as(&self, hash: &Hash, bytes: Arc<[u8]>, purpose: Purpose) -> Result<(), ArtifactError> {
        let mut last = None;
        let mut refused = 0;
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        while refused < REFUSED_ROUNDS_MAX {
            let mut answered = false;
            for coordinator in self.coordinators.around() {
                match self.put_at(coordinator.channel.clone(), hash, &bytes, purpose).await {
                    Ok(()) => return Ok(()),
                    Err(Failed::Fatal(error)) => return Err(error),
                    Err(Failed::Unreachable(status)) => last = Some(status),
                    Err(Failed::Answered(status)) => (answered, last) = (true, Some(status)),
                }
            }
            refused += u32::from(answered);
            tokio::time::sleep(backoff.next()).await;
        }
        let last = last.unwrap_or_else(|| Status::unavailable("there is no coordinator"));
        Err(ArtifactError::Refused { artifact: hex::encode(hash), last })
    }

    async fn put_at(&self, channel: Channel, hash: &Hash, bytes: &Arc<[u8]>, purpose: Purpose) -> Result<(), Failed> {
        let mut client = ArtifactsClient::new(channel);
        let stat = self
            .timed(client.stat(StatRequest { sha256: hash.to_vec(), claim: self.read_claim(hash)? }))
            .await?
            .into_inner();
        // Also a whole artifact is put again: one coordinator's copy is not a quorum's.
        let received = match purpose {
            Purpose::Delivering if stat.complete => bytes.len() as u64,
            Purpose::Storing(_) | Purpose::Delivering if stat.received <= bytes.len() as u64 => stat.received,
            Purpose::Storing(_) | Purpose::Delivering | Purpose::Passing => 0,
        };
        match self.upload(&mut client, hash, bytes, received, purpose).await {
            // Somebody else's upload may have moved the mark meanwhile.
            Err(Failed::Answered(_)) if received > 0 => self.upload(&mut client, hash, bytes, 0, purpose).await,
            result => result,
        }
    }

    async fn upload(
        &self,
        client: &mut ArtifactsClient<Channel>,
        hash: &Hash,
        bytes: &Arc<[u8]>,
        offset: u64,
        purpose: Purpose,
    ) -> Result<(), Failed> {
        let size = bytes.len() as u64;
        let lease = if let Purpose::Storing(lease) = purpose { lease } else { None };
        let claim = self.sealer.put(hash, size, lease).map_err(|error| Failed::Fatal(error.into()))?;
        let header = PutHeader {
            sha256: hash.to_vec(),
            size,
            offset,
            claim: Some(claim),
            passing: purpose == Purpose::Passing,
            made_for: self.job(),
            renews: false,
        };
        let bytes = Arc::clone(bytes);
        let start = usize::try_from(offset).unwrap_or(bytes.len());
        let chunks = (start..bytes.len()).step_by(CHUNK_BYTES).map(move |at| {
            let end = bytes.len().min(at + CHUNK_BYTES);
            PutRequest { part: Some(Part::Data(bytes[at..end].to_vec())) }
        });
        let requests = std::iter::once(PutRequest { part: Some(Part::Header(header)) }).chain(chunks);
        let patience = self.timeout + Duration::from_secs(size / SPEED_MIN);
        let reply = timeout(patience, client.put(tokio_stream::iter(requests))).await;
        reply.map_err(|_| Status::deadline_exceeded("the upload took too long"))??;
        Ok(())
    }

    async fn timed<T>(&self, call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        let late = |_| Err(Status::deadline_exceeded("no answer in time"));
        timeout(self.timeout, call).await.unwrap_or_else(late)
    }
}

async fn discard(partial: Option<&Path>) -> Result<(), IdentityError> {
    let Some(path) = partial else { return Ok(()) };
    match tokio::fs::remove_file(path).await {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(IdentityError::io("remove", path)(error)),
        _ => Ok(()),
    }
}

/// Runs disk work where it may block.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // The runtime is going down: this task ends with it.
            Err(_) => std::future::pending().await,
        },
    }
}
