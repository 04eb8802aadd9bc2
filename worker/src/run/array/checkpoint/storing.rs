//! A set of files on its way to the coordinators: linked, cut, sent as far as it is new, and named in the ledger.

use super::{
    Lease,
    cutting::{Files, Part, manifest},
    listing::Listing,
    lock,
};
use crate::{
    artifacts::{ArtifactError, blocking},
    run::array::folder::TaskFolder,
    submit::{self, SubmitError},
};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use matrixai_proto::v1::{Checkpoint, SaveCheckpoint, command::Kind};
use matrixai_protocol::{
    Hash,
    checkpoint::{self, Origin},
    sha256,
};
use prost::Message as _;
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

/// Parts that are sent at once: beside the program, and when that has ended and others wait for the machine.
const SENT_AT_ONCE: usize = 2;
const SENT_AT_ONCE_LAST: usize = 8;
/// How long a set may take, and how long parts count as there that were sent for one that was given up. Coordinators keep what no set names for a day.
const TAKES_MAX: Duration = Duration::from_secs(12 * 3_600);
pub(super) const SENT_FOR_MS: u64 = 8 * 3_600_000;
/// A part: where no coordinator takes any, files that the program has removed must not fill this disk for hours.
const PART_TAKES_MAX: Duration = Duration::from_secs(600);
/// The last one of a task, for which its lease waits.
const TAKES_MAX_LAST: Duration = Duration::from_secs(300);
/// How much a thread gives way that reads files while programs run: as much as the system lets it.
const GIVES_WAY: i32 = 19;

/// Why a set was not stored.
#[derive(Debug, thiserror::Error)]
pub(super) enum Dropped {
    /// The program has gone on writing. It is quiet again some time.
    #[error("its files changed meanwhile")]
    Changed,
    #[error("{0}")]
    Files(io::Error),
    #[error(transparent)]
    Artifact(#[from] ArtifactError),
    #[error(transparent)]
    Ledger(#[from] SubmitError),
    #[error("it took too long")]
    Slow,
}

impl From<io::Error> for Dropped {
    fn from(error: io::Error) -> Self {
        // Files that are gone, or shorter than they were.
        let changed = matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof);
        if changed { Self::Changed } else { Self::Files(error) }
    }
}

/// What is to be stored.
#[derive(Debug)]
pub(super) struct Set {
    pub(super) lease: Arc<Lease>,
    pub(super) task: u64,
    pub(super) folder: Arc<TaskFolder>,
    /// Tells the files that were seen from others.
    pub(super) print: Hash,
    /// Ledger time since which they are there, ms.
    pub(super) from_ms: u64,
    /// Whether the program itself said that they are whole: then it may go on writing others.
    pub(super) said: bool,
    /// Whether the program has ended.
    pub(super) last: bool,
}

/// What is stored of a task.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Stored {
    pub(super) manifest: Hash,
    /// Bytes of all files.
    pub(super) bytes: u64,
    /// The parts that need not be sent again while it is kept.
    pub(super) parts: BTreeSet<Hash>,
}

/// Parts that were sent of sets that are not stored yet.
pub(super) type Sent = Arc<Mutex<SentParts>>;

#[derive(Debug, Default)]
pub(super) struct SentParts {
    pub(super) parts: BTreeSet<Hash>,
    /// Ledger time before which none of them was sent, ms.
    pub(super) since_ms: u64,
}

/// A set that was read once.
struct Cut {
    files: Arc<Files>,
    parts: Vec<Part>,
    manifest: Checkpoint,
    bytes: u64,
    until_ms: u64,
    _links: TaskFolder,
}

impl Set {
    /// Stores what is not `known`.
    pub(super) async fn store(self, known: &BTreeSet<Hash>, sent: &Sent) -> Result<Stored, Dropped> {
        let takes = if self.last { TAKES_MAX_LAST } else { TAKES_MAX };
        timeout(takes, self.send(known, sent)).await.unwrap_or(Err(Dropped::Slow))
    }

    fn of(&self) -> Origin {
        (self.lease.array, self.task)
    }

