//! Files by content: data sets, deltas, checkpoints, models. An artifact counts as stored once a quorum of coordinators
//! has its bytes on disk, so that it survives whatever the log that names it survives.
//!
//! [`disk`] is the folder of this coordinator, [`peers`] the way to the others. File work is blocking and runs on the
//! runtime's blocking threads, never on those that carry connections.

pub(crate) mod audiences;
mod checkpoints;
pub(crate) mod disk;
mod passing;
pub(crate) mod peers;
pub(crate) mod quota;
pub(crate) mod retention;
mod upload;

use audiences::{Audience, Audiences};
use disk::{Disk, DiskError, Held};
use futures::{Stream, StreamExt as _, stream::FuturesUnordered};
use matrixai_proto::v1;
use matrixai_protocol::{Hash, Sha256};
use peers::{PeerError, Peers};
use quota::Quota;
use std::{
    collections::BTreeMap,
    fs::File,
    io::{Read as _, Seek as _, SeekFrom},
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

use crate::{files, telemetry::Metrics};

/// Most bytes in one message of an upload or download.
pub(crate) const CHUNK_BYTES_MAX: usize = 1 << 20;

/// Bytes that are sent in one message; small enough that a message never waits long behind another.
const CHUNK_BYTES: usize = 256 << 10;

/// Chunks read ahead of a receiver.
const READ_AHEAD: usize = 4;

/// Uploads of clients at once. Peers have as many of their own, so that clients cannot keep a quorum from forming.
const UPLOADS_MAX: usize = 64;

/// Downloads of clients at once.
const DOWNLOADS_MAX: usize = 512;

/// How long a download waits for its place.
const PLACE_WAIT: Duration = Duration::from_secs(5);

/// File under the store's folder with the bytes taken from each account.
const TAKEN: &str = "taken";
/// File there that says who may read what.
const AUDIENCES: &str = "audiences";
/// Folder there of what is only on its way between machines, which may take half as many bytes again.
const PASSING: &str = "passing";
/// Fetches from peers at once.
const FETCHES_MAX: usize = 32;

/// An upload whose sender is silent for this long is ended; what came is kept.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// How long `put` waits for a quorum.
const QUORUM_WAIT: Duration = Duration::from_secs(20);

/// Why an artifact could not be stored or had.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ArtifactError {
    /// The store of this coordinator refused or failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The sender broke the protocol of an upload.
    #[error("{0}")]
    Protocol(&'static str),
    /// The sender's stream failed or fell silent.
    #[error("the upload broke off: {0}; ask for its state and go on from there")]
    Broken(String),
    /// Too many at once.
    #[error("{0} are running already, as many as this coordinator takes: try again shortly")]
    Busy(&'static str),
    /// Stored here, but not yet on a quorum.
    #[error("{replicas} of the {quorum} coordinators that must hold it do: send it again ({why})")]
    NoQuorum {
        /// Coordinators that hold it.
        replicas: u32,
        /// Coordinators that must.
        quorum: u32,
        /// What the last failing peer said.
        why: String,
    },
    /// So many do not have it that it was never stored, or is no longer.
    #[error("no coordinator that answers has the artifact {0}")]
    Unknown(String),
    /// Nobody who answered has it, and others who may have it did not answer.
    #[error("the coordinators that may have the artifact {0} do not answer: try again")]
    Unanswered(String),
    /// The runtime is stopping.
    #[error("this coordinator is stopping")]
    Stopping,
}

/// Who sends an artifact.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sender {
    /// For whom.
    pub(crate) audience: Audience,
    /// Whether it is here, and he may read it.
    pub(crate) reads: bool,
    /// See [`disk::own_name`].
    pub(crate) own_name: Hash,
}

/// The artifacts of this coordinator and its way to those of the others. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Artifacts {
    disk: Arc<Disk>,
    /// See `artifacts/passing.rs`.
    passing: Arc<Disk>,
    quota: Arc<Quota>,
    audiences: Arc<Audiences>,
    peers: Arc<dyn Peers>,
    metrics: Arc<Metrics>,
    uploads: Arc<Semaphore>,
    copies: Arc<Semaphore>,
    downloads: Arc<Semaphore>,
    fetches: Arc<Semaphore>,
    /// One fetch an artifact; who comes later waits for it.
    fetching: Arc<Mutex<BTreeMap<Hash, Weak<tokio::sync::Mutex<()>>>>>,
}

