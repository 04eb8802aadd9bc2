//! The SQLite database that lists this coordinator's artifacts with their readers and holders, and that
//! holds the small ones (`docs/decisions/0072-artifact-catalog.md`). All calls block.

use super::error::DiskError;
use crate::files::{Files as _, OsFiles};
use rusqlite::{Connection, ErrorCode, OpenFlags, TransactionBehavior};
use std::{
    fs::File,
    path::{Path, PathBuf},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

/// The name of the database in the store's directory.
pub(crate) const CATALOG_FILE: &str = "catalog.db";
/// The `user_version` of a catalog that has replaced the files of earlier releases. It is 0 before.
pub(super) const VERSION: i64 = 1;
/// The advice for a catalog that is lost or damaged.
pub(super) const REMEDY: &str = "Restore the directory from a backup, or move it away so that the \
                                 other coordinators supply the files";
const SCHEMA: &str = include_str!("catalog.sql");
/// The number of connections for queries. Each caches at most 2 MiB.
const READERS: usize = 4;
/// The time for which erasing waits for running queries, and so delays uploads.
const ERASE_TIMEOUT: Duration = Duration::from_millis(100);

/// The two directories of the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Area {
    Durable = 0,
    Transient = 1,
}

/// An open catalog.
#[derive(Debug)]
pub(super) struct Catalog {
    path: PathBuf,
    readers: Vec<Mutex<Connection>>,
    next_reader: AtomicUsize,
    writer: Mutex<Connection>,
    /// The write-ahead log. It is synced outside the writer's lock, so that concurrent uploads share a sync.
    log: File,
    /// The bytes that each area has on this disk, and those in the bucket.
    totals: [AtomicU64; 3],
    /// Whether the write-ahead log may still contain the bytes of a deleted artifact.
    has_deleted: AtomicBool,
}

impl Catalog {
    /// Opens the catalog in a directory, and creates it if necessary.
    pub(super) fn open(root: &Path) -> Result<Self, DiskError> {
        let path = root.join(CATALOG_FILE);
        let failed = |error| to_disk_error(&path, &error);
        let writer = Connection::open(&path).map_err(failed)?;
        if version(&writer).map_err(failed)? > VERSION {
            let reason = "a newer release has written it".to_owned();
            return Err(DiskError::Catalog { path, reason });
        }
        writer.execute_batch(SCHEMA).map_err(failed)?;
        writer.busy_timeout(ERASE_TIMEOUT).map_err(failed)?;
        writer.set_prepared_statement_cache_capacity(32);
        let reader = |_| Connection::open_with_flags(&path, OpenFlags::SQLITE_OPEN_READ_ONLY);
        let readers = (0..READERS).map(reader).map(|reader| reader.map(Mutex::new));
        let readers = readers.collect::<Result<_, _>>().map_err(failed)?;
        let log = root.join(format!("{CATALOG_FILE}-wal"));
        let catalog = Self {
            log: File::open(&log).map_err(DiskError::io("open", &log))?,
            readers,
            next_reader: AtomicUsize::new(0),
            writer: Mutex::new(writer),
            totals: Default::default(),
            has_deleted: AtomicBool::new(true),
            path,
        };
        catalog.write(|_| Ok(()))?;
        matrixai_files::sync_parent(&log).map_err(DiskError::io("sync directory", root))?;
        Ok(catalog)
    }

    /// Runs queries, which never wait for a change.
    pub(super) fn read<T>(
        &self,
        query: impl FnOnce(&Connection) -> rusqlite::Result<T>,
    ) -> Result<T, DiskError> {
        let idle = self.readers.iter().find_map(|reader| reader.try_lock().ok());
        let next = || self.next_reader.fetch_add(1, Ordering::Relaxed) % READERS;
        let connection = idle.unwrap_or_else(|| lock(&self.readers[next()]));
        query(&connection).map_err(|error| to_disk_error(&self.path, &error))
    }

