//! Uploads a checkpoint: hard-links its files, splits them into parts, sends the new parts to the
//! coordinators, and records the manifest in the ledger.

use super::{
    chunking::{LinkedFiles, Part, manifest},
    lease::{CheckpointLease, lock},
    listing::Listing,
};
use crate::{
    artifacts::{ArtifactError, blocking},
    run::array::programs::dirs::OwnedDir,
    submit::{self, SubmitError},
};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use matrixai_proto::v1::{Checkpoint, SaveCheckpoint, command::Kind};
use matrixai_protocol::{Hash, checkpoint::Origin, sha256};
use rustix::{process::setpriority_process, thread::gettid};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, Permissions},
    io::{self, ErrorKind},
    os::unix::fs::PermissionsExt as _,
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};
use tokio::{sync::oneshot, time::timeout};

/// The number of concurrent part uploads while the program runs, and after it has exited, when
/// other work is waiting for the machine.
const CONCURRENT_UPLOADS: usize = 2;
const CONCURRENT_UPLOADS_FINAL: usize = 8;
/// The timeout for uploading a checkpoint, and how long the parts of an abandoned upload are
/// assumed to remain stored. Coordinators keep unreferenced parts for a day.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(12 * 3_600);
pub(super) const SENT_PARTS_TTL_MS: u64 = 8 * 3_600_000;
/// The timeout for one part. If no coordinator accepts uploads, links to files that the program
/// removed must not fill this disk for hours.
const PART_TIMEOUT: Duration = Duration::from_secs(600);
/// The timeout for a task's final checkpoint, for which its lease waits.
const FINAL_UPLOAD_TIMEOUT: Duration = Duration::from_secs(300);
/// The niceness of the thread that reads checkpoint files, which is the lowest priority so that
/// programs are not slowed down.
const LOWEST_PRIORITY: i32 = 19;

/// The reason why a checkpoint was not uploaded.
#[derive(Debug, thiserror::Error)]
pub(super) enum UploadError {
    /// The program kept writing. The upload is retried once the directory is quiet again.
    #[error("the checkpoint's files changed during the upload")]
    Changed,
    #[error("{0}")]
    Files(io::Error),
    #[error(transparent)]
    Artifact(#[from] ArtifactError),
    #[error(transparent)]
    Ledger(#[from] SubmitError),
    #[error("the checkpoint upload timed out")]
    TimedOut,
}

impl From<io::Error> for UploadError {
    fn from(error: io::Error) -> Self {
        // These I/O errors mean that a checkpoint file was removed or truncated.
        let changed = matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof);
        if changed { Self::Changed } else { Self::Files(error) }
    }
}

/// A checkpoint to upload.
#[derive(Debug)]
pub(super) struct CheckpointUpload {
    pub(super) lease: Arc<CheckpointLease>,
    pub(super) task: u64,
    pub(super) dir: Arc<OwnedDir>,
    /// The fingerprint of the checkpoint's files at the time when they were found complete.
    pub(super) fingerprint: Hash,
    /// The ledger time in ms since which the files have been unchanged.
    pub(super) from_ms: u64,
    /// Whether the program marked the checkpoint as complete, in which case it may keep writing
    /// other files.
    pub(super) marked: bool,
    /// Whether the program has exited, so that this is its final checkpoint.
    pub(super) last: bool,
}

/// A task's most recently stored checkpoint.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in crate::run::array::programs) struct StoredCheckpoint {
    pub(super) manifest: Hash,
    /// The total size of the checkpoint's files in bytes.
    pub(in crate::run::array::programs) bytes: u64,
    /// The parts that need not be uploaded again while this checkpoint is retained.
    pub(super) parts: BTreeSet<Hash>,
}

/// The uploaded parts of checkpoints whose upload has not completed.
pub(super) type Sent = Arc<Mutex<SentParts>>;

#[derive(Debug, Default)]
pub(super) struct SentParts {
    pub(super) parts: BTreeSet<Hash>,
    /// The ledger time in ms before which none of these parts was uploaded.
    pub(super) since_ms: u64,
}

/// A checkpoint that has been split into parts.
struct SplitCheckpoint {
    files: Arc<LinkedFiles>,
    parts: Vec<Part>,
    manifest: Checkpoint,
    bytes: u64,
    until_ms: u64,
    _links: OwnedDir,
}

impl CheckpointUpload {
    /// Uploads the checkpoint, skipping the parts in `known`.
    pub(super) async fn store(
        self,
        known: &BTreeSet<Hash>,
        sent: &Sent,
    ) -> Result<StoredCheckpoint, UploadError> {
        let limit = if self.last { FINAL_UPLOAD_TIMEOUT } else { UPLOAD_TIMEOUT };
        timeout(limit, self.send(known, sent)).await.unwrap_or(Err(UploadError::TimedOut))
    }

    fn origin(&self) -> Origin {
        (self.lease.array, self.task)
    }