impl Artifacts {
    /// Opens the folder of this coordinator (blocking: it is swept) and limits it to `bytes_max`.
    ///
    /// # Errors
    /// [`DiskError::Io`] names what could not be read or made.
    pub(crate) fn open(
        root: &Path,
        bytes_max: u64,
        peers: Arc<dyn Peers>,
        metrics: Arc<Metrics>,
    ) -> Result<Self, DiskError> {
        let disk = Disk::open(root, bytes_max)?;
        let quota = Quota::open(&root.join(TAKEN), |hash| matches!(disk.held(hash), Ok(Held::Whole(_))));
        let passing = Disk::open(&root.join(PASSING), bytes_max / 2)?;
        let audiences = Audiences::open(&root.join(AUDIENCES), |hash| is_on(&[&disk, &passing], hash).unwrap_or(true));
        let artifacts = Self {
            disk,
            passing,
            audiences: Arc::new(audiences.map_err(DiskError::io("read", &root.join(AUDIENCES)))?),
            quota: quota.map_err(DiskError::io("read", &root.join(TAKEN)))?,
            peers,
            metrics,
            uploads: Arc::new(Semaphore::new(UPLOADS_MAX)),
            copies: Arc::new(Semaphore::new(UPLOADS_MAX)),
            downloads: Arc::new(Semaphore::new(DOWNLOADS_MAX)),
            fetches: Arc::new(Semaphore::new(FETCHES_MAX)),
            fetching: Arc::default(),
        };
        artifacts.gauge();
        Ok(artifacts)
    }

    /// What this coordinator itself has.
    ///
    /// # Errors
    /// [`ArtifactError::Disk`] when the disk fails.
    pub(crate) async fn stat(&self, hash: Hash) -> Result<Held, ArtifactError> {
        let disk = Arc::clone(&self.disk);
        blocking(move || disk.held(&hash)).await
    }

    /// What has been taken from whom.
    pub(crate) fn quota(&self) -> &Arc<Quota> {
        &self.quota
    }

    /// Who may read what.
    pub(crate) fn audiences(&self) -> &Audiences {
        &self.audiences
    }

    /// Takes an upload that starts at `offset` and answers the number of coordinators that hold the bytes on disk, once
    /// that is a quorum. An artifact that is here already is not written again; whoever may not read it has to bring all its bytes,
    /// since he may afterwards.
    ///
    /// # Errors
    /// [`ArtifactError`]; what came before a failure is kept for going on, unless it was the wrong bytes.
    #[tracing::instrument(name = "artifacts.put", skip_all, fields(artifact = %hex::encode(hash), size))]
    pub(crate) async fn put<S>(
        &self,
        hash: Hash,
        size: u64,
        offset: u64,
        from: Sender,
        chunks: S,
    ) -> Result<u32, ArtifactError>
    where
        S: Stream<Item = Result<Vec<u8>, ArtifactError>> + Send,
    {
        let permit = admitted(&self.uploads, "uploads")?;
        let audiences = [from.audience];
        match self.stat(hash).await? {
            Held::Whole(_) if !from.reads => {
                prove(chunks, hash, size).await?;
                self.renew(hash, &audiences).await?;
            }
            Held::Whole(held) if held == size => {
                drain(chunks, size, |_| ()).await?;
                self.renew(hash, &audiences).await?;
            }
            Held::Whole(_) => {
                return Err(ArtifactError::Protocol("the size is not that of the artifact with this hash"));
            }
            Held::Part(_) => {
                let disk = Arc::clone(&self.disk);
                let public = from.audience == Audience::Everybody;
                let names = if public { [hash, from.own_name] } else { [from.own_name, hash] };
                let upload = blocking(move || disk.upload_as(names, hash, size, offset)).await?;
                self.take(upload, chunks, &audiences).await?;
            }
        }
        // The disk is done with; waiting for the others needs no place among the uploads.
        drop(permit);
        self.replicate(hash, size, from.audience).await
    }

