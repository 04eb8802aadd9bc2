//! The content-addressed store for datasets, deltas, checkpoints and models. An artifact counts as
//! stored once a quorum of coordinators has it on disk, so it is as durable as the log that
//! references it.
//!
//! [`disk`] manages this coordinator's directory, [`catalog`] lists its contents, and [`peers`] copies artifacts between
//! coordinators. File I/O runs on the runtime's blocking threads, never on the threads that serve
//! connections.

pub(crate) mod audiences;
mod billing;
mod catalog;
mod catalog_copy;
mod checkpoints;
mod chunks;
mod deletion;
pub(crate) mod disk;
mod error;
pub(crate) mod evidence;
mod evidence_report;
pub(crate) mod inventory;
mod layout;
mod local;
mod migration;
mod objects;
mod offloading;
pub(crate) mod peers;
pub(crate) mod quota;
mod reader;
pub(crate) mod retention;
mod retired_checkpoints;
#[cfg(test)]
mod tests;
mod transient;
mod upload;

pub(crate) use catalog::CATALOG_FILE;
pub(crate) use catalog_copy::{copy_catalog, update_catalog_copy};
use chunks::{IDLE_TIMEOUT, drain, next, verify_possession};
pub(crate) use error::ArtifactError;
pub(crate) use migration::{AUDIENCES_FILE, USAGE_FILE};

use crate::{bucket::OperatorBucket, telemetry::Metrics};
use audiences::Audience;
use disk::{DiskError, DiskStore, Presence};
use evidence::{EvidenceReserve, Space};
use futures::{Stream, StreamExt as _, stream::FuturesUnordered};
use matrixai_proto::artifacts::ArtifactVerifier;
use matrixai_proto::v1;
use matrixai_protocol::Hash;
use objects::{Claims, Objects};
use peers::{PeerError, Peers};
use quota::{Holder, Quota};
use reader::ArtifactReader;
use std::{
    collections::BTreeMap,
    io::{Seek as _, SeekFrom},
    path::Path,
    sync::{Arc, Mutex, PoisonError, Weak},
    time::Duration,
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    task::spawn_blocking,
    time::timeout,
};
use upload::Upload;

/// The number of chunks read ahead of the receiver of a download.
const READ_AHEAD: usize = 4;

/// The maximum number of concurrent client uploads. Peers have a separate limit of the same size,
/// so that clients cannot block replication to a quorum.
const UPLOADS_MAX: usize = 64;

/// The maximum number of concurrent client downloads.
const DOWNLOADS_MAX: usize = 512;

/// The maximum time that an artifact download waits when the limit on concurrent downloads has been
/// reached.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of artifacts that are fetched from other coordinators at the same time.
const FETCHES_MAX: usize = 32;

/// The maximum time that `put` waits for replication to a quorum, in addition to the transfer time.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(20);

/// The client that uploads an artifact.
#[derive(Debug, Clone, Copy)]
pub(crate) struct UploadSource {
    /// The readers for whom the artifact is uploaded.
    pub(crate) audience: Audience,
    /// The account and the job or vault that the artifact counts against, if any.
    pub(crate) holder: Option<Holder>,
    /// Whether the artifact is already stored here and the uploader may read it.
    pub(crate) can_read: bool,
    /// The name under which this uploader's partial upload is kept. See
    /// [`disk::private_partial_name`].
    pub(crate) partial_name: Hash,
    pub(crate) space: Space,
}

/// This coordinator's artifact store and its links to the other coordinators' stores. Cloning is
/// cheap.
#[derive(Debug, Clone)]
pub(crate) struct ArtifactStore {
    disk: Arc<DiskStore>,
    /// The store for artifacts that are only in transit between machines. See
    /// `artifacts/transient.rs`.
    transient: Arc<DiskStore>,
    quota: Arc<Quota>,
    evidence: Arc<EvidenceReserve>,
    peers: Arc<dyn Peers>,
    metrics: Arc<Metrics>,
    uploads: Arc<Semaphore>,
    copies: Arc<Semaphore>,
    downloads: Arc<Semaphore>,
    fetches: Arc<Semaphore>,
    /// A lock per artifact being fetched, so that concurrent requests share one fetch.
    fetching: Arc<Mutex<BTreeMap<Hash, Weak<tokio::sync::Mutex<()>>>>>,
}

