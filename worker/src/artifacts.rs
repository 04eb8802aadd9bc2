//! The worker's client for content-addressed artifacts, which are downloaded from any coordinator
//! and uploaded to a quorum. Interrupted transfers resume, at another coordinator if necessary, and
//! downloads are verified against their hash.
//!
//! An unreachable coordinator is retried for as long as the task runs. Only definite refusals count
//! towards giving up.

mod cache;

pub(crate) use cache::Cache;

use crate::coordinators::{Backoff, Coordinators};
use crate::identity::IdentityError;
use crate::keyed_locks::KeyedLocks;
use crate::sealer::Sealer;
use cache::CacheKey;
use matrixai_encryption::{Cipher, HashMask};
use matrixai_model::WeightFile;
use matrixai_proto::membership::MemberChannel;
use matrixai_proto::{
    artifacts::{self, Download, DownloadError},
    envelope::SignatureError,
    v1::{Envelope, PutHeader, StatRequest},
};
use matrixai_protocol::array::Vault;
use matrixai_protocol::{Hash, MODEL_BYTES_MAX};
use std::{io, path::Path, sync::Arc, time::Duration};
use tokio::{fs::OpenOptions, io::AsyncWriteExt as _, time::timeout};
use tonic::{Code, Status};

/// The number of bytes in one upload message. The protocol allows at most 1 MiB.
const CHUNK_BYTES: usize = 512 << 10;
/// A transfer is abandoned after this many passes over all coordinators in which at least one gave
/// a definite refusal.
const REFUSED_ROUNDS_MAX: u32 = 6;
/// The minimum and maximum backoff between rounds of trying every coordinator.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// The slowest upload speed, in bytes per second, that the timeout allows for.
const SPEED_MIN: u64 = 64 << 10;

/// An error in downloading or uploading an artifact.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ArtifactError {
    #[error("no coordinator could provide artifact {artifact}: {last}")]
    Unavailable { artifact: String, last: Status },
    #[error("no coordinator accepted artifact {artifact}: {last}")]
    Refused { artifact: String, last: Status },
    #[error("artifact {artifact} has {found} bytes, but at most {limit} are expected")]
    TooLarge { artifact: String, found: u64, limit: u64 },
    #[error(transparent)]
    Disk(#[from] IdentityError),
    #[error("cannot sign a request: {0}")]
    Signature(#[from] SignatureError),
}

/// The artifact client: a local cache and the connections to the coordinators.
#[derive(Debug, Clone)]
pub(crate) struct Artifacts {
    /// The job on whose behalf artifacts are read and stored, and the tenant that owns the cached
    /// files. `None` for public artifacts.
    client: Option<([u8; 20], [u8; 20])>,
    /// Whether the uploads are output files, which a coordinator refuses far beyond their owner's quota.
    stores_outputs: bool,
    /// The key of an encrypted training or inference job, and its mask. Callers still name artifacts by the hashes of
    /// their plaintexts, and the cache holds those plaintexts.
    names: (Cipher, HashMask),
    /// Per-artifact locks, because concurrent downloads of one artifact would write to the same
    /// file.
    downloads: Arc<KeyedLocks<Hash, ()>>,
    cache: Arc<Cache>,
    /// The cache of base models, whose files would displace everything else and each other.
    models: Arc<Cache>,
    coordinators: Arc<Coordinators>,
    sealer: Arc<Sealer>,
    timeout: Duration,
}

/// An array job's ID and the fencing number of one of its leases.
pub(crate) type Lease = ([u8; 20], u32);

/// The purpose of an artifact's upload, which determines how the artifact is replicated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// Store the artifact with a quorum. A checkpoint is stored under the given lease.
    Storing(Option<Lease>),
    /// Store the artifact with a quorum, in the vault of a volume that the lease writes to.
    Volume(Lease, Vault),
    /// Ensure that a quorum holds an artifact that another machine has probably stored already.
    Delivering,
    /// Store the artifact with one coordinator, from which other machines fetch it.
    Transient,
}