    /// The receiving half of `Peer.Store`: a copy from another coordinator. The caller has checked the claim in the
    /// first message and passes that message with the rest.
    ///
    /// # Errors
    /// [`ArtifactError`], as [`Artifacts::put`].
    pub(crate) async fn receive<S>(
        &self,
        hash: Hash,
        size: u64,
        audience: Audience,
        chunks: S,
    ) -> Result<(), ArtifactError>
    where
        S: Stream<Item = Result<Vec<u8>, ArtifactError>> + Send,
    {
        let _permit = admitted(&self.copies, "copies from peers")?;
        if let Held::Whole(held) = self.stat(hash).await? {
            if held != size {
                return Err(ArtifactError::Protocol("the size is not that of the artifact with this hash"));
            }
            drain(chunks, size, |_| ()).await?;
            return self.renew(hash, &[audience]).await;
        }
        let disk = Arc::clone(&self.disk);
        let upload = blocking(move || disk.private(hash, size)).await?;
        self.take(upload, chunks, &[audience]).await
    }

    /// The bytes from `offset` on, in chunks, and the size of the whole. Where `fetch` is set, an artifact that is not
    /// here is first fetched from a peer, checked and kept.
    ///
    /// Errors of the disk end the stream. One read from its beginning is hashed on the way: if its bytes have changed
    /// on disk, the copy is removed and the stream ends with an error, so that the next attempt fetches it anew.
    ///
    /// # Errors
    /// [`ArtifactError::Unknown`] when nobody has it, [`ArtifactError::Unanswered`] when that cannot be said; [`ArtifactError`] otherwise.
    pub(crate) async fn get(
        &self,
        hash: Hash,
        offset: u64,
        fetch: bool,
    ) -> Result<(u64, mpsc::Receiver<Result<Vec<u8>, DiskError>>), ArtifactError> {
        let place = timeout(PLACE_WAIT, Arc::clone(&self.downloads).acquire_owned()).await;
        let Ok(Ok(place)) = place else { return Err(ArtifactError::Busy("downloads")) };
        if matches!(self.stat(hash).await?, Held::Part(_)) {
            if !fetch {
                return Err(ArtifactError::Unknown(hex::encode(hash)));
            }
            if self.is_passing(hash).await? {
                return Self::chunks(&self.passing, hash, offset, Some(place)).await;
            }
            self.fetch(hash).await?;
        }
        Self::chunks(&self.disk, hash, offset, Some(place)).await
    }

    /// Bytes on this disk or promised to running uploads, and the limit.
    pub(crate) fn usage(&self) -> (u64, u64) {
        (self.disk.bytes(), self.disk.bytes_max())
    }

    /// Learns who else may read an artifact that is here: this coordinator may have been away when it was stored for them.
    pub(crate) async fn catch_up(&self, hash: Hash) -> Result<(), ArtifactError> {
        let asked: FuturesUnordered<_> =
            self.peers.others().into_iter().map(|peer| peers::audiences(self, peer, hash)).collect();
        // Whoever stored it did so with a majority, of which one is among any majority.
        let answers = asked.filter_map(|answer| std::future::ready(answer.ok()));
        let learnt: Vec<Audience> = answers.take(self.peers.quorum().saturating_sub(1) as usize).concat().await;
        let this = self.clone();
        blocking(move || this.audiences.add(&hash, &learnt, || Ok(true), || Ok(()))).await
    }

