//! Tasks' output files. They are moved out of the launcher's directory immediately, and uploaded
//! before their task is reported.

use super::{
    buckets::BucketAccess,
    outcome::{append_stderr, succeeded},
    reporter::RECORDS_WAITING_MAX,
    work_area::WorkArea,
};
use crate::{
    artifacts::{ArtifactError, blocking},
    launcher::{
        self, INCOMPLETE, OUTPUT_FILES_MAX, matches_pattern, staged_path, substitute,
        wire::LaunchRequest,
    },
    run::{failure::Failure, job::Job},
};
use futures::{StreamExt as _, TryStreamExt as _, stream::FuturesUnordered};
use matrixai_buckets::UploadBody;
use matrixai_container::remove;
use matrixai_encryption::{DataRole, TAG_BYTES};
use matrixai_proto::v1::{OutputFile, TaskRecord};
use matrixai_protocol::{
    Hash, Sha256,
    array::{OUTPUT_BYTES_MAX, PACK_PART_BYTES_MAX, SAVED_BYTES_MAX, is_contained_path},
    sha256,
};
use matrixai_saves::files::open_task_file;
use std::{
    fs::{self, File},
    io::{self, Read as _, Seek as _, SeekFrom},
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// The number of tasks whose files are uploaded concurrently, and the size in bytes above which a
/// task's files are uploaded one task at a time. Files are held in memory during upload.
const CONCURRENT_UPLOADS: usize = 4;
const LARGE_BYTES: u64 = 64 << 20;
/// The number of one task's files that are streamed to a bucket concurrently.
const CONCURRENT_BUCKET_UPLOADS: usize = 8;

/// Uploads the files of finished tasks, and forwards each record as soon as its own files are
/// stored. Small uploads never wait for large ones.
pub(super) async fn store_all(
    job: &Job,
    mut done: mpsc::Receiver<FinishedTask>,
    records: mpsc::Sender<TaskRecord>,
) -> Result<(), Failure> {
    let (small, large) = (Semaphore::new(CONCURRENT_UPLOADS), Semaphore::new(1));
    let (mut storing, mut more) = (FuturesUnordered::new(), true);
    while more || !storing.is_empty() {
        let record = tokio::select! {
            Some(record) = storing.next() => record?,
            finished = done.recv(), if more && storing.len() < RECORDS_WAITING_MAX => match finished {
                Some(finished) if finished.files.is_empty() && finished.bucket.is_none() => finished.store(job).await?,
                Some(finished) => {
                    let limiter = if finished.bytes() > LARGE_BYTES { &large } else { &small };
                    storing.push(finished.store_limited(job, limiter));
                    continue;
                }
                None => {
                    more = false;
                    continue;
                }
            },
        };
        // Ignore a failed send, because the receiver of task records is gone if the lease has
        // ended.
        records.send(record).await.ok();
    }
    Ok(())
}

/// The number of trailing bytes of each output stream that are retained from a failed attempt that
/// is retried.
const FAILURE_TAIL_BYTES: u64 = 64 << 10;

/// A finished task, and those of its files that are not inlined in its record.
#[derive(Debug, Default)]
pub(super) struct FinishedTask {
    pub(super) record: TaskRecord,
    files: Vec<PendingFile>,
    /// The bucket that receives the task's output files.
    pub(super) bucket: Option<Arc<BucketAccess>>,
    /// Whether the task succeeds even if an output cannot be saved.
    optional: bool,
    /// The share of the worker's budget for pending uploads that this task's output files hold.
    _budget: Option<OwnedSemaphorePermit>,
}

/// Identifies one of the files of a task record.
#[derive(Debug, Clone, Copy)]
enum FileRef {
    /// An output file, by its index in the record.
    Output(usize),
    /// The task's complete standard output.
    Stdout,
    Stderr,
}

impl FileRef {
    fn entry(self, record: &mut TaskRecord) -> Option<&mut OutputFile> {
        match self {
            Self::Output(index) => record.outputs.get_mut(index),
            Self::Stdout => record.all_stdout.as_mut(),
            Self::Stderr => record.all_stderr.as_mut(),
        }
    }

    /// Returns the name under which the file is staged in the launcher's directory.
    fn staged_name(self, request: &LaunchRequest) -> String {
        match self {
            Self::Output(index) => staged_path(request, index),
            Self::Stdout => staged_path(request, "stdout"),
            Self::Stderr => staged_path(request, "stderr"),
        }
    }
}

/// A task's output file that awaits upload, and is removed when this value is dropped.
#[derive(Debug)]
struct PendingFile {
    which: FileRef,
    path: PathBuf,
}

impl From<TaskRecord> for FinishedTask {
    /// Wraps the record of a task without files.
    fn from(record: TaskRecord) -> Self {
        Self { record, ..Self::default() }
    }
}

impl FinishedTask {
    /// Moves a task's files out of its launcher's directory, where other programs could change
    /// them. Waits while the upload budget is exhausted. `optional` means that the user did not
    /// request these `names` explicitly.
    pub(super) async fn collect(
        work_area: &WorkArea,
        home: &Path,
        (names, optional): (&[String], bool),
        request: &LaunchRequest,
        mut record: TaskRecord,
    ) -> Self {
        // Filter the paths, because a program could have compromised the launcher and must not
        // choose where files are placed.
        let wanted: Vec<String> = names.iter().map(|name| substitute(name, request)).collect();
        let is_wanted = |path: &str| {
            wanted
                .iter()
                .any(|name| name == path || is_contained_path(path) && matches_pattern(name, path))
        };
        // Keep the requested outputs, and the entries that only report an omitted path, which need
        // no storage.
        record.outputs.retain(|file| {
            is_wanted(&file.path) || file.kind == OutputFile::SKIPPED && !file.problem.is_empty()
        });
        record.outputs.truncate(OUTPUT_FILES_MAX);
        let outputs = (0..record.outputs.len()).map(FileRef::Output);
        let (mut staged, mut bytes) = (Vec::new(), 0);
        for which in outputs.chain([FileRef::Stdout, FileRef::Stderr]) {
            let Some(file) = which.entry(&mut record) else { continue };
            if file.problem.is_empty() && file.data.is_empty() && file.bytes > 0 {
                let at = home.join(which.staged_name(request));
                bytes += fs::symlink_metadata(&at).map_or(0, |found| found.len());
                staged.push((which, at));
            }
        }
        // Reserve space for all files at once, because acquiring it piecemeal could deadlock with
        // other tasks.
        let budget = if staged.is_empty() {
            None
        } else {
            Some(work_area.programs.reserve_output(bytes).await)
        };
        let mut files = Vec::new();
        for (which, at) in staged {
            let path = work_area.programs.fresh_path('o');
            match fs::rename(at, &path) {
                Ok(()) => files.push(PendingFile { which, path }),
                Err(error) => {
                    if let Some(file) = which.entry(&mut record) {
                        file.problem = error.to_string();
                    }
                }
            }
        }
        let mut finished = Self { record, files, bucket: None, optional, _budget: budget };
        finished.check_outputs(names.len());
        finished
    }

    /// Returns the record of a failed attempt that will be retried, with the end of its output,
    /// which usually explains the failure.
    pub(super) fn into_failure_record(self) -> TaskRecord {
        let mut record = self.record;
        for pending in self.files {
            let total = match pending.which {
                FileRef::Stdout => record.stdout_bytes,
                FileRef::Stderr => record.stderr_bytes,
                FileRef::Output(_) => continue,
            };
            let (from, mut bytes) = (total.saturating_sub(FAILURE_TAIL_BYTES), Vec::new());
            let read = launcher::open(&pending.path).and_then(|mut file| {
                file.seek(SeekFrom::Start(from))?;
                file.take(FAILURE_TAIL_BYTES).read_to_end(&mut bytes)
            });
            match (read, pending.which) {
                (Ok(_), FileRef::Stdout) => (record.stdout, record.stdout_from) = (bytes, from),
                (Ok(_), FileRef::Stderr) => (record.stderr, record.stderr_from) = (bytes, from),
                _ => {}
            }
        }
        TaskRecord {
            outputs: Vec::new(),
            all_stdout: None,
            all_stderr: None,
            last_failed: None,
            ..record
        }
    }

    async fn store_limited(self, job: &Job, limiter: &Semaphore) -> Result<TaskRecord, Failure> {
        let _permit = limiter.acquire().await;
        self.store(job).await
    }

    /// Returns the total size in bytes of the files to upload.
    fn bytes(&self) -> u64 {
        let size = |pending: &PendingFile| {
            fs::symlink_metadata(&pending.path).map_or(0, |found| found.len())
        };
        self.files.iter().map(size).fold(0, u64::saturating_add)
    }

    /// Marks the task as incomplete if a required output is missing.
    fn check_outputs(&mut self, wanted: usize) {
        let outputs = &self.record.outputs;
        let is_missing_output =
            outputs.len() < wanted || outputs.iter().any(OutputFile::is_missing);
        if is_missing_output && !self.optional && succeeded(&self.record) {
            self.record.end = INCOMPLETE.to_owned();
        }
    }

    /// Stores the output files in the owner's bucket. Those that it does not accept stay pending.
    async fn store_in_bucket(
        &mut self,
        job: &Job,
        bucket: &Arc<BucketAccess>,
    ) -> Result<(), Failure> {
        let task = self.record.stands_for.unwrap_or(self.record.index);
        let is_staged = |pending: &PendingFile, position| matches!(pending.which, FileRef::Output(of) if of == position);
        let regular = self
            .record
            .outputs
            .iter()
            .enumerate()
            .filter(|(_, file)| file.kind.is_empty() && file.problem.is_empty());
        let sources: Vec<_> = regular
            .map(|(position, file)| {
                let staged = self.files.iter().find(|pending| is_staged(pending, position));
                (
                    position,
                    file.path.clone(),
                    staged.map(|pending| pending.path.clone()).ok_or_else(|| file.data.clone()),
                )
            })
            .collect();
        let uploads = futures::stream::iter(sources).map(|(position, path, source)| async move {
            let body = match source.map(|staged| open_task_file(&staged, job.as_nobody)) {
                Err(data) => UploadBody::Bytes(data),
                Ok(Ok((file, found))) => UploadBody::File(file, found.len()),
                // Storing the file with the coordinators fails too, and reports the problem.
                Ok(Err(_)) => return Ok(None),
            };
            let bytes = body.bytes();
            Ok::<_, Failure>(Some((position, bytes, bucket.upload(task, path, body).await?)))
        });
        let (results, mut refusal): (Vec<_>, _) =
            (uploads.buffer_unordered(CONCURRENT_BUCKET_UPLOADS).try_collect().await?, None);
        for (position, bytes, result) in results.into_iter().flatten() {
            let Ok(url) = result.map_err(|error| refusal = Some(error)) else { continue };
            let file = &mut self.record.outputs[position];
            (file.kind, file.problem) = (OutputFile::SKIPPED.to_owned(), format!("it is in {url}"));
            (file.bytes, file.data, file.in_bucket) = (bytes, Vec::new(), true);
            self.files.retain(|pending| !is_staged(pending, position));
        }
        if let Some(error) = refusal {
            append_stderr(
                &mut self.record,
                &format!("Outputs go to the coordinators instead of the bucket: {error}"),
            );
        }
        Ok(())
    }

    /// Uploads the task's files, and returns the record that refers to them.
    pub(super) async fn store(mut self, job: &Job) -> Result<TaskRecord, Failure> {
        if let Some(bucket) = self.bucket.take() {
            self.store_in_bucket(job, &bucket).await?;
        }
        for pending in std::mem::take(&mut self.files) {
            let Some(file) = pending.which.entry(&mut self.record) else { continue };
            match pending.store(job, file).await {
                Ok(()) => {}
                Err(StoreError::File(problem)) => file.problem = problem,
                Err(StoreError::Machine(error)) => return Err(Failure::internal(error)),
            }
        }
        for file in self
            .record
            .outputs
            .iter_mut()
            .filter(|file| file.sha256.is_empty() && file.problem.is_empty())
        {
            (file.sha256, file.bytes) = (sha256(&[&file.data]).to_vec(), file.data.len() as u64);
        }
        self.check_outputs(0);
        Ok(self.record)
    }
}

/// The reason why a task's output file was not uploaded.
enum StoreError {
    /// The upload failed because of a problem with the file, which would occur on any machine.
    File(String),
    Machine(ArtifactError),
}

impl From<io::Error> for StoreError {
    fn from(error: io::Error) -> Self {
        Self::File(error.to_string())
    }
}

impl From<ArtifactError> for StoreError {
    fn from(error: ArtifactError) -> Self {
        match error {
            // A coordinator's refusal of the upload means that the job owner's storage quota is
            // exhausted.
            ArtifactError::Refused { last, .. } => Self::File(last.message().to_owned()),
            error => Self::Machine(error),
        }
    }
}

impl PendingFile {
    /// Uploads the file as one artifact, or in parts if it is too large, and records the hashes in
    /// `entry`.
    async fn store(self, job: &Job, entry: &mut OutputFile) -> Result<(), StoreError> {
        let (file, found) = open_task_file(&self.path, job.as_nobody)?;
        let maximum = if matches!(self.which, FileRef::Output(_)) {
            SAVED_BYTES_MAX
        } else {
            OUTPUT_BYTES_MAX
        };
        if found.len() > maximum {
            return Err(StoreError::File(format!("the file has more than {maximum} bytes")));
        }
        let mut file = file.take(found.len());
        let artifacts = &job.artifacts.for_outputs();
        // An encrypted file always has parts, because their hashes differ from that of its contents.
        if found.len() <= OUTPUT_BYTES_MAX && !job.cipher.has_key() {
            let read = move || read_part(&mut file, OUTPUT_BYTES_MAX).map(hashed);
            let (hash, bytes) = blocking(read).await?;
            (entry.sha256, entry.bytes, entry.parts) =
                (hash.to_vec(), bytes.len() as u64, Vec::new());
            return Ok(artifacts.put(&hash, bytes).await?);
        }
        let (mut whole, mut sending) = (Sha256::new(), FuturesUnordered::new());
        (entry.bytes, entry.parts) = (0, Vec::new());
        loop {
            let cipher = job.cipher.clone();
            let read = move || {
                let plain = read_part(&mut file, PACK_PART_BYTES_MAX.into())?;
                whole.update(&plain);
                Ok::<_, io::Error>((
                    file,
                    whole,
                    plain.len(),
                    hashed(cipher.encrypt(DataRole::Output, plain)),
                ))
            };
            let (length, hash, bytes);
            (file, whole, length, (hash, bytes)) = blocking(read).await?;
            if length == 0 {
                break;
            }
            entry.bytes += length as u64;
            entry.parts.push(hash.to_vec());
            sending.push(async move { artifacts.send(&hash, bytes).await });
            if sending.len() >= CONCURRENT_UPLOADS {
                sending.next().await.transpose()?;
            }
        }
        entry.sha256 = whole.finish().to_vec();
        Ok(sending.try_collect().await?)
    }
}

/// Reads the next part of a file, up to `maximum` bytes.
fn read_part(file: &mut io::Take<File>, maximum: u64) -> io::Result<Vec<u8>> {
    let mut bytes =
        Vec::with_capacity(usize::try_from(file.limit().min(maximum)).unwrap_or(0) + TAG_BYTES);
    file.take(maximum).read_to_end(&mut bytes).map(|_| bytes)
}

fn hashed(bytes: Vec<u8>) -> (Hash, Arc<[u8]>) {
    (sha256(&[&bytes]), bytes.into())
}

impl Drop for PendingFile {
    fn drop(&mut self) {
        // A program could have replaced the file with a directory.
        if let Err(error) = fs::remove_file(&self.path).or_else(|_| remove(&self.path)) {
            tracing::warn!(%error, file = %self.path.display(), "failed to remove a task's output \
                file");
        }
    }
}