    async fn send(
        self,
        known: &BTreeSet<Hash>,
        sent: &Sent,
    ) -> Result<StoredCheckpoint, UploadError> {
        let mut split = self.split().await?;
        split.manifest.task_index = lock(&self.lease.indices).get(&self.task).copied();
        let (job, origin, lease) =
            (&self.lease.job, self.origin(), (self.lease.array, self.lease.attempt));
        let is_new =
            |part: &&Part| !known.contains(&part.hash) && !lock(sent).parts.contains(&part.hash);
        let new: BTreeMap<Hash, Part> =
            split.parts.iter().filter(is_new).map(|part| (part.hash, *part)).collect();
        let count = new.len();
        let concurrency = if self.last { CONCURRENT_UPLOADS_FINAL } else { CONCURRENT_UPLOADS };
        let sending = stream::iter(new.into_values()).map(|part| {
            let (files, cipher) = (Arc::clone(&split.files), job.cipher.clone());
            async move {
                let artifact = blocking(move || files.read(&part, origin, &cipher)).await?;
                let bytes = artifact.len() as u64;
                let sending = job.artifacts.send_for(&part.hash, artifact.into(), Some(lease));
                timeout(PART_TIMEOUT, sending).await.map_err(|_| UploadError::TimedOut)??;
                lock(sent).parts.insert(part.hash);
                Ok::<u64, UploadError>(bytes)
            }
        });
        let bytes_sent = sending
            .buffer_unordered(concurrency)
            .try_fold(0, |sum, bytes| async move { Ok(sum + bytes) })
            .await?;
        let manifest_bytes = job.cipher.manifest_artifact(origin, &split.manifest);
        let manifest_hash = sha256(&[&manifest_bytes]);
        job.artifacts.send_for(&manifest_hash, manifest_bytes.into(), Some(lease)).await?;
        let save = SaveCheckpoint {
            job: self.lease.array.to_vec(),
            attempt: self.lease.attempt,
            task: self.task,
            manifest: manifest_hash.to_vec(),
            bytes: split.bytes,
            from_ms: self.from_ms,
            until_ms: split.until_ms,
        };
        submit::submit(&job.env.coordinators, &job.env.sealer, Kind::SaveCheckpoint(save)).await?;
        let (task, bytes, parts) = (self.task, split.bytes, split.parts.len());
        tracing::info!(task, bytes, parts, new = count, sent = bytes_sent, "stored a checkpoint");
        lock(sent).parts.clear();
        Ok(StoredCheckpoint {
            manifest: manifest_hash,
            bytes: split.bytes,
            parts: split.parts.iter().map(|part| part.hash).collect(),
        })
    }

    /// Hard-links and reads the checkpoint's files, and finds the boundaries at which they are
    /// split into parts.
    async fn split(&self) -> Result<SplitCheckpoint, UploadError> {
        let work_area = &self.lease.job.env.work_area;
        let (links, as_nobody, origin) =
            (OwnedDir(work_area.programs.fresh_path('c')), self.lease.job.as_nobody, self.origin());
        let (dir, lease, fingerprint, marked) =
            (Arc::clone(&self.dir), Arc::clone(&self.lease), self.fingerprint, self.marked);
        let alive = Arc::new(());
        let alive_token = Arc::downgrade(&alive);
        let split = run_at_low_priority(move || {
            fs::create_dir(&links.0)?;
            fs::set_permissions(&links.0, Permissions::from_mode(0o700))?;
            let list = |links| Listing::scan(&dir.0, &lease.dir, as_nobody, links);
            let listing = list(Some(&links.0))?;
            let same = || Ok::<bool, UploadError>(list(None)?.fingerprint() == fingerprint);
            if listing.fingerprint() != fingerprint || !same()? {
                return Err(UploadError::Changed);
            }
            let until_ms = lease.job.env.sealer.now_ms();
            let files = LinkedFiles::new(&links.0, &listing, alive_token);
            let parts = files.split(origin, &lease.job.cipher)?;
            // A marked checkpoint stays valid whatever is written next to it. An unmarked one is
            // discarded if the program wrote anything.
            if !marked && !same()? {
                return Err(UploadError::Changed);
            }
            let (manifest, bytes) = (manifest(&listing, &parts), listing.bytes);
            Ok(SplitCheckpoint {
                files: Arc::new(files),
                parts,
                manifest,
                bytes,
                until_ms,
                _links: links,
            })
        });
        let split = split.await?;
        drop(alive);
        split
    }
}

/// Runs I/O-heavy work on a low-priority thread, so that programs are not slowed down.
async fn run_at_low_priority<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let (done, result) = oneshot::channel();
    thread::Builder::new().name("checkpoint".to_owned()).spawn(move || {
        // Linux applies niceness per thread. The work still runs if the call fails.
        setpriority_process(Some(gettid()), LOWEST_PRIORITY).ok();
        done.send(work()).ok();
    })?;
    result.await.map_err(io::Error::other)
}
