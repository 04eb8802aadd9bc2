//! The on-disk log, built on raft-engine. Each group of writes is one checksummed and synced
//! record.
//!
//! [`engine_config`] explains the raft-engine settings and the measurements behind them. This
//! module adds what raft-engine does not do: it syncs the log directory's own entry, distinguishes
//! corruption from a torn final write ([`super::tail`]), reads the whole log once before a node may
//! start, and promptly deletes files that compaction has emptied ([`writer`]).

mod writer;

use std::{
    fmt,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::{Arc, atomic::AtomicU64},
};

use raft::{
    GetEntriesContext, RaftState, Storage, StorageError,
    eraftpb::{Entry, HardState, Snapshot},
};
use raft_engine::{
    Config, Engine, MessageExt, ReadableSize, RecoveryMode,
    env::{DefaultFileSystem, FileSystem},
};

use super::{
    Boundary, Identity, LogStore, SnapshotMeta, StoreError, Write,
    guard::{Guard, is_no_space},
    image::{LogMetadata, from_snapshot},
    recent::EntryCache,
    tail::FILE_HEADER_BYTES,
};
use crate::{members::Members, node::delivery::to_committed, output::Committed};
pub use writer::EngineWriter;

/// The id of the only Raft group. raft-engine can multiplex many logs, but this store uses one.
const GROUP: u64 = 1;
const HARD_STATE: &[u8] = b"hard_state";
const SNAPSHOT: &[u8] = b"snapshot";
const BOUNDARY: &[u8] = b"boundary";
const IDENTITY: &[u8] = b"identity";
const GATE_RECORD: &[u8] = b"gate";

/// The bytes of entries read per batch while verifying the log at start-up.
const CHECK_BYTES: u64 = 4 << 20;

/// A Raft log that is stored on disk in its own directory.
pub struct EngineStore<F: FileSystem = DefaultFileSystem> {
    path: PathBuf,
    engine: Arc<Engine<Guard<F>>>,
    image: LogMetadata,
    recent: EntryCache,
    syncs: Arc<AtomicU64>,
}

impl EngineStore {
    /// Opens the log in a directory, which is created if necessary, and verifies every entry.
    ///
    /// # Errors
    /// [`StoreError::Damaged`] when acknowledged data is unreadable or missing,
    /// [`StoreError::Locked`] when another process has the log open, and [`StoreError::NoSpace`] or
    /// [`StoreError::Io`] when an I/O operation fails.
    pub fn open(path: &Path) -> Result<Self, StoreError> {
        Self::open_with_file_system(path, Arc::new(DefaultFileSystem))
    }
}