impl ArtifactStore {
    /// Opens the store's directory with a size limit of `bytes_max`, and an optional bucket. Blocks while cleaning up
    /// interrupted uploads.
    ///
    /// # Errors
    /// Returns [`DiskError::Io`] with the path that could not be read or created.
    pub(crate) fn open(
        root: &Path,
        (bytes_max, bucket): (u64, Option<Arc<OperatorBucket>>),
        peers: Arc<dyn Peers>,
        metrics: Arc<Metrics>,
    ) -> Result<Self, DiskError> {
        let objects = Objects::open(root)?;
        let artifacts = Self {
            transient: DiskStore::open(objects.transient(), bytes_max / 2, None)?,
            quota: Quota::new(Arc::clone(&objects.catalog)),
            disk: DiskStore::open(objects, bytes_max, bucket)?,
            evidence: Arc::default(),
            peers,
            metrics,
            uploads: Arc::new(Semaphore::new(UPLOADS_MAX)),
            copies: Arc::new(Semaphore::new(UPLOADS_MAX)),
            downloads: Arc::new(Semaphore::new(DOWNLOADS_MAX)),
            fetches: Arc::new(Semaphore::new(FETCHES_MAX)),
            fetching: Arc::default(),
        };
        artifacts.update_gauges();
        Ok(artifacts)
    }

    /// Receives an upload starting at `offset`, waits until a quorum has it on disk, and returns
    /// the number of replicas. An artifact that is already stored is not written again. An uploader
    /// without read access to it must still send all its bytes, because uploading grants that
    /// access.
    ///
    /// # Errors
    /// Returns an [`ArtifactError`]. Data received before a failure is kept for resumption, unless
    /// its hash was wrong.
    #[tracing::instrument(name = "artifacts.put", skip_all, fields(artifact = %hex::encode(hash), size))]
    pub(crate) async fn put<S>(
        &self,
        hash: Hash,
        size: u64,
        offset: u64,
        from: UploadSource,
        chunks: S,
    ) -> Result<u32, ArtifactError>
    where
        S: Stream<Item = Result<Vec<u8>, ArtifactError>> + Send,
    {
        let permit = try_acquire(&self.uploads, "uploads")?;
        let claims =
            Claims { audiences: vec![from.audience], holders: Vec::from_iter(from.holder) };
        match self.stat(hash).await? {
            Presence::Complete(_) if !from.can_read => {
                verify_possession(chunks, hash, size).await?;
                self.renew(hash, claims).await?;
            }
            Presence::Complete(held) if held == size => {
                drain(chunks, size, |_| ()).await?;
                self.renew(hash, claims).await?;
            }
            Presence::Complete(_) => {
                return Err(ArtifactError::Protocol(
                    "the declared size differs from that of the stored artifact with this hash",
                ));
            }
            // Evidence is not resumed, because an idle partial upload must not occupy the reserve.
            Presence::Partial(_) if from.space == Space::Evidence && offset == 0 => {
                self.write_whole((hash, size), from.space, chunks, claims).await?;
            }
            Presence::Partial(_) => {
                let disk = Arc::clone(&self.disk);
                let public = from.audience == Audience::Everybody;
                let names =
                    if public { [hash, from.partial_name] } else { [from.partial_name, hash] };
                let upload = blocking(move || disk.upload_as(names, hash, size, offset)).await?;
                self.write_upload(upload, chunks, claims).await?;
            }
        }
        // The local write is finished, so waiting for peers does not need an upload slot.
        drop(permit);
        self.replicate(hash, size, (from.audience, from.holder, from.space)).await
    }

    /// Receives a copy from another coordinator, as the server side of `Peer.Store`. The caller has
    /// verified the claim in the first message and passes that message's data with the rest.
    ///
    /// # Errors
    /// Fails like [`ArtifactStore::put`].
    pub(crate) async fn receive<S>(
        &self,
        hash: Hash,
        size: u64,
        (audience, holder, space): (Audience, Option<Holder>, Space),
        chunks: S,
    ) -> Result<(), ArtifactError>
    where
        S: Stream<Item = Result<Vec<u8>, ArtifactError>> + Send,
    {
        let _permit = try_acquire(&self.copies, "copies from peers")?;
        let claims = Claims { audiences: vec![audience], holders: Vec::from_iter(holder) };
        if let Presence::Complete(held) = self.stat(hash).await? {
            if held != size {
                return Err(ArtifactError::Protocol(
                    "the declared size differs from that of the stored artifact with this hash",
                ));
            }
            drain(chunks, size, |_| ()).await?;
            return self.renew(hash, claims).await;
        }
        self.write_whole((hash, size), space, chunks, claims).await
    }

