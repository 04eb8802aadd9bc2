//! What tasks have written so far that run now, for whoever wants to see it before they end.
//!
//! Here is only the beginning of it, which launchers tell each second. What is more they keep in files, of which nothing is read before
//! somebody asks: a task may write as much as it likes.

use super::made::open_made;
use crate::artifacts::blocking;
use matrixai_proto::v1::{OutputPart, TaskRecord};
use std::{
    collections::BTreeMap,
    io::{self, Read as _, Seek as _, SeekFrom},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};
use tokio::sync::Semaphore;

/// Bytes of an output that go into an answer: coordinators end the session of whoever sends them a message of more than 256 KiB.
const PART_BYTES: u64 = 128 << 10;
/// Files that are read at once; whoever else asks waits.
const READERS_MAX: usize = 8;

/// By job and index.
type Tasks = BTreeMap<([u8; 20], u64), Running>;

/// What runs now, as far as it has written anything.
#[derive(Debug, Clone)]
pub(crate) struct Present {
    tasks: Arc<Mutex<Tasks>>,
    readers: Arc<Semaphore>,
}

/// A task that runs.
#[derive(Debug, Clone)]
pub(super) struct Running {
    /// Without an end, and with the beginning of its outputs.
    pub(super) record: TaskRecord,
    /// Where all of them is kept, once that is more.
    pub(super) stdout: PathBuf,
    pub(super) stderr: PathBuf,
    /// See [`open_made`].
    pub(super) apart: bool,
}

impl Present {
    pub(super) fn new() -> Self {
        Self { tasks: Arc::default(), readers: Arc::new(Semaphore::new(READERS_MAX)) }
    }

    /// What a task has written, or a part of it; none if it does not run here, or has written nothing.
    pub(crate) async fn look(&self, job: [u8; 20], task: u64, part: Option<OutputPart>) -> Option<TaskRecord> {
        let running = self.all().get(&(job, task)).cloned()?;
        let Some(part) = part else { return Some(running.record) };
        let _reader = self.readers.acquire().await.ok()?;
        Some(blocking(move || running.part(&part)).await)
    }

    /// The beginning of what a task has written.
    pub(super) fn so_far(&self, job: [u8; 20], task: u64) -> Option<TaskRecord> {
        self.all().get(&(job, task)).map(|running| running.record.clone())
    }

    pub(super) fn note(&self, job: [u8; 20], running: Running) {
        self.all().insert((job, running.record.index), running);
    }

    pub(super) fn forget(&self, job: [u8; 20], task: u64) {
        self.all().remove(&(job, task));
    }

    fn all(&self) -> MutexGuard<'_, Tasks> {
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Running {
    fn part(self, part: &OutputPart) -> TaskRecord {
        let Self { mut record, stdout, stderr, apart } = self;
        let (stdout_told, stderr_told) = (std::mem::take(&mut record.stdout), std::mem::take(&mut record.stderr));
        if part.stderr {
            let found = Found::of(part, stderr_told, record.stderr_bytes, &stderr, apart);
            (record.stderr, record.stderr_from, record.stderr_bytes) = (found.bytes, found.from, found.total);
        } else {
            let found = Found::of(part, stdout_told, record.stdout_bytes, &stdout, apart);
            (record.stdout, record.stdout_from, record.stdout_bytes) = (found.bytes, found.from, found.total);
        }
        record
    }
}

/// Part of an output.
#[derive(Debug)]
struct Found {
    bytes: Vec<u8>,
    from: u64,
    /// How much there is in all.
    total: u64,
}

impl Found {
    /// `beginning`: what is known of it without its file, of so many bytes.
    fn of(part: &OutputPart, beginning: Vec<u8>, total: u64, file: &Path, apart: bool) -> Self {
        if total > beginning.len() as u64
            && let Ok(found) = Self::read(part, file, apart)
        {
            return Self { total: found.total.max(total), ..found };
        }
        let from = start(part, beginning.len() as u64);
        let bytes = beginning.into_iter().skip(usize::try_from(from).unwrap_or(usize::MAX)).collect();
        Self { bytes, from, total }
    }

    fn read(part: &OutputPart, file: &Path, apart: bool) -> io::Result<Self> {
        let (mut file, found) = open_made(file, apart)?;
        let (total, mut bytes) = (found.len(), Vec::new());
        let from = start(part, total);
        file.seek(SeekFrom::Start(from))?;
        file.take(PART_BYTES).read_to_end(&mut bytes)?;
        Ok(Self { bytes, from, total })
    }
}

/// Where a part of so many bytes begins.
fn start(part: &OutputPart, total: u64) -> u64 {
    let newest = if part.newest == 0 { 0 } else { total.saturating_sub(part.newest) };
    part.from.max(newest).min(total)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn any_part_is_shown_of_what_runs() {
        let folder = tempfile::tempdir().unwrap();
        let [stdout, stderr] = ["stdout", "stderr"].map(|name| folder.path().join(name));
        let text: Vec<u8> = (0..100_000).flat_map(|line: u32| format!("{line}\n").into_bytes()).collect();
        std::fs::write(&stdout, &text).unwrap();
        let record = TaskRecord {
            index: 7,
            stdout: text[..100].to_vec(),
            stdout_bytes: 200,
            stderr: b"few".to_vec(),
            stderr_bytes: 3,
            ..TaskRecord::default()
        };
        let present = Present::new();
        // The test's files are its own.
        present.note([1; 20], Running { record: record.clone(), stdout, stderr, apart: false });
        assert_eq!(present.look([1; 20], 7, None).await, Some(record), "as it was told");
        let look = async |from, newest, stderr| {
            let seen = present.look([1; 20], 7, Some(OutputPart { stderr, from, newest })).await.unwrap();
            if stderr {
                (seen.stderr, seen.stderr_from, seen.stderr_bytes)
            } else {
                (seen.stdout, seen.stdout_from, seen.stdout_bytes)
            }
        };
        let total = text.len() as u64;
        let part = PART_BYTES as usize;
        assert_eq!(look(10, 0, false).await, (text[10..10 + part].to_vec(), 10, total));
        assert_eq!(look(10, 12, false).await, (b"99998\n99999\n".to_vec(), total - 12, total));
        assert_eq!(look(total - 6, 12, false).await, (b"99999\n".to_vec(), total - 6, total));
        assert_eq!(look(u64::MAX, 0, false).await, (Vec::new(), total, total));
        // Without a file it is what was told.
        assert_eq!(look(1, 0, true).await, (b"ew".to_vec(), 1, 3));
        present.forget([1; 20], 7);
        assert_eq!(present.look([1; 20], 7, None).await, None);
    }
}