impl<F: FileSystem> EngineStore<F> {
    /// Opens the log like [`EngineStore::open`], but on the given file system, such as a simulated
    /// or recording one.
    ///
    /// # Errors
    /// The same as [`EngineStore::open`].
    pub fn open_with_file_system(path: &Path, file_system: Arc<F>) -> Result<Self, StoreError> {
        let io = |error: io::Error| StoreError::Io {
            path: path.to_owned(),
            action: "open",
            detail: error.to_string(),
        };
        fs::create_dir_all(path).map_err(io)?;
        let guard = Arc::new(Guard::new(file_system));
        let syncs = guard.syncs();
        let engine = Engine::open_with_file_system(engine_config(path)?, guard.clone())
            .map_err(|error| open_error(path, guard.damage(), error))?;
        // raft-engine syncs the directory when it adds a file, except for the first file, and it
        // never syncs the parent directory.
        sync_directory(path).map_err(io)?;
        if let Some(parent) = path.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            sync_directory(parent).map_err(io)?;
        }
        let mut store = Self {
            path: path.to_owned(),
            engine: Arc::new(engine),
            image: LogMetadata::default(),
            recent: EntryCache::default(),
            syncs,
        };
        store.load().map_err(|detail| StoreError::Damaged { path: path.to_owned(), detail })?;
        Ok(store)
    }

    /// Returns a shared counter of log file syncs since the store was opened. The counter stays
    /// valid after the store is moved.
    pub fn syncs(&self) -> Arc<AtomicU64> {
        self.syncs.clone()
    }

    /// Reads the whole log once to verify it. raft-engine checks an entry's checksum only when the
    /// entry is read, and a node that discovers corruption later may already have voted.
    fn load(&mut self) -> Result<(), String> {
        let describe = |error: raft_engine::Error| error.to_string();
        if let Some(bytes) = self.engine.get(GROUP, BOUNDARY) {
            let (index, term) = decode_pair(&bytes).ok_or("the log's boundary is unreadable")?;
            self.image.rewind(Boundary { index, term });
        }
        let front = self.image.boundary.index;
        let last = self.engine.last_index(GROUP).unwrap_or(front);
        let first = self.engine.first_index(GROUP).unwrap_or(front + 1);
        if first != front + 1 {
            return Err(format!(
                "the log starts at entry {first}, but its beginning is entry {}",
                front + 1
            ));
        }
        while self.image.last < last {
            let entries =
                self.fetch(self.image.last + 1, last + 1, Some(CHECK_BYTES)).map_err(describe)?;
            if entries.is_empty() {
                return Err(format!("entry {} cannot be found", self.image.last + 1));
            }
            self.image.load(&entries)?;
            self.recent.push(&entries);
        }
        let hard_state =
            self.engine.get_message::<HardState>(GROUP, HARD_STATE).map_err(describe)?;
        self.image.hard_state = hard_state.unwrap_or_default();
        let snapshot = self.engine.get_message::<Snapshot>(GROUP, SNAPSHOT).map_err(describe)?;
        self.image.snapshot = snapshot.map(|snapshot| from_snapshot(&snapshot));
        if let Some(bytes) = self.engine.get(GROUP, IDENTITY) {
            let (node, incarnation) =
                decode_pair(&bytes).ok_or("the node's identity is unreadable")?;
            self.image.identity = Identity { node, incarnation };
        }
        self.image.gate_record = self.engine.get(GROUP, GATE_RECORD).unwrap_or_default();
        self.image.check()
    }

    /// Reads committed entries from index `from`, limited to `max_bytes` but at least one entry.
    /// This is for tools that read a stopped node's directory. Reading starts at the log's first
    /// entry if `from` was compacted away, and the result is empty if no later entry is known to be
    /// committed.
    ///
    /// # Errors
    /// [`StoreError::Damaged`] when the entries cannot be read.
    pub fn committed(&self, from: u64, max_bytes: u64) -> Result<Vec<Committed>, StoreError> {
        let (low, high) =
            (from.max(self.image.boundary.index + 1), self.image.hard_state.commit + 1);
        if low >= high {
            return Ok(Vec::new());
        }
        let read = self.fetch(low, high, Some(max_bytes)).map_err(|error| StoreError::Damaged {
            path: self.path.clone(),
            detail: format!("entries from {low} on cannot be read: {error}"),
        })?;
        Ok(read.into_iter().map(|entry| to_committed(entry, None)).collect())
    }

    fn fetch(&self, low: u64, high: u64, max_size: Option<u64>) -> raft_engine::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        let max_size = max_size.map(|size| usize::try_from(size).unwrap_or(usize::MAX));
        self.engine.fetch_entries_to::<Entries>(GROUP, low, high, max_size, &mut entries)?;
        Ok(entries)
    }
}

impl<F: FileSystem> LogStore for EngineStore<F> {
    type Writer = EngineWriter<F>;

    fn writer(&self) -> EngineWriter<F> {
        EngineWriter::new(self.path.clone(), self.engine.clone(), &self.image)
    }

    fn stage(&mut self, write: &Write) -> Result<(), StoreError> {
        let mut image = self.image.clone();
        let failed =
            |detail| StoreError::Io { path: self.path.clone(), action: "append to", detail };
        image.apply(&write.batch).map_err(failed)?;
        self.image = image;
        self.recent.stage(write);
        Ok(())
    }

    fn mark_durable(&mut self, number: u64) {
        self.recent.mark_durable(number);
    }

    fn identity(&self) -> Identity {
        self.image.identity
    }

    fn gate_record(&self) -> &[u8] {
        &self.image.gate_record
    }

    fn latest_snapshot(&self) -> Option<&SnapshotMeta> {
        self.image.snapshot.as_ref()
    }

    fn start_with(&mut self, members: &Members) {
        self.image.members = members.clone();
    }

    fn changes(&self, from: u64) -> Vec<u64> {
        self.image.changes(from)
    }

    fn take_snapshot_wanted(&self) -> bool {
        self.image.take_wanted()
    }
}