    /// Returns the artifact's total size and a stream of its chunks from `offset`. If `fetch` is
    /// set, a missing artifact is first fetched from a peer, verified and stored.
    ///
    /// A disk error ends the stream. A read from offset 0 is hashed as it is streamed. If the file
    /// is corrupt, it is deleted and the stream ends with an error, so that the next attempt
    /// fetches a fresh copy.
    ///
    /// # Errors
    /// Returns [`ArtifactError::Unknown`] if no coordinator has the artifact,
    /// [`ArtifactError::Unanswered`] if too few responded to know, and another [`ArtifactError`]
    /// for other failures.
    pub(crate) async fn get(
        &self,
        hash: Hash,
        offset: u64,
        fetch: bool,
    ) -> Result<(u64, mpsc::Receiver<Result<Vec<u8>, DiskError>>), ArtifactError> {
        let permit = timeout(PERMIT_TIMEOUT, Arc::clone(&self.downloads).acquire_owned()).await;
        let Ok(Ok(permit)) = permit else { return Err(ArtifactError::Busy("downloads")) };
        let disk = Arc::clone(&self.disk);
        let location = blocking(move || disk.objects.locate(&hash)).await?;
        if fetch && !location.is_some_and(|location| location.is_local()) {
            if self.is_transient(hash).await? {
                return Self::chunks(&self.transient, hash, offset, Some(permit)).await;
            }
            self.fetch(hash, Space::Ordinary).await?;
        }
        Self::chunks(&self.disk, hash, offset, Some(permit)).await
    }

    /// Returns the bytes stored or reserved for running uploads, and the store's limit.
    pub(crate) fn usage(&self) -> (u64, u64) {
        (self.disk.bytes(), self.disk.bytes_max())
    }

    /// Asks the peers for additional readers of a local artifact, which may have been added while
    /// this coordinator was offline.
    pub(crate) async fn sync_audiences(&self, hash: Hash) -> Result<(), ArtifactError> {
        let asked: FuturesUnordered<_> = self
            .peers
            .others()
            .into_iter()
            .map(|peer| peers::audiences(self, peer, hash))
            .collect();
        // Every upload reached a majority, and any two majorities overlap, so asking a majority is
        // enough.
        let answers = asked.filter_map(|answer| std::future::ready(answer.ok()));
        let learnt: Vec<Audience> =
            answers.take(self.peers.quorum().saturating_sub(1) as usize).concat().await;
        let disk = Arc::clone(&self.disk);
        blocking(move || disk.objects.add_readers(&hash, &learnt)).await
    }

    /// Refreshes the storage time of a local artifact, and adds the given readers and holders.
    async fn renew(&self, hash: Hash, claims: Claims) -> Result<(), ArtifactError> {
        let disk = Arc::clone(&self.disk);
        match blocking(move || disk.objects.renew(&hash, &claims)).await? {
            true => Ok(()),
            false => {
                Err(ArtifactError::Interrupted("the artifact was deleted meanwhile".to_owned()))
            }
        }
    }

    async fn write_upload<S>(
        &self,
        upload: Upload,
        chunks: S,
        claims: Claims,
    ) -> Result<(), ArtifactError>
    where
        S: Stream<Item = Result<Vec<u8>, ArtifactError>> + Send,
    {
        let mut chunks = std::pin::pin!(chunks);
        let mut upload = upload;
        while let Some(chunk) = next(&mut chunks).await? {
            upload = blocking(move || upload.write(&chunk).map(|()| upload)).await?;
        }
        blocking(move || upload.commit_for(Some(&claims))).await?;
        self.update_gauges();
        Ok(())
    }