    /// What is here already counts as stored now, and has these readers too.
    async fn renew(&self, hash: Hash, audiences: &[Audience]) -> Result<(), ArtifactError> {
        let (this, audiences) = (self.clone(), audiences.to_vec());
        blocking(move || this.audiences.add(&hash, &audiences, || Ok(true), || this.disk.renew(&hash))).await
    }

    async fn take<S>(&self, upload: Upload, chunks: S, audiences: &[Audience]) -> Result<(), ArtifactError>
    where
        S: Stream<Item = Result<Vec<u8>, ArtifactError>> + Send,
    {
        let mut chunks = std::pin::pin!(chunks);
        let mut upload = upload;
        while let Some(chunk) = next(&mut chunks).await? {
            upload = blocking(move || upload.write(&chunk).map(|()| upload)).await?;
        }
        let (this, audiences) = (self.clone(), audiences.to_vec());
        blocking(move || {
            upload.commit_within(|hash, place| {
                this.audiences.add(hash, &audiences, || is_on(&[&this.disk, &this.passing], hash), place)
            })
        })
        .await?;
        self.gauge();
        Ok(())
    }

    /// Copies to the peers and returns as soon as a quorum (this coordinator included) holds it; the others are served
    /// in the background.
    #[tracing::instrument(name = "artifacts.replicate", skip_all)]
    async fn replicate(&self, hash: Hash, size: u64, audience: Audience) -> Result<u32, ArtifactError> {
        let quorum = self.peers.quorum();
        let mut replicas = 1;
        let mut why = String::from("no other coordinator answers");
        let mut copies: FuturesUnordered<_> = self
            .peers
            .others()
            .into_iter()
            .map(|peer| {
                let this = self.clone();
                // A task of its own, so that a copy goes on after the quorum is there and the client has its answer.
                tokio::spawn(async move { peers::store(&this, peer, hash, size, audience).await })
            })
            .collect();
        let all = async {
            while replicas < quorum {
                match copies.next().await {
                    None => return,
                    Some(Ok(Ok(()))) => replicas += 1,
                    Some(Ok(Err(error))) => why = error.to_string(),
                    Some(Err(error)) => why = error.to_string(),
                }
            }
        };
        if timeout(QUORUM_WAIT, all).await.is_err() {
            why = format!("the others did not answer in {} s", QUORUM_WAIT.as_secs());
        }
        if replicas < quorum { Err(ArtifactError::NoQuorum { replicas, quorum, why }) } else { Ok(replicas) }
    }

    #[tracing::instrument(name = "artifacts.fetch", skip_all, fields(artifact = %hex::encode(hash)))]
    async fn fetch(&self, hash: Hash) -> Result<(), ArtifactError> {
        let _permit = admitted(&self.fetches, "fetches from peers")?;
        let turn = self.turn(hash);
        let _turn = turn.lock().await;
        if matches!(self.stat(hash).await?, Held::Whole(_)) {
            return Ok(());
        }
        // This coordinator among them.
        let mut without = 1u32;
        for peer in self.peers.others() {
            let id = peer.id;
            match peers::fetch(self, peer, hash).await {
                Ok(()) => {
                    self.metrics.artifacts_fetched.inc();
                    return Ok(());
                }
                Err(PeerError::Absent) => without = without.saturating_add(1),
                Err(error) => {
                    tracing::warn!(peer = id, artifact = %hex::encode(hash), %error, "an artifact could not be fetched");
                }
            }
        }
        // What is stored is on a majority, of which one is among any majority.
        let nobody = without >= self.peers.quorum();
        Err(if nobody { ArtifactError::Unknown } else { ArtifactError::Unanswered }(hex::encode(hash)))
    }

