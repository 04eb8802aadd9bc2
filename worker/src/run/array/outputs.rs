//! Files that tasks have made: taken out of their launchers' folders at once, and stored before their tasks are reported.

use super::{
    super::{Failure, Job},
    folder::Workplace,
    made::open_made,
    outcome::succeeded,
};
use crate::{
    artifacts::{ArtifactError, blocking},
    launcher::{self, INCOMPLETE, KEPT_MAX, fill, fits, left_at, wire::Order},
};
use futures::{StreamExt as _, TryStreamExt as _, stream::FuturesUnordered};
use matrixai_container::remove;
use matrixai_proto::v1::{OutputFile, TaskRecord};
use matrixai_protocol::{
    Hash, Sha256,
    array::{SAVED_BYTES_MAX, OUTPUT_BYTES_MAX, PACK_PART_BYTES_MAX, is_contained_path},
    sha256,
};
use std::{
    fs::{self, File},
    io::{self, Read as _, Seek as _, SeekFrom},
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// Records that wait while a report is stored.
pub(super) const RECORDS_WAITING_MAX: usize = 4_096;
/// Files of tasks that are stored at once, and how large others are, of which one is at a time, bytes: each is held in memory meanwhile.
const STORED_MAX: usize = 4;
const LARGE_BYTES: u64 = 64 << 20;

/// Stores the files of tasks that are done, and hands on each task's record as soon as its own are there: no task waits for what another one
/// left, unless both left much.
pub(super) async fn store_all(
    job: &Job,
    mut done: mpsc::Receiver<Finished>,
    records: mpsc::Sender<TaskRecord>,
) -> Result<(), Failure> {
    let (small, large) = (Semaphore::new(STORED_MAX), Semaphore::new(1));
    let (mut storing, mut more) = (FuturesUnordered::new(), true);
    while more || !storing.is_empty() {
        let record = tokio::select! {
            Some(record) = storing.next() => record?,
            finished = done.recv(), if more && storing.len() < RECORDS_WAITING_MAX => match finished {
                Some(finished) if finished.files.is_empty() => finished.store(job).await?,
                Some(finished) => {
                    let turn = if finished.bytes() > LARGE_BYTES { &large } else { &small };
                    storing.push(finished.store_in_turn(job, turn));
                    continue;
                }
                None => {
                    more = false;
                    continue;
                }
            },
        };
        // Nobody listens any more when the lease has ended.
        records.send(record).await.ok();
    }
    Ok(())
}

/// What is kept of each output of an attempt that failed, where another follows.
const LAST_WORDS_BYTES: u64 = 64 << 10;

/// A task that is done, and those of its files that do not go with its record.
#[derive(Debug, Default)]
pub(super) struct Finished {
    pub(super) record: TaskRecord,
    files: Vec<Taken>,
    /// It has succeeded also if one of them cannot be kept.
    optional: bool,
    /// For the files.
    _room: Option<OwnedSemaphorePermit>,
}

/// Which of a record's files one is.
#[derive(Debug, Clone, Copy)]
enum Which {
    /// One that was to be kept, by its place.
    Kept(usize),
    /// All that the task wrote.
    Stdout,
    Stderr,
}

impl Which {
    fn of(self, record: &mut TaskRecord) -> Option<&mut OutputFile> {
        match self {
            Self::Kept(place) => record.outputs.get_mut(place),
            Self::Stdout => record.all_stdout.as_mut(),
            Self::Stderr => record.all_stderr.as_mut(),
        }
    }

    /// How it is called in the folder of its launcher.
    fn left_at(self, order: &Order) -> String {
        match self {
            Self::Kept(place) => left_at(order, place),
            Self::Stdout => left_at(order, "stdout"),
            Self::Stderr => left_at(order, "stderr"),
        }
    }
}

/// A file that is removed when this is dropped.
#[derive(Debug)]
struct Taken {
    which: Which,
    path: PathBuf,
}

impl From<TaskRecord> for Finished {
    /// A task without files.
    fn from(record: TaskRecord) -> Self {
        Self { record, ..Self::default() }
    }
}

impl Finished {
    /// Takes a task's files out of the folder of its launcher, where others' programs could change them. Waits while too many are not
    /// stored yet. `optional`: nobody has asked for these `names` in particular.
    pub(super) async fn take(
        workplace: &Workplace,
        home: &Path,
        (names, optional): (&[String], bool),
        order: &Order,
        mut record: TaskRecord,
    ) -> Self {
        // Programs could have taken the launcher over: where a file is put is not theirs to say.
        let wanted: Vec<String> = names.iter().map(|name| fill(name, order)).collect();
        let is_wanted = |path: &str| wanted.iter().any(|name| name == path || is_contained_path(path) && fits(name, path));
        // Entries that only report an omitted path need no storage.
        record
            .outputs
            .retain(|file| is_wanted(&file.path) || file.kind == OutputFile::SKIPPED && !file.problem.is_empty());
        record.outputs.truncate(KEPT_MAX);
        let kept = (0..record.outputs.len()).map(Which::Kept);
        let (mut left, mut bytes) = (Vec::new(), 0);
        for which in kept.chain([Which::Stdout, Which::Stderr]) {
            let Some(file) = which.of(&mut record) else { continue };
            if file.problem.is_empty() && file.data.is_empty() && file.bytes > 0 {
                let at = home.join(which.left_at(order));
                bytes += fs::symlink_metadata(&at).map_or(0, |found| found.len());
                left.push((which, at));
            }
        }
        // For all at once: who waited for more with some in hand would keep others waiting, and they him.
        let room = if left.is_empty() { None } else { Some(workplace.room_for(bytes).await) };
        let mut files = Vec::new();
        for (which, at) in left {
            let path = workplace.fresh('o');
            match fs::rename(at, &path) {
                Ok(()) => files.push(Taken { which, path }),
                Err(error) => {
                    if let Some(file) = which.of(&mut record) {
                        file.problem = error.to_string();
                    }
                }
            }
        }
        let mut finished = Self { record, files, optional, _room: room };
        finished.judge(names.len());
        finished
    }

    /// What is left of an attempt that failed, where the task is tried again: the end of what it wrote, which says why.
    pub(super) fn last_words(self) -> TaskRecord {
        let mut record = self.record;
        for taken in self.files {
            let total = match taken.which {
                Which::Stdout => record.stdout_bytes,
                Which::Stderr => record.stderr_bytes,
                Which::Kept(_) => continue,
            };
            let (from, mut bytes) = (total.saturating_sub(LAST_WORDS_BYTES), Vec::new());
            let read = launcher::open(&taken.path).and_then(|mut file| {
                file.seek(SeekFrom::Start(from))?;
                file.take(LAST_WORDS_BYTES).read_to_end(&mut bytes)
            });
            match (read, taken.which) {
                (Ok(_), Which::Stdout) => (record.stdout, record.stdout_from) = (bytes, from),
                (Ok(_), Which::Stderr) => (record.stderr, record.stderr_from) = (bytes, from),
                _ => {}
            }
        }
        TaskRecord { outputs: Vec::new(), all_stdout: None, all_stderr: None, last_failed: None, ..record }
    }

    async fn store_in_turn(self, job: &Job, turn: &Semaphore) -> Result<TaskRecord, Failure> {
        let _turn = turn.acquire().await;
        self.store(job).await
    }

    /// How much it left that is to be stored, bytes.
    fn bytes(&self) -> u64 {
        let size = |taken: &Taken| fs::symlink_metadata(&taken.path).map_or(0, |found| found.len());
        self.files.iter().map(size).fold(0, u64::saturating_add)
    }

    /// Whoever lacks a file has not succeeded.
    fn judge(&mut self, wanted: usize) {
        let outputs = &self.record.outputs;
        let lacks = outputs.len() < wanted || outputs.iter().any(OutputFile::is_missing);
        if lacks && !self.optional && succeeded(&self.record) {
            self.record.end = INCOMPLETE.to_owned();
        }
    }

    /// Stores its files; answers the record that names them.
    pub(super) async fn store(mut self, job: &Job) -> Result<TaskRecord, Failure> {
        for taken in std::mem::take(&mut self.files) {
            let Some(file) = taken.which.of(&mut self.record) else { continue };
            match taken.store(job, file).await {
                Ok(()) => {}
                Err(Unstored::File(problem)) => file.problem = problem,
                Err(Unstored::Machine(error)) => return Err(Failure::internal(error)),
            }
        }
        for file in self.record.outputs.iter_mut().filter(|file| file.sha256.is_empty() && file.problem.is_empty()) {
            (file.sha256, file.bytes) = (sha256(&[&file.data]).to_vec(), file.data.len() as u64);
        }
        self.judge(0);
        Ok(self.record)
    }
}

/// Why a file is not stored.
enum Unstored {
    /// Every machine would find that.
    File(String),
    Machine(ArtifactError),
}

impl From<io::Error> for Unstored {
    fn from(error: io::Error) -> Self {
        Self::File(error.to_string())
    }
}

impl From<ArtifactError> for Unstored {
    fn from(error: ArtifactError) -> Self {
        match error {
            // The owner has no room left for it.
            ArtifactError::Refused { last, .. } => Self::File(last.message().to_owned()),
            error => Self::Machine(error),
        }
    }
}

impl Taken {
    /// Stores it as one artifact, or in parts where it is too large for that, and says so in `named`.
    async fn store(self, job: &Job, named: &mut OutputFile) -> Result<(), Unstored> {
        let (file, found) = open_made(&self.path, job.apart)?;
        let most = if matches!(self.which, Which::Kept(_)) { SAVED_BYTES_MAX } else { OUTPUT_BYTES_MAX };
        if found.len() > most {
            return Err(Unstored::File(format!("it has more than {most} bytes")));
        }
        let mut file = file.take(found.len());
        if found.len() <= OUTPUT_BYTES_MAX {
            let (hash, bytes) = blocking(move || part(&mut file, OUTPUT_BYTES_MAX)).await?;
            (named.sha256, named.bytes, named.parts) = (hash.to_vec(), bytes.len() as u64, Vec::new());
            return Ok(job.artifacts.put(&hash, bytes).await?);
        }
        let (mut whole, mut sending) = (Sha256::new(), FuturesUnordered::new());
        (named.bytes, named.parts) = (0, Vec::new());
        loop {
            let read = move || {
                let (hash, bytes) = part(&mut file, PACK_PART_BYTES_MAX.into())?;
                whole.update(&bytes);
                Ok::<_, io::Error>((file, whole, hash, bytes))
            };
            let (hash, bytes);
            (file, whole, hash, bytes) = blocking(read).await?;
            if bytes.is_empty() {
                break;
            }
            named.bytes += bytes.len() as u64;
            named.parts.push(hash.to_vec());
            sending.push(async move { job.artifacts.send(&hash, bytes).await });
            if sending.len() >= STORED_MAX {
                sending.next().await.transpose()?;
            }
        }
        named.sha256 = whole.finish().to_vec();
        Ok(sending.try_collect().await?)
    }
}

/// The next bytes of a file, so many at most, and their hash.
fn part(file: &mut io::Take<File>, most: u64) -> io::Result<(Hash, Arc<[u8]>)> {
    let mut bytes = Vec::with_capacity(usize::try_from(file.limit().min(most)).unwrap_or(0));
    file.take(most).read_to_end(&mut bytes)?;
    Ok((sha256(&[&bytes]), bytes.into()))
}

impl Drop for Taken {
    fn drop(&mut self) {
        // A program could have put a folder there.
        if let Err(error) = fs::remove_file(&self.path).or_else(|_| remove(&self.path)) {
            tracing::warn!(%error, file = %self.path.display(), "a task's file stays");
        }
    }
}