    /// Copies an artifact to the peers and returns as soon as a quorum, including this coordinator,
    /// holds it. The remaining copies finish in the background.
    #[tracing::instrument(name = "artifacts.replicate", skip_all)]
    async fn replicate(
        &self,
        hash: Hash,
        size: u64,
        stored_for: (Audience, Option<Holder>, Space),
    ) -> Result<u32, ArtifactError> {
        let quorum = self.peers.quorum();
        let mut replicas = 1;
        let mut reason = String::from("no other coordinator is responding");
        let mut copies: FuturesUnordered<_> = self
            .peers
            .others()
            .into_iter()
            .map(|peer| {
                let this = self.clone();
                // Each copy runs in its own task, so that it continues after the quorum is reached
                // and the client is answered.
                tokio::spawn(async move { peers::store(&this, peer, hash, size, stored_for).await })
            })
            .collect();
        let all = async {
            while replicas < quorum {
                match copies.next().await {
                    None => return,
                    Some(Ok(Ok(()))) => replicas += 1,
                    Some(Ok(Err(error))) => reason = error.to_string(),
                    Some(Err(error)) => reason = error.to_string(),
                }
            }
        };
        let wait = QUORUM_TIMEOUT + peers::transfer_time(size);
        if timeout(wait, all).await.is_err() {
            reason = format!("the other coordinators did not respond within {} s", wait.as_secs());
        }
        if replicas < quorum {
            Err(ArtifactError::NoQuorum { replicas, quorum, reason })
        } else {
            Ok(replicas)
        }
    }

    #[tracing::instrument(name = "artifacts.fetch", skip_all, fields(artifact = %hex::encode(hash)))]
    async fn fetch(&self, hash: Hash, space: Space) -> Result<(), ArtifactError> {
        let _permit = try_acquire(&self.fetches, "fetches from peers")?;
        let lock = self.fetch_lock(hash);
        let _guard = lock.lock().await;
        let (disk, reserve) = (Arc::clone(&self.disk), self.evidence.bytes_for(space));
        let outage = match blocking(move || disk.restore(&hash, reserve)).await {
            Ok(true) => return Ok(()),
            Ok(false) => None,
            Err(error @ ArtifactError::Disk(DiskError::Bucket(_))) => Some(error),
            Err(error) => return Err(error),
        };
        // The count of coordinators that lack the artifact starts with this one.
        let mut absent_count = 1u32;
        for peer in self.peers.others() {
            let id = peer.id;
            match peers::fetch(self, peer, hash, space).await {
                Ok(()) => {
                    self.metrics.artifacts_fetched.inc();
                    return Ok(());
                }
                Err(PeerError::Absent) => absent_count = absent_count.saturating_add(1),
                Err(error) => {
                    tracing::warn!(peer = id, artifact = %hex::encode(hash), %error, "could not fetch an artifact from a peer");
                }
            }
        }
        outage.map_or(Ok(()), Err)?;
        // A stored artifact is on a majority, so it does not exist if a majority lacks it.
        let nobody = absent_count >= self.peers.quorum();
        Err(if nobody { ArtifactError::Unknown } else { ArtifactError::Unanswered }(hex::encode(
            hash,
        )))
    }

    fn fetch_lock(&self, hash: Hash) -> Arc<tokio::sync::Mutex<()>> {
        let mut fetching = self.fetching.lock().unwrap_or_else(PoisonError::into_inner);
        fetching.retain(|_, turn| turn.strong_count() > 0);
        if let Some(turn) = fetching.get(&hash).and_then(Weak::upgrade) {
            return turn;
        }
        let turn = Arc::default();
        fetching.insert(hash, Arc::downgrade(&turn));
        turn
    }