    fn turn(&self, hash: Hash) -> Arc<tokio::sync::Mutex<()>> {
        let mut fetching = self.fetching.lock().unwrap_or_else(PoisonError::into_inner);
        fetching.retain(|_, turn| turn.strong_count() > 0);
        if let Some(turn) = fetching.get(&hash).and_then(Weak::upgrade) {
            return turn;
        }
        let turn = Arc::default();
        fetching.insert(hash, Arc::downgrade(&turn));
        turn
    }

    /// `place` is kept until the last chunk has been taken.
    async fn chunks(
        from: &Arc<Disk>,
        hash: Hash,
        offset: u64,
        place: Option<OwnedSemaphorePermit>,
    ) -> Result<(u64, mpsc::Receiver<Result<Vec<u8>, DiskError>>), ArtifactError> {
        let disk = Arc::clone(from);
        let opened = blocking(move || {
            let Some((mut file, size)) = disk.read(&hash)? else { return Ok(None) };
            if offset <= size {
                file.seek(SeekFrom::Start(offset)).map_err(DiskError::io("seek in", &disk.path(&hash)))?;
            }
            Ok(Some((file, size)))
        });
        let (file, size) = opened.await?.ok_or_else(|| ArtifactError::Unknown(hex::encode(hash)))?;
        if offset > size {
            return Err(ArtifactError::Protocol("the offset lies behind the end of the artifact"));
        }
        let (sender, receiver) = mpsc::channel(READ_AHEAD);
        let hasher = (offset == 0).then(Sha256::new);
        let mut reading = Reading { disk: Arc::clone(from), hash, file, hasher };
        // A blocking thread for each chunk, not for each reader: those who read slowly or not at all would hold them all.
        tokio::spawn(async move {
            let _place = place;
            loop {
                let read = spawn_blocking(move || (reading.next(), reading)).await;
                let Ok((part, kept)) = read else { return };
                reading = kept;
                let Some(part) = part.transpose() else { return };
                let failed = part.is_err();
                // A receiver that went away, or takes nothing for this long, wants no more.
                let sent = timeout(SILENCE_MAX, sender.send(part)).await;
                if failed || !matches!(sent, Ok(Ok(()))) {
                    return;
                }
            }
        });
        Ok((size, receiver))
    }

    fn gauge(&self) {
        let (bytes, max) = self.usage();
        self.metrics.artifacts_bytes.set(i64::try_from(bytes).unwrap_or(i64::MAX));
        self.metrics.artifacts_bytes_max.set(i64::try_from(max).unwrap_or(i64::MAX));
    }
}

/// An artifact that is being read, and hashed if it is read from its beginning.
#[derive(Debug)]
struct Reading {
    disk: Arc<Disk>,
    hash: Hash,
    file: File,
    hasher: Option<Sha256>,
}

impl Reading {
    /// The next chunk (blocking); none behind the last one, if the bytes are still the ones that they were.
    fn next(&mut self) -> Result<Option<Vec<u8>>, DiskError> {
        let path = self.disk.path(&self.hash);
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        let read = (&mut self.file).take(CHUNK_BYTES as u64).read_to_end(&mut chunk);
        if let Err(error) = &read
            && files::is_damage(error)
        {
            self.discard(&path, "an artifact cannot be read from its disk any more: the copy is removed");
        }
        if read.map_err(DiskError::io("read", &path))? > 0 {
            if let Some(hasher) = self.hasher.as_mut() {
                hasher.update(&chunk);
            }
            return Ok(Some(chunk));
        }
        let Some(got) = self.hasher.take().map(Sha256::finish) else { return Ok(None) };
        if got == self.hash {
            return Ok(None);
        }
        self.discard(&path, "an artifact's bytes have changed on disk: the copy is removed");
        Err(DiskError::WrongHash { wanted: hex::encode(self.hash), got: hex::encode(got) })
    }