impl<F: FileSystem> Storage for EngineStore<F> {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(self.image.raft_state())
    }

    /// Entries in memory take precedence, because unwritten entries exist only there and the disk
    /// may still hold the entries that they replace. Only earlier entries are read from disk.
    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        self.image.check_range(low, high)?;
        let max_size = max_size.into();
        if let Some(entries) = self.recent.get(low, high, max_size) {
            return Ok(entries);
        }
        let high = self.recent.first().map_or(high, |first| high.min(first));
        let mut entries = self.fetch(low, high, max_size).map_err(|error| {
            let detail = format!("entries {low} to {high} cannot be read: {error}");
            let error = StoreError::Damaged { path: self.path.clone(), detail };
            raft::Error::Store(StorageError::Other(Box::new(error)))
        })?;
        raft::util::limit_size(&mut entries, max_size);
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        self.image.term(index)
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.image.first())
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.image.last)
    }

    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        self.image.offer(request_index, to)
    }
}

impl<F: FileSystem> fmt::Debug for EngineStore<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EngineStore")
            .field("path", &self.path)
            .field("last", &self.image.last)
            .finish_non_exhaustive()
    }
}

/// Tells raft-engine how to read an entry's index.
struct Entries;

impl MessageExt for Entries {
    type Entry = Entry;

    fn index(entry: &Entry) -> u64 {
        entry.index
    }
}

/// Returns the raft-engine settings. They differ from the defaults as follows.
///
/// * A broken tail is tolerated here and classified by [`Guard`]. [`super::tail`] explains why no
///   raft-engine mode is sufficient by itself.
/// * raft-engine's purging is not used, so its thresholds have no effect. It would rewrite the last
///   live entries of a file into a second queue of files, which is not synced after each record and
///   which [`super::tail`] therefore could not classify. Instead, [`writer`] deletes files without
///   live data.
/// * Recovery uses one thread, so that a simulated disk sees the same reads in the same order every
///   time.
/// * Files are neither recycled nor prefilled. Prefilling showed no gain in a benchmark of synced
///   256-byte appends on ext4 (unoptimised build, busy machine, variants interleaved, two runs of
///   2,000 appends each). The 10th percentile, which contention affects least, was 0.18 and 0.19 ms
///   with plain preallocation, the same with zeros written instead, 0.22 and 0.23 ms with a
///   prefilled file, and 0.18 ms in both runs for a bare `pwrite` and `fdatasync`. (Medians were
///   1.5 to 4 ms for all variants, with more runnable threads than cores.) Recycled files would
///   also contain old records after the tail, which could not be distinguished from corruption.
/// * Files have 64 MiB, which bounds the memory that recovery needs to classify a tail.
fn engine_config(path: &Path) -> Result<Config, StoreError> {
    let dir = path.to_str().ok_or_else(|| StoreError::Io {
        path: path.to_owned(),
        action: "open",
        detail: "the path is not UTF-8".to_owned(),
    })?;
    Ok(Config {
        dir: dir.to_owned(),
        recovery_mode: RecoveryMode::TolerateTailCorruption,
        target_file_size: ReadableSize::mb(64),
        purge_threshold: ReadableSize::gb(1),
        recovery_threads: 1,
        // Compression is disabled because signed commands consist mostly of keys, signatures and
        // hashes, which barely compress.
        batch_compression_threshold: ReadableSize(0),
        enable_log_recycle: false,
        prefill_for_recycle: false,
        ..Config::default()
    })
}

fn open_error(path: &Path, damage: Option<&String>, error: raft_engine::Error) -> StoreError {
    let path = path.to_owned();
    if let Some(location) = damage {
        return StoreError::Damaged { path, detail: location.clone() };
    }
    match error {
        raft_engine::Error::Io(error) if is_no_space(&error) => {
            StoreError::NoSpace { path, needed: FILE_HEADER_BYTES as u64 }
        }
        raft_engine::Error::Io(error) => {
            StoreError::Io { path, action: "open", detail: error.to_string() }
        }
        // The only error that raft-engine reports as "other" while opening is a failure to lock the
        // directory.
        raft_engine::Error::Other(error) if error.to_string().contains("lock") => {
            StoreError::Locked { path }
        }
        error => StoreError::Damaged { path, detail: error.to_string() },
    }
}

fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

fn encode_pair(pair: (u64, u64)) -> Vec<u8> {
    [pair.0.to_le_bytes(), pair.1.to_le_bytes()].concat()
}

fn decode_pair(bytes: &[u8]) -> Option<(u64, u64)> {
    let (words, rest) = bytes.as_chunks::<8>();
    match (words, rest) {
        ([first, second], []) => Some((u64::from_le_bytes(*first), u64::from_le_bytes(*second))),
        _ => None,
    }
}