    /// Streams a local artifact in chunks, holding the download permit until the last chunk is
    /// consumed.
    async fn chunks(
        from: &Arc<DiskStore>,
        hash: Hash,
        offset: u64,
        permit: Option<OwnedSemaphorePermit>,
    ) -> Result<(u64, mpsc::Receiver<Result<Vec<u8>, DiskError>>), ArtifactError> {
        let disk = Arc::clone(from);
        let opened = blocking(move || {
            let Some((mut file, size)) = disk.read(&hash)? else { return Ok(None) };
            if offset <= size {
                file.seek(SeekFrom::Start(offset))
                    .map_err(DiskError::io("seek in", &disk.objects.path(&hash)))?;
            }
            Ok(Some((file, size)))
        });
        let (file, size) =
            opened.await?.ok_or_else(|| ArtifactError::Unknown(hex::encode(hash)))?;
        if offset > size {
            return Err(ArtifactError::Protocol("the offset is beyond the end of the artifact"));
        }
        let (sender, receiver) = mpsc::channel(READ_AHEAD);
        let hasher = (offset == 0).then(|| ArtifactVerifier::new(hash));
        let mut reader = ArtifactReader { disk: Arc::clone(from), hash, file, hasher };
        // A blocking thread is used per chunk rather than per reader, because slow or stalled
        // readers would otherwise occupy all of them.
        tokio::spawn(async move {
            let _permit = permit;
            loop {
                let read = spawn_blocking(move || (reader.next(), reader)).await;
                let Ok((part, kept)) = read else { return };
                reader = kept;
                let Some(part) = part.transpose() else { return };
                let failed = part.is_err();
                // The download ends if the receiver has disconnected or reads nothing within the
                // idle timeout.
                let sent = timeout(IDLE_TIMEOUT, sender.send(part)).await;
                if failed || !matches!(sent, Ok(Ok(()))) {
                    return;
                }
            }
        });
        Ok((size, receiver))
    }

    fn update_gauges(&self) {
        let (bytes, max) = self.usage();
        self.metrics.artifacts_bytes.set(i64::try_from(bytes).unwrap_or(i64::MAX));
        self.metrics.bucket_bytes.set(catalog::signed(self.disk.objects.catalog.bucket_bytes()));
        self.metrics.artifacts_bytes_max.set(i64::try_from(max).unwrap_or(i64::MAX));
    }

    /// Lets evidence exceed the store's limit by this many bytes.
    pub(crate) fn with_evidence_reserve(self, bytes: u64) -> Self {
        Self { evidence: Arc::new(EvidenceReserve::new(bytes)), ..self }
    }

    pub(crate) fn evidence(&self) -> &EvidenceReserve {
        &self.evidence
    }

    /// Stores an artifact in an upload that cannot be resumed, and notes if evidence finds no space.
    async fn write_whole<S>(
        &self,
        (hash, size): (Hash, u64),
        space: Space,
        chunks: S,
        claims: Claims,
    ) -> Result<(), ArtifactError>
    where
        S: Stream<Item = Result<Vec<u8>, ArtifactError>> + Send,
    {
        let (disk, reserve) = (Arc::clone(&self.disk), self.evidence.bytes_for(space));
        let written = match blocking(move || disk.upload_beyond_limit(hash, size, reserve)).await {
            Ok(upload) => self.write_upload(upload, chunks, claims).await,
            Err(error) => Err(error),
        };
        let is_full = matches!(written, Err(ArtifactError::Disk(DiskError::Full { .. })));
        if is_full && space == Space::Evidence {
            self.evidence.refused_evidence.note();
        }
        written
    }
}

/// Parses an artifact hash from a protobuf field.
///
/// # Errors
/// Returns [`ArtifactError::Protocol`] if the field is not 32 bytes long.
pub(crate) fn hash(bytes: &[u8]) -> Result<Hash, ArtifactError> {
    bytes.try_into().map_err(|_| ArtifactError::Protocol("sha256 must be 32 bytes long"))
}

/// Returns the chunks of a `Peer.Store` stream, starting with the data of its first message.
pub(crate) fn store_chunks<S>(
    first: Vec<u8>,
    rest: S,
) -> impl Stream<Item = Result<Vec<u8>, ArtifactError>> + Send
where
    S: Stream<Item = Result<v1::StoreRequest, tonic::Status>> + Send,
{
    let rest = rest.map(|message| match message {
        Ok(message) => Ok(message.data),
        Err(status) => Err(ArtifactError::Interrupted(status.message().to_owned())),
    });
    futures::stream::iter((!first.is_empty()).then_some(Ok(first))).chain(rest)
}

fn try_acquire(
    semaphore: &Arc<Semaphore>,
    what: &'static str,
) -> Result<OwnedSemaphorePermit, ArtifactError> {
    Arc::clone(semaphore).try_acquire_owned().map_err(|_| ArtifactError::Busy(what))
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, DiskError> + Send + 'static,
) -> Result<T, ArtifactError> {
    match spawn_blocking(work).await {
        Ok(result) => Ok(result?),
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        Err(_) => Err(ArtifactError::Stopping),
    }
}