    async fn send(self, known: &BTreeSet<Hash>, sent: &Sent) -> Result<Stored, Dropped> {
        let cut = self.cut().await?;
        let (job, of, lease) = (&self.lease.job, self.of(), (self.lease.array, self.lease.attempt));
        let is_new = |part: &&Part| !known.contains(&part.hash) && !lock(sent).parts.contains(&part.hash);
        let new: BTreeMap<Hash, Part> = cut.parts.iter().filter(is_new).map(|part| (part.hash, *part)).collect();
        let count = new.len();
        let at_once = if self.last { SENT_AT_ONCE_LAST } else { SENT_AT_ONCE };
        let sending = stream::iter(new.into_values()).map(|part| {
            let files = Arc::clone(&cut.files);
            async move {
                let artifact = blocking(move || files.read(&part, of)).await?;
                let bytes = artifact.len() as u64;
                let sending = job.artifacts.send_for(&part.hash, artifact.into(), Some(lease));
                timeout(PART_TAKES_MAX, sending).await.map_err(|_| Dropped::Slow)??;
                lock(sent).parts.insert(part.hash);
                Ok::<u64, Dropped>(bytes)
            }
        });
        let bytes_sent =
            sending.buffer_unordered(at_once).try_fold(0, |sum, bytes| async move { Ok(sum + bytes) }).await?;
        let named = [&checkpoint::head(of)[..], &cut.manifest.encode_to_vec()].concat();
        let named_hash = sha256(&[&named]);
        job.artifacts.send_for(&named_hash, named.into(), Some(lease)).await?;
        let save = SaveCheckpoint {
            job: self.lease.array.to_vec(),
            attempt: self.lease.attempt,
            task: self.task,
            manifest: named_hash.to_vec(),
            bytes: cut.bytes,
            from_ms: self.from_ms,
            until_ms: cut.until_ms,
        };
        submit::submit(&job.env.coordinators, &job.env.sealer, Kind::SaveCheckpoint(save)).await?;
        let (task, bytes, parts) = (self.task, cut.bytes, cut.parts.len());
        tracing::info!(task, bytes, parts, new = count, sent = bytes_sent, "a checkpoint is stored");
        lock(sent).parts.clear();
        Ok(Stored { manifest: named_hash, bytes: cut.bytes, parts: cut.parts.iter().map(|part| part.hash).collect() })
    }

    /// Reads the files and finds out where their parts begin.
    async fn cut(&self) -> Result<Cut, Dropped> {
        let workplace = &self.lease.job.env.workplace;
        let (links, apart, of) = (TaskFolder(workplace.fresh('c')), self.lease.job.apart, self.of());
        let (folder, lease, print, said) = (Arc::clone(&self.folder), Arc::clone(&self.lease), self.print, self.said);
        let wanted = Arc::new(());
        let while_wanted = Arc::downgrade(&wanted);
        let cut = aside(move || {
            fs::create_dir(&links.0)?;
            fs::set_permissions(&links.0, Permissions::from_mode(0o700))?;
            let look = |links| Listing::of(&folder.0, &lease.folder, apart, links);
            let listing = look(Some(&links.0))?;
            let same = || Ok::<bool, Dropped>(look(None)?.print() == print);
            if listing.print() != print || !same()? {
                return Err(Dropped::Changed);
            }
            let until_ms = lease.job.env.sealer.now_ms();
            let files = Files::new(&links.0, &listing, while_wanted);
            let parts = files.cut(of)?;
            // What a program says to be whole is, whatever comes next to it. Of others it may just go on.
            if !said && !same()? {
                return Err(Dropped::Changed);
            }
            let (manifest, bytes) = (manifest(&listing, &parts), listing.bytes);
            Ok(Cut { files: Arc::new(files), parts, manifest, bytes, until_ms, _links: links })
        });
        let cut = cut.await?;
        drop(wanted);
        cut
    }
}

/// Runs what reads much on a thread that gives way to programs.
async fn aside<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    let (done, result) = oneshot::channel();
    thread::Builder::new().name("checkpoint".to_owned()).spawn(move || {
        // Linux has it by thread. It reads all the same where that is not allowed.
        setpriority_process(Some(gettid()), GIVES_WAY).ok();
        done.send(work()).ok();
    })?;
    result.await.map_err(io::Error::other)
}