    /// Runs a transaction, which survives a power loss only after [`Self::sync`]. Transactions do not
    /// overlap, so one may also change files.
    pub(super) fn write<T>(
        &self,
        change: impl FnOnce(&Connection) -> Result<T, Failure>,
    ) -> Result<T, DiskError> {
        let mut writer = lock(&self.writer);
        let run = || {
            let transaction = writer.transaction_with_behavior(TransactionBehavior::Immediate)?;
            let result = change(&transaction)?;
            let totals: [i64; 3] = transaction
                .prepare_cached("SELECT durable, transient, bucket FROM totals")?
                .query_row([], |row| Ok([row.get(0)?, row.get(1)?, row.get(2)?]))?;
            transaction.commit()?;
            for (total, bytes) in self.totals.iter().zip(totals) {
                total.store(unsigned(bytes), Ordering::Relaxed);
            }
            Ok(result)
        };
        run().map_err(|failure| match failure {
            Failure::Database(error) => to_disk_error(&self.path, &error),
            Failure::Disk(error) => error,
        })
    }

    /// Makes the finished transactions durable.
    pub(super) fn sync(&self) -> Result<(), DiskError> {
        self.log.sync_data().map_err(DiskError::io("sync", &self.path))
    }

    /// Returns the size of an area's artifacts on this disk, in bytes.
    pub(super) fn local_bytes(&self, area: Area) -> u64 {
        self.totals[area as usize].load(Ordering::Relaxed)
    }

    /// Returns the size of the artifacts in the bucket, in bytes.
    pub(super) fn bucket_bytes(&self) -> u64 {
        self.totals[2].load(Ordering::Relaxed)
    }

    /// Notes that the next [`Self::erase_deleted`] has work.
    pub(super) fn note_deletion(&self) {
        self.has_deleted.store(true, Ordering::Relaxed);
    }

    /// Returns the space of deleted artifacts to the file system, and empties the write-ahead log, which
    /// holds the last copy of their bytes. A long query postpones this until the next call.
    pub(super) fn erase_deleted(&self) -> Result<(), DiskError> {
        if !self.has_deleted.swap(false, Ordering::Relaxed) {
            return Ok(());
        }
        let writer = lock(&self.writer);
        let erase = || {
            // Each step frees one page. The limit of 16 MiB keeps uploads from waiting for long.
            let mut vacuum = writer.prepare("PRAGMA incremental_vacuum(4096)")?;
            let freed = vacuum.query_map([], |_| Ok(()))?.count();
            let is_busy: bool =
                writer.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |row| row.get(0))?;
            Ok(is_busy || freed == 4_096)
        };
        let is_unfinished = erase().map_err(|error| to_disk_error(&self.path, &error));
        self.has_deleted.fetch_or(!matches!(is_unfinished, Ok(false)), Ordering::Relaxed);
        is_unfinished.map(drop)
    }
}

/// The reason that a transaction is rolled back.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error(transparent)]
    Database(#[from] rusqlite::Error),
    #[error(transparent)]
    Disk(#[from] DiskError),
}

pub(super) fn version(connection: &Connection) -> rusqlite::Result<i64> {
    connection.query_row("PRAGMA user_version", [], |row| row.get(0))
}

/// Converts a size or a time to SQLite's integer type, whose maximum stands for all larger values.
pub(super) fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

pub(super) fn unsigned(number: i64) -> u64 {
    u64::try_from(number).unwrap_or(0)
}

pub(super) fn to_disk_error(path: &Path, error: &rusqlite::Error) -> DiskError {
    let (root, code) = (path.parent().unwrap_or(path), error.sqlite_error_code());
    // SQLite reports some writes to a full disk as general I/O errors.
    let is_full = code == Some(ErrorCode::DiskFull)
        || code == Some(ErrorCode::SystemIoFailure) && OsFiles.free(root) == Ok(0);
    if is_full {
        return DiskError::Full { path: root.to_owned(), need: 4_096, free: 0 };
    }
    let is_damaged = matches!(code, Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase));
    let reason = if is_damaged { format!("{error}. {REMEDY}") } else { error.to_string() };
    DiskError::Catalog { path: path.to_owned(), reason }
}

/// Locks a connection, ignoring poisoning, because a panic rolls its transaction back.
fn lock(mutex: &Mutex<Connection>) -> MutexGuard<'_, Connection> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