/// The place where a download collects an artifact's bytes.
enum Destination<'a> {
    Memory(&'a mut Vec<u8>),
    /// A file that lets the download survive a restart. The bytes are not also kept in memory,
    /// because a base model can have many gigabytes.
    File(&'a Path),
}

/// The failure of one attempt to transfer an artifact to or from one coordinator.
enum AttemptError {
    /// The coordinator is unreachable or temporarily unavailable.
    Unreachable(Status),
    /// The coordinator gave a definite refusal.
    Refused(Status),
    /// The transfer failed in a way that trying another coordinator cannot fix.
    Fatal(ArtifactError),
}

impl From<Status> for AttemptError {
    fn from(status: Status) -> Self {
        match status.code() {
            Code::NotFound
            | Code::InvalidArgument
            | Code::OutOfRange
            | Code::PermissionDenied
            | Code::Unauthenticated
            | Code::DataLoss
            | Code::Unimplemented => Self::Refused(status),
            // The coordinator is down, busy, full, electing or broken, all of which may be
            // temporary.
            _ => Self::Unreachable(status),
        }
    }
}

impl From<IdentityError> for AttemptError {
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
        let (downloads, models) = (Arc::default(), Arc::clone(&cache));
        Self {
            client: None,
            stores_outputs: false,
            names: Default::default(),
            downloads,
            cache,
            models,
            coordinators,
            sealer,
            timeout,
        }
    }

    /// Gives base models a cache of their own.
    pub(crate) fn with_model_cache(self, models: Arc<Cache>) -> Self {
        Self { models, ..self }
    }

    /// Returns a client that keeps its downloads in the cache of base models.
    pub(crate) fn for_models(&self) -> Self {
        Self { cache: Arc::clone(&self.models), ..self.clone() }
    }

    /// Returns a client for a tenant's job. It can read what that job may read, and its uploads are
    /// as private as the job.
    pub(crate) fn for_job(&self, job: [u8; 20], tenant: [u8; 20]) -> Self {
        Self { client: Some((job, tenant)), ..self.clone() }
    }

    /// Returns a client that stores and reads named artifacts with this key, if it is not empty.
    pub(crate) fn with_names(self, cipher: Cipher) -> Self {
        let mask = cipher.mask();
        Self { names: (cipher, mask), ..self }
    }

    pub(crate) const fn mask(&self) -> &HashMask {
        &self.names.1
    }

    /// Returns a client that uploads the output files of tasks.
    pub(crate) fn for_outputs(&self) -> Self {
        Self { stores_outputs: true, ..self.clone() }
    }

    /// Returns an artifact if it is in the local cache.
    pub(crate) async fn cached(&self, hash: &Hash) -> Option<Arc<[u8]>> {
        let (cache, cache_key) = (Arc::clone(&self.cache), self.cache_key(hash));
        blocking(move || cache.read(&cache_key, cache::read_shared)).await.ok()?
    }

    /// Adds bytes to the local cache. The caller has verified their hash.
    pub(crate) async fn keep(&self, hash: &Hash, bytes: Arc<[u8]>) -> Result<(), ArtifactError> {
        let (cache, cache_key) = (Arc::clone(&self.cache), self.cache_key(hash));
        Ok(blocking(move || cache.write(&cache_key, &bytes)).await?)
    }

    fn job(&self) -> Vec<u8> {
        self.client.map(|(job, _)| job.to_vec()).unwrap_or_default()
    }

    fn cache_key(&self, hash: &Hash) -> CacheKey {
        CacheKey::new(*hash, self.client.as_ref().map(|(_, tenant)| tenant))
    }

    /// Returns an artifact of at most `bytes_max` bytes, from the local cache or a coordinator.
    pub(crate) async fn get(
        &self,
        hash: &Hash,
        bytes_max: u64,
    ) -> Result<Arc<[u8]>, ArtifactError> {
        self.get_with(hash, bytes_max, cache::read_shared).await
    }

    /// Works like [`Artifacts::get`], but maps the cached file into memory instead of reading it.
    pub(crate) async fn map(
        &self,
        hash: &Hash,
        bytes_max: u64,
    ) -> Result<WeightFile, ArtifactError> {
        self.get_with(hash, bytes_max, WeightFile::map).await
    }

    async fn get_with<T: AsRef<[u8]> + Send + 'static>(
        &self,
        hash: &Hash,
        bytes_max: u64,
        open: fn(&Path) -> io::Result<T>,
    ) -> Result<T, ArtifactError> {
        let (cache, cache_key) = (Arc::clone(&self.cache), self.cache_key(hash));
        let download_lock = self.downloads.get(cache_key.name);
        let _guard = download_lock.lock().await;
        if let Some(bytes) = blocking(move || cache.read(&cache_key, open)).await? {
            return Ok(bytes);
        }
        let (cache, partial) = (Arc::clone(&self.cache), self.cache.partial(&cache_key));
        self.download(hash, bytes_max, Destination::File(&partial)).await?;
        let adopt = move || {
            let bytes = open(&partial).map_err(IdentityError::io("read", &partial))?;
            cache.adopt(&cache_key, bytes.as_ref().len() as u64).map(|()| bytes)
        };
        Ok(blocking(adopt).await?)
    }

    /// Downloads an artifact from a coordinator without writing anything to the local disk.
    pub(crate) async fn get_uncached(
        &self,
        hash: &Hash,
        bytes_max: u64,
    ) -> Result<Vec<u8>, ArtifactError> {
        let mut bytes = Vec::new();
        self.download(hash, bytes_max, Destination::Memory(&mut bytes)).await?;
        Ok(bytes)
    }

    /// Downloads an artifact, decrypts it if it is named, and verifies its hash.
    async fn download(
        &self,
        hash: &Hash,
        bytes_max: u64,
        destination: Destination<'_>,
    ) -> Result<(), ArtifactError> {
        let (cipher, hash) = (self.names.0.clone(), *hash);
        let (address, bytes_max) =
            (self.mask().address(&hash), self.mask().stored_bytes(bytes_max));
        let decrypted = match destination {
            _ if !cipher.has_key() => {
                return self.download_stored(&address, bytes_max, destination).await;
            }
            Destination::Memory(bytes) => {
                let mut stored = Vec::new();
                self.download_stored(&address, bytes_max, Destination::Memory(&mut stored)).await?;
                blocking(move || cipher.decrypt_named(&hash, stored))
                    .await
                    .map(|plain| *bytes = plain)
            }
            Destination::File(path) => {
                self.download_stored(&address, bytes_max, Destination::File(path)).await?;
                let partial = path.to_owned();
                let decrypted = blocking(move || {
                    cipher.decrypt_named_file(
                        &hash,
                        &std::fs::File::options().read(true).write(true).open(partial)?,
                    )
                })
                .await;
                if !matches!(decrypted, Ok(Ok(()))) {
                    discard(Some(path)).await?;
                }
                decrypted.map_err(IdentityError::io("decrypt", path))?
            }
        };
        decrypted.map_err(|error| ArtifactError::Unavailable {
            artifact: hex::encode(address),
            last: Status::data_loss(error.to_string()),
        })
    }

    async fn download_stored(
        &self,
        hash: &Hash,
        bytes_max: u64,
        mut destination: Destination<'_>,
    ) -> Result<(), ArtifactError> {
        let limit = bytes_max.min(MODEL_BYTES_MAX);
        let mut last = None;
        let mut refused = 0;
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        while refused < REFUSED_ROUNDS_MAX {
            let mut answered = false;
            for coordinator in self.coordinators.preferred_first() {
                let channel = coordinator.channel.clone();
                match self.get_from(channel, hash, limit, &mut destination).await {
                    Ok(()) => return Ok(()),
                    Err(AttemptError::Fatal(error)) => return Err(error),
                    Err(AttemptError::Unreachable(status)) => last = Some(status),
                    Err(AttemptError::Refused(status)) => (answered, last) = (true, Some(status)),
                }
            }
            refused += u32::from(answered);
            tokio::time::sleep(backoff.next()).await;
        }
        let last =
            last.unwrap_or_else(|| Status::unavailable("no coordinator address is configured"));
        Err(ArtifactError::Unavailable { artifact: hex::encode(hash), last })
    }

    /// Starts or resumes a download at one coordinator.
    async fn get_from(
        &self,
        channel: MemberChannel,
        hash: &Hash,
        limit: u64,
        destination: &mut Destination<'_>,
    ) -> Result<(), AttemptError> {
        let (mut download, mut file) = (Download::new(hash, limit), None);
        match destination {
            Destination::Memory(bytes) => bytes.clear(),
            Destination::File(path) => {
                let opened = OpenOptions::new().create(true).append(true).open(&path).await;
                file = Some((opened.map_err(IdentityError::io("open", path))?, *path));
                // Hashing the bytes from an earlier download attempt can take seconds, so it runs
                // on the blocking thread pool.
                let partial = path.to_path_buf();
                let resume = move || {
                    WeightFile::map(&partial).map(|prefix| download.resuming_after(prefix.bytes()))
                };
                download = blocking(resume).await.map_err(IdentityError::io("read", path))?;
            }
        }
        let partial = file.as_ref().map(|(_, path)| *path);
        if let Err(status) = self.timed(download.connect(channel, self.read_claim(hash)?)).await {
            // The partial file may be longer than the artifact, so discard it and start again next
            // time.
            if matches!(status.code(), Code::OutOfRange | Code::InvalidArgument) {
                discard(partial).await?;
            }
            return Err(status.into());
        }
        let error = loop {
            let data = match self.timed(download.next_chunk()).await {
                Ok(Some(data)) => data,
                Ok(None) => return Ok(()),
                Err(DownloadError::Interrupted(status)) => return Err(status.into()),
                Err(DownloadError::TooLarge { found, limit }) => {
                    let artifact = hex::encode(hash);
                    break AttemptError::Fatal(ArtifactError::TooLarge { artifact, found, limit });
                }
                Err(error @ DownloadError::WrongHash) => {
                    break AttemptError::Refused(Status::data_loss(error.to_string()));
                }
            };
            if let Some((file, path)) = &mut file {
                file.write_all(&data).await.map_err(IdentityError::io("write", path))?;
                file.flush().await.map_err(IdentityError::io("write", path))?;
            }
            if let Destination::Memory(bytes) = destination {
                let size = usize::try_from(download.size()).unwrap_or(0);
                bytes.reserve_exact(size.saturating_sub(bytes.len()));
                bytes.extend_from_slice(&data);
            }
        };
        discard(partial).await?;
        Err(error)
    }

    fn read_claim(&self, hash: &Hash) -> Result<Option<Envelope>, AttemptError> {
        let claim = self.client.map(|(job, _)| self.sealer.read(hash, job));
        claim.transpose().map_err(|error| AttemptError::Fatal(error.into()))
    }

    /// Caches an artifact locally and stores it with a quorum of coordinators. Returns once they
    /// have it on disk.
    pub(crate) async fn put(&self, hash: &Hash, bytes: Arc<[u8]>) -> Result<(), ArtifactError> {
        // The local copy only saves a later download, so a full disk must not cost finished work.
        if let Err(error) = self.keep(hash, Arc::clone(&bytes)).await {
            tracing::debug!(%error, "could not cache a result");
        }
        self.send(hash, bytes).await
    }

    /// Stores an artifact with a quorum without caching it locally.
    pub(crate) async fn send(&self, hash: &Hash, bytes: Arc<[u8]>) -> Result<(), ArtifactError> {
        self.send_for(hash, bytes, None).await
    }

    /// Stores an artifact with a quorum without caching it locally. `lease` is the lease under
    /// which a checkpoint is stored.
    pub(crate) async fn send_for(
        &self,
        hash: &Hash,
        bytes: Arc<[u8]>,
        lease: Option<Lease>,
    ) -> Result<(), ArtifactError> {
        self.send_as(hash, bytes, Purpose::Storing(lease)).await
    }

    /// Stores a part of a volume with a quorum.
    pub(crate) async fn send_to_volume(
        &self,
        hash: &Hash,
        bytes: Arc<[u8]>,
        lease: Lease,
        vault: Vault,
    ) -> Result<(), ArtifactError> {
        self.send_as(hash, bytes, Purpose::Volume(lease, vault)).await
    }

    /// Ensures that a quorum holds an artifact, without resending the bytes to a coordinator that
    /// has them.
    pub(crate) async fn deliver(&self, hash: &Hash, bytes: Arc<[u8]>) -> Result<(), ArtifactError> {
        self.send_as(hash, bytes, Purpose::Delivering).await
    }

    /// Uploads an artifact to one coordinator, preferably the session's, from which other machines
    /// can fetch it.
    pub(crate) async fn put_transient(
        &self,
        hash: &Hash,
        bytes: Arc<[u8]>,
    ) -> Result<(), ArtifactError> {
        self.send_as(hash, bytes, Purpose::Transient).await
    }

    async fn send_as(
        &self,
        hash: &Hash,
        bytes: Arc<[u8]>,
        purpose: Purpose,
    ) -> Result<(), ArtifactError> {
        let (cipher, plain_hash) = (self.names.0.clone(), *hash);
        let bytes = match cipher.has_key() {
            true => {
                blocking(move || cipher.encrypt_named(&plain_hash, &bytes).map_or(bytes, Arc::from))
                    .await
            }
            false => bytes,
        };
        let hash = &self.mask().address(hash);
        let mut last = None;
        let mut refused = 0;
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        while refused < REFUSED_ROUNDS_MAX {
            let mut answered = false;
            for coordinator in self.coordinators.preferred_first() {
                match self.put_at(coordinator.channel.clone(), hash, &bytes, purpose).await {
                    Ok(()) => return Ok(()),
                    Err(AttemptError::Fatal(error)) => return Err(error),
                    Err(AttemptError::Unreachable(status)) => last = Some(status),
                    Err(AttemptError::Refused(status)) => (answered, last) = (true, Some(status)),
                }
            }
            refused += u32::from(answered);
            tokio::time::sleep(backoff.next()).await;
        }
        let last =
            last.unwrap_or_else(|| Status::unavailable("no coordinator address is configured"));
        Err(ArtifactError::Refused { artifact: hex::encode(hash), last })
    }

    async fn put_at(
        &self,
        channel: MemberChannel,
        hash: &Hash,
        bytes: &Arc<[u8]>,
        purpose: Purpose,
    ) -> Result<(), AttemptError> {
        let request = StatRequest { sha256: hash.to_vec(), claim: self.read_claim(hash)? };
        let stat = self.timed(artifacts::stat(channel.clone(), request)).await?;
        // Upload even if this coordinator has the complete artifact, because one copy is not a
        // quorum.
        let received = match purpose {
            Purpose::Delivering if stat.complete => bytes.len() as u64,
            Purpose::Storing(_) | Purpose::Volume(..) | Purpose::Delivering
                if stat.received <= bytes.len() as u64 =>
            {
                stat.received
            }
            Purpose::Storing(_)
            | Purpose::Volume(..)
            | Purpose::Delivering
            | Purpose::Transient => 0,
        };
        match self.upload(channel.clone(), hash, bytes, received, purpose).await {
            // A concurrent upload may have changed the resume offset, so retry from the start.
            Err(AttemptError::Refused(_)) if received > 0 => {
                self.upload(channel, hash, bytes, 0, purpose).await
            }
            result => result,
        }
    }

    async fn upload(
        &self,
        channel: MemberChannel,
        hash: &Hash,
        bytes: &Arc<[u8]>,
        offset: u64,
        purpose: Purpose,
    ) -> Result<(), AttemptError> {
        let size = bytes.len() as u64;
        let (lease, vault) = match purpose {
            Purpose::Storing(lease) => (lease, None),
            Purpose::Volume(lease, vault) => (Some(lease), Some(vault)),
            Purpose::Delivering | Purpose::Transient => (None, None),
        };
        let claim = self
            .sealer
            .put(hash, size, lease, vault)
            .map_err(|error| AttemptError::Fatal(error.into()))?;
        let header = PutHeader {
            sha256: hash.to_vec(),
            size,
            offset,
            claim: Some(claim),
            passing: purpose == Purpose::Transient,
            made_for: self.job(),
            renews: false,
            output: self.stores_outputs,
        };
        let upload = artifacts::upload(channel, header, Arc::clone(bytes), CHUNK_BYTES, drop);
        let upload_timeout = self.timeout + Duration::from_secs(size / SPEED_MIN);
        let reply = timeout(upload_timeout, upload).await;
        reply.map_err(|_| Status::deadline_exceeded("the upload took too long"))??;
        Ok(())
    }

    async fn timed<T, E: From<Status>>(
        &self,
        call: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let late =
            |_| Err(Status::deadline_exceeded("the coordinator did not respond in time").into());
        timeout(self.timeout, call).await.unwrap_or_else(late)
    }
}

async fn discard(partial: Option<&Path>) -> Result<(), IdentityError> {
    let Some(path) = partial else { return Ok(()) };
    match tokio::fs::remove_file(path).await {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(IdentityError::io("remove", path)(error))
        }
        _ => Ok(()),
    }
}

/// Runs blocking disk work on the runtime's blocking thread pool.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // The runtime is shutting down, and this task ends with it.
            Err(_) => std::future::pending().await,
        },
    }
}
