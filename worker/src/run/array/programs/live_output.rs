//! The output of running tasks, for users who want to see it before the tasks finish.
//!
//! Only the beginning of each output is held here, as launchers report it every second. The rest
//! stays in the launchers' files and is read only on request, so a task may write any amount.

use crate::artifacts::blocking;
use matrixai_proto::v1::{OutputPart, TaskRecord};
use matrixai_saves::files::open_task_file;
use std::{
    collections::BTreeMap,
    io::{self, Read as _, Seek as _, SeekFrom},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};
use tokio::sync::Semaphore;

/// The maximum number of output bytes in one response. Coordinators close a session that sends a
/// message of more than 256 KiB.
const PART_BYTES: u64 = 128 << 10;
/// The maximum number of running tasks' output files that are read concurrently. Further requests
/// wait.
const READERS_MAX: usize = 8;

/// The running tasks, keyed by job ID and task index.
type Tasks = BTreeMap<([u8; 20], u64), RunningTask>;

/// The registry of running tasks that have written output.
#[derive(Debug, Clone)]
pub(crate) struct LiveOutput {
    tasks: Arc<Mutex<Tasks>>,
    readers: Arc<Semaphore>,
}

/// The live output of a running task.
#[derive(Debug, Clone)]
pub(super) struct RunningTask {
    /// The task's interim record, with no outcome and with the beginning of its output.
    pub(super) record: TaskRecord,
    /// The files that hold the complete output once it exceeds the inline limit.
    pub(super) stdout: PathBuf,
    pub(super) stderr: PathBuf,
    /// Whether the task runs as `nobody`. See [`open_task_file`].
    pub(super) as_nobody: bool,
}

impl LiveOutput {
    pub(super) fn new() -> Self {
        Self { tasks: Arc::default(), readers: Arc::new(Semaphore::new(READERS_MAX)) }
    }

    /// Returns a task's output so far, or the requested range of it. Returns `None` if the task is
    /// not running here or has written nothing.
    pub(crate) async fn read(
        &self,
        job: [u8; 20],
        task: u64,
        part: Option<OutputPart>,
    ) -> Option<TaskRecord> {
        let running = self.all().get(&(job, task)).cloned()?;
        let Some(part) = part else { return Some(running.record) };
        let _reader = self.readers.acquire().await.ok()?;
        Some(blocking(move || running.part(&part)).await)
    }

    /// Returns a task's interim record with the beginning of its output.
    pub(super) fn interim_record(&self, job: [u8; 20], task: u64) -> Option<TaskRecord> {
        self.all().get(&(job, task)).map(|running| running.record.clone())
    }

    pub(super) fn update(&self, job: [u8; 20], running: RunningTask) {
        self.all().insert((job, running.record.index), running);
    }

    pub(super) fn remove(&self, job: [u8; 20], task: u64) {
        self.all().remove(&(job, task));
    }

    fn all(&self) -> MutexGuard<'_, Tasks> {
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RunningTask {
    fn part(self, part: &OutputPart) -> TaskRecord {
        let Self { mut record, stdout, stderr, as_nobody } = self;
        let (stdout_head, stderr_head) =
            (std::mem::take(&mut record.stdout), std::mem::take(&mut record.stderr));
        if part.stderr {
            let found = OutputRange::of(part, stderr_head, record.stderr_bytes, &stderr, as_nobody);
            (record.stderr, record.stderr_from, record.stderr_bytes) =
                (found.bytes, found.from, found.total);
        } else {
            let found = OutputRange::of(part, stdout_head, record.stdout_bytes, &stdout, as_nobody);
            (record.stdout, record.stdout_from, record.stdout_bytes) =
                (found.bytes, found.from, found.total);
        }
        record
    }
}

/// A range of bytes of a task's standard output or standard error.
#[derive(Debug)]
struct OutputRange {
    bytes: Vec<u8>,
    from: u64,
    /// The total size of the task's output stream in bytes.
    total: u64,
}

impl OutputRange {
    /// Reads the requested range of a stream of `total` bytes, from `file` if possible, and
    /// otherwise from its inlined `beginning`.
    fn of(part: &OutputPart, beginning: Vec<u8>, total: u64, file: &Path, as_nobody: bool) -> Self {
        if total > beginning.len() as u64
            && let Ok(found) = Self::read(part, file, as_nobody)
        {
            return Self { total: found.total.max(total), ..found };
        }
        let from = start(part, beginning.len() as u64);
        let bytes =
            beginning.into_iter().skip(usize::try_from(from).unwrap_or(usize::MAX)).collect();
        Self { bytes, from, total }
    }

    fn read(part: &OutputPart, file: &Path, as_nobody: bool) -> io::Result<Self> {
        let (mut file, found) = open_task_file(file, as_nobody)?;
        let (total, mut bytes) = (found.len(), Vec::new());
        let from = start(part, total);
        file.seek(SeekFrom::Start(from))?;
        file.take(PART_BYTES).read_to_end(&mut bytes)?;
        Ok(Self { bytes, from, total })
    }
}

/// Returns the offset at which the requested range starts in a stream of `total` bytes.
fn start(part: &OutputPart, total: u64) -> u64 {
    let newest = if part.newest == 0 { 0 } else { total.saturating_sub(part.newest) };
    part.from.max(newest).min(total)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn any_range_of_a_running_tasks_output_can_be_read() {
        let dir = tempfile::tempdir().unwrap();
        let [stdout, stderr] = ["stdout", "stderr"].map(|name| dir.path().join(name));
        let text: Vec<u8> =
            (0..100_000).flat_map(|line: u32| format!("{line}\n").into_bytes()).collect();
        std::fs::write(&stdout, &text).unwrap();
        let record = TaskRecord {
            index: 7,
            stdout: text[..100].to_vec(),
            stdout_bytes: 200,
            stderr: b"few".to_vec(),
            stderr_bytes: 3,
            ..TaskRecord::default()
        };
        let live_output = LiveOutput::new();
        // The test's files belong to the test's own user.
        live_output.update(
            [1; 20],
            RunningTask { record: record.clone(), stdout, stderr, as_nobody: false },
        );
        assert_eq!(
            live_output.read([1; 20], 7, None).await,
            Some(record),
            "the record is returned unchanged"
        );
        let read = async |from, newest, stderr| {
            let seen = live_output
                .read([1; 20], 7, Some(OutputPart { stderr, from, newest }))
                .await
                .unwrap();
            if stderr {
                (seen.stderr, seen.stderr_from, seen.stderr_bytes)
            } else {
                (seen.stdout, seen.stdout_from, seen.stdout_bytes)
            }
        };
        let total = text.len() as u64;
        let part = PART_BYTES as usize;
        assert_eq!(read(10, 0, false).await, (text[10..10 + part].to_vec(), 10, total));
        assert_eq!(read(10, 12, false).await, (b"99998\n99999\n".to_vec(), total - 12, total));
        assert_eq!(read(total - 6, 12, false).await, (b"99999\n".to_vec(), total - 6, total));
        assert_eq!(read(u64::MAX, 0, false).await, (Vec::new(), total, total));
        // If the output has no file, the beginning that is inlined in the task's record is used.
        assert_eq!(read(1, 0, true).await, (b"ew".to_vec(), 1, 3));
        live_output.remove([1; 20], 7);
        assert_eq!(live_output.read([1; 20], 7, None).await, None);
    }
}