    /// Removes a damaged copy, so that it counts as none and is fetched anew.
    fn discard(&self, path: &Path, why: &str) {
        tracing::error!(path = %path.display(), "{why}");
        if let Err(error) = self.disk.discard(&self.hash) {
            tracing::error!(%error, "the damaged copy could not be removed");
        }
    }
}

/// Reads the hash of a wire message.
///
/// # Errors
/// [`ArtifactError::Protocol`] when it is no SHA-256.
pub(crate) fn hash(bytes: &[u8]) -> Result<Hash, ArtifactError> {
    bytes.try_into().map_err(|_| ArtifactError::Protocol("sha256 must be 32 bytes long"))
}

/// The chunks of a `Peer.Store` stream: what came with the first message, then the rest.
pub(crate) fn store_chunks<S>(first: Vec<u8>, rest: S) -> impl Stream<Item = Result<Vec<u8>, ArtifactError>> + Send
where
    S: Stream<Item = Result<v1::StoreRequest, tonic::Status>> + Send,
{
    let rest = rest.map(|message| match message {
        Ok(message) => Ok(message.data),
        Err(status) => Err(ArtifactError::Broken(status.message().to_owned())),
    });
    futures::stream::iter((!first.is_empty()).then_some(Ok(first))).chain(rest)
}

async fn next<S>(chunks: &mut std::pin::Pin<&mut S>) -> Result<Option<Vec<u8>>, ArtifactError>
where
    S: Stream<Item = Result<Vec<u8>, ArtifactError>>,
{
    match timeout(SILENCE_MAX, chunks.next()).await {
        Err(_) => Err(ArtifactError::Broken(format!("nothing came for {} s", SILENCE_MAX.as_secs()))),
        Ok(Some(Ok(chunk))) if chunk.len() > CHUNK_BYTES_MAX => {
            Err(ArtifactError::Protocol("a message may carry at most 1 MiB of data"))
        }
        Ok(Some(chunk)) => chunk.map(Some),
        Ok(None) => Ok(None),
    }
}

/// Reads a stream to its end without keeping it: answering before a client has finished sending looks like a broken
/// connection to some of them.
async fn drain<S>(chunks: S, size: u64, mut see: impl FnMut(&[u8]) + Send) -> Result<(), ArtifactError>
where
    S: Stream<Item = Result<Vec<u8>, ArtifactError>> + Send,
{
    let mut chunks = std::pin::pin!(chunks);
    let mut seen = 0;
    while let Some(chunk) = next(&mut chunks).await? {
        seen += chunk.len() as u64;
        if seen > size {
            return Err(DiskError::TooMuch { size }.into());
        }
        see(&chunk);
    }
    Ok(())
}

/// Reads a stream that must bring an artifact's bytes, all of them.
async fn prove<S>(chunks: S, hash: Hash, size: u64) -> Result<(), ArtifactError>
where
    S: Stream<Item = Result<Vec<u8>, ArtifactError>> + Send,
{
    let (mut hasher, mut received) = (Sha256::new(), 0);
    drain(chunks, size, |chunk| {
        hasher.update(chunk);
        received += chunk.len() as u64;
    })
    .await?;
    match hasher.finish() {
        _ if received < size => Err(DiskError::Short { received, size }.into()),
        got if got != hash => Err(DiskError::WrongHash { wanted: hex::encode(hash), got: hex::encode(got) }.into()),
        _ => Ok(()),
    }
}

/// Whether one of these folders has a whole artifact.
fn is_on(disks: &[&Disk], hash: &Hash) -> Result<bool, DiskError> {
    disks.iter().try_fold(false, |found, disk| Ok(found || matches!(disk.held(hash)?, Held::Whole(_))))
}

fn admitted(places: &Arc<Semaphore>, what: &'static str) -> Result<OwnedSemaphorePermit, ArtifactError> {
    Arc::clone(places).try_acquire_owned().map_err(|_| ArtifactError::Busy(what))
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
