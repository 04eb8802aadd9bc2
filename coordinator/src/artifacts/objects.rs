//! The complete artifacts of one directory of the store: their rows in the catalog, and their files. All
//! calls block.
//!
//! A row is durable before its file appears, and a file is removed before its row. A crash therefore
//! never leaves a file whose readers are unknown. A row that disagrees with the disk is corrected when
//! its artifact is next used.

use super::{
    audiences::{self, Audience, Readers},
    catalog::{Area, Catalog, Failure, signed, unsigned},
    error::DiskError,
    layout::{self, TRANSIENT_DIR},
    migration::{self, TextFiles},
    quota::{self, Holder},
};
use crate::clock;
use matrixai_protocol::{
    Hash,
    checkpoint::{self, Origin},
};
use rusqlite::{Connection, OptionalExtension as _, params};
use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{Cursor, ErrorKind, Read, Seek},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, UNIX_EPOCH},
};

/// The size in bytes up to which an artifact is stored in the catalog instead of a file.
pub(super) const PACKED_BYTES_MAX: u64 = 16 << 10;
/// The precision of the time of a file's last use, in ms. A finer one would make each download a write.
const USE_PRECISION_MS: u64 = 60_000;
const PIN_MS: u64 = 3_600_000;

/// The readers and the holders for which an artifact is stored.
#[derive(Debug, Clone, Default)]
pub(crate) struct Claims {
    pub(crate) audiences: Vec<Audience>,
    pub(crate) holders: Vec<Holder>,
}

/// The bytes of an artifact, in a file or in memory.
pub(super) trait Contents: Read + Seek + Send + std::fmt::Debug {}

impl<T: Read + Seek + Send + std::fmt::Debug> Contents for T {}

/// The contents of an artifact, and their size in bytes.
pub(super) type Opened = (Box<dyn Contents>, u64);

/// The places that hold an artifact.
#[derive(Debug, Clone, Copy)]
pub(super) struct Location {
    pub(super) size: u64,
    is_packed: bool,
    has_file: bool,
    pub(super) in_bucket: bool,
    used_ms: u64,
}

impl Location {
    pub(super) const fn is_local(self) -> bool {
        self.is_packed || self.has_file
    }

    pub(super) const fn is_stored(self) -> bool {
        self.is_local() || self.in_bucket
    }
}

/// Which artifacts a search by age finds.
#[derive(Debug, Clone, Copy)]
pub(super) enum Kind {
    CheckpointParts,
    Others,
}

#[derive(Debug)]
pub(super) struct Objects {
    pub(super) root: PathBuf,
    pub(super) area: Area,
    pub(super) catalog: Arc<Catalog>,
    /// The files of an earlier release, for as long as that release may open the store again.
    text_files: Arc<Mutex<Option<TextFiles>>>,
    /// The latest known ledger time, in milliseconds.
    now_ms: AtomicU64,
}

impl Objects {
    /// Opens the durable artifacts of a store.
    pub(super) fn open(root: &Path) -> Result<Self, DiskError> {
        let (catalog, text_files) = migration::open(root)?;
        let (catalog, text_files) = (Arc::new(catalog), Arc::new(Mutex::new(text_files)));
        let (root, now_ms) = (root.to_owned(), AtomicU64::new(0));
        Ok(Self { root, area: Area::Durable, catalog, text_files, now_ms })
    }

    /// Returns the transient artifacts of the same store.
    pub(super) fn transient(&self) -> Self {
        Self {
            root: self.root.join(TRANSIENT_DIR),
            area: Area::Transient,
            catalog: Arc::clone(&self.catalog),
            text_files: Arc::clone(&self.text_files),
            now_ms: AtomicU64::new(0),
        }
    }

    /// Whether an earlier release may still open the store, so that every artifact needs a local file.
    pub(super) fn is_migrating(&self) -> bool {
        self.text_files().is_some()
    }

    /// Gives up the compatibility with earlier releases.
    pub(super) fn finish_migration(&self) -> Result<(), DiskError> {
        let mut text_files = self.text_files();
        text_files.iter().try_for_each(|files| files.finish(&self.catalog))?;
        *text_files = None;
        Ok(())
    }

    /// Sets the ledger time, which is the lower bound for the timestamps of later uploads.
    pub(super) fn set_ledger_time(&self, now_ms: u64) {
        self.now_ms.store(now_ms, Ordering::Relaxed);
    }

    /// Returns the later of ledger time and the wall clock. Ledger time lags on a coordinator that is
    /// catching up, and the wall clock can be set back.
    fn timestamp_ms(&self) -> u64 {
        self.now_ms.load(Ordering::Relaxed).max(clock::wall_ms())
    }

    pub(super) fn path(&self, hash: &Hash) -> PathBuf {
        layout::path(&self.root, hash)
    }

    /// Returns the places that hold an artifact, unless none does.
    pub(super) fn locate(&self, hash: &Hash) -> Result<Option<Location>, DiskError> {
        let mut location = self.catalog.read(|catalog| self.row(catalog, hash))?;
        if let Some(known) = location.filter(|known| !known.is_packed)
            && known.has_file != layout::length(&self.path(hash))?.is_some()
        {
            location = self.catalog.write(|catalog| self.reconcile(catalog, hash))?;
        }
        Ok(location.filter(|location| location.is_stored()))
    }

    /// Opens an artifact that is on this disk, and returns it with its size.
    pub(super) fn read(&self, hash: &Hash) -> Result<Option<Opened>, DiskError> {
        let Some(location) = self.locate(hash)? else { return Ok(None) };
        if location.is_packed {
            let data = self.catalog.read(|catalog| self.data(catalog, hash))?;
            return Ok(data.map(|data| (Box::new(Cursor::new(data)) as _, location.size)));
        }
        let path = self.path(hash);
        let file = match File::open(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            file => file.map_err(DiskError::io("open", &path))?,
        };
        let now_ms = clock::wall_ms();
        if location.in_bucket && now_ms.saturating_sub(location.used_ms) > USE_PRECISION_MS {
            // A download does not depend on this, and the disk may be full.
            self.catalog.write(|catalog| self.use_until(catalog, hash, now_ms)).ok();
        }
        let size = file.metadata().map_err(DiskError::io("stat", &path))?.len();
        Ok(Some((Box::new(file), size)))
    }

    pub(super) fn readers(&self, hash: &Hash) -> Result<Readers, DiskError> {
        self.catalog.read(|catalog| Readers::of(catalog, hash))
    }

    /// Returns the task that stored an artifact, if the artifact is a part of a checkpoint.
    pub(super) fn origin(&self, hash: &Hash) -> Result<Option<Origin>, DiskError> {
        let head: Option<Option<Vec<u8>>> = self.catalog.read(|catalog| {
            let mut query =
                catalog.prepare_cached("SELECT head FROM objects WHERE hash = ?1 AND area = ?2")?;
            query.query_row(params![hash, self.area as i64], |row| row.get(0)).optional()
        })?;
        Ok(head.flatten().and_then(|head| Some(checkpoint::read(&head)?.0)))
    }

    /// Whether an artifact of this size is stored in the catalog.
    pub(super) fn packs(&self, size: u64) -> bool {
        size <= PACKED_BYTES_MAX && self.area == Area::Durable && !self.is_migrating()
    }

    /// Durably adds the verified upload in the file `source`. If it is not to be packed, the file must be
    /// synced, and it is renamed into place. Without `claims`, the
    /// upload only restores the file of a known artifact.
    pub(super) fn add(
        &self,
        (hash, size): (&Hash, u64),
        (source, is_packed): (&Path, bool),
        claims: Option<&Claims>,
    ) -> Result<(), DiskError> {
        if let Some(claims) = claims {
            let head = layout::checkpoint_head(source)?;
            let data = is_packed.then(|| fs::read(source)).transpose();
            let data = data.map_err(DiskError::io("read", source))?;
            let text_files = self.text_files();
            self.catalog.write(|catalog| {
                let is_known = catalog
                    .prepare_cached("SELECT 1 FROM objects WHERE hash = ?1")?
                    .exists([hash])?;
                let mut insert = catalog.prepare_cached(
                    "INSERT INTO objects (hash, area, size, stored_ms, head, data) \
                     VALUES (?1, ?2, ?3, ?4, ?5, ?6) ON CONFLICT DO UPDATE SET size = ?3, \
                     stored_ms = max(stored_ms, ?4), head = ?5, data = iif(has_file, NULL, ?6)",
                )?;
                let (area, stored_ms) = (self.area as i64, signed(self.timestamp_ms()));
                insert.execute(params![hash, area, signed(size), stored_ms, head, data])?;
                claim(catalog, text_files.as_ref(), (hash, size), claims, (is_known, false))
            })?;
            drop(text_files);
            self.catalog.sync()?;
        }
        if is_packed { Ok(()) } else { self.place(hash, source) }
    }

    fn place(&self, hash: &Hash, source: &Path) -> Result<(), DiskError> {
        let target = self.path(hash);
        if self.is_migrating() {
            self.stamp(source)?;
        }
        self.catalog.write(|catalog| {
            // The artifact may have been deleted since its row was written.
            self.row(catalog, hash)?.ok_or(DiskError::Busy)?;
            Ok(fs::rename(source, &target).map_err(DiskError::io("rename into place", &target))?)
        })?;
        self.locate(hash).map(drop)
    }

    /// Refreshes the timestamp of an artifact that has been stored again, and durably adds to its readers
    /// and holders. Returns `false` if it has just been deleted.
    pub(super) fn renew(&self, hash: &Hash, claims: &Claims) -> Result<bool, DiskError> {
        let text_files = self.text_files();
        let is_stored = self.catalog.write(|catalog| {
            let Some(location) = self.row(catalog, hash)?.filter(|of| of.is_stored()) else {
                return Ok(false);
            };
            self.set(catalog, hash, "stored_ms", self.timestamp_ms())?;
            if text_files.is_some() {
                self.stamp(&self.path(hash))?;
            }
            claim(catalog, text_files.as_ref(), (hash, location.size), claims, (true, true))?;
            Ok(true)
        })?;
        drop(text_files);
        self.catalog.sync().map(|()| is_stored)
    }

    /// Adds the readers that peers have recorded for an artifact. They can be asked again after a crash.
    pub(super) fn add_readers(&self, hash: &Hash, audiences: &[Audience]) -> Result<(), DiskError> {
        let text_files = self.text_files();
        self.catalog.write(|catalog| {
            if catalog.prepare_cached("SELECT 1 FROM objects WHERE hash = ?1")?.exists([hash])? {
                let claims = Claims { audiences: audiences.to_vec(), holders: Vec::new() };
                claim(catalog, text_files.as_ref(), (hash, 0), &claims, (true, false))?;
            }
            Ok(())
        })
    }

    /// Gives a packed artifact a file of its own, for a process that needs a path.
    pub(super) fn unpack(&self, hash: &Hash) -> Result<(), DiskError> {
        let path = self.path(hash);
        self.catalog.write(|catalog| {
            let Some(data) = self.data(catalog, hash)? else { return Ok(()) };
            let write = || {
                let file = matrixai_files::Replacement::new(&path, matrixai_files::ORDINARY)?;
                std::io::Write::write_all(&mut file.file(), &data)?;
                file.commit(matrixai_files::Survives::PowerLoss).map(drop)
            };
            write().map_err(DiskError::io("write", &path))?;
            self.drop_data(catalog, hash)?;
            self.set(catalog, hash, "has_file", 1)
        })
    }

    /// Deletes the copy on this disk, but keeps the artifact's readers and holders for its next copy.
    pub(super) fn discard(&self, hash: &Hash) -> Result<(), DiskError> {
        self.catalog.write(|catalog| {
            layout::remove_file(&self.path(hash))?;
            self.drop_data(catalog, hash)?;
            self.set(catalog, hash, "has_file", 0)
        })
    }

    /// Returns the artifacts of a kind that were stored before the ledger time `before_ms`.
    pub(super) fn stored_before(
        &self,
        kind: Kind,
        before_ms: u64,
    ) -> Result<BTreeSet<Hash>, DiskError> {
        let head = match kind {
            Kind::CheckpointParts => "head IS NOT NULL",
            Kind::Others => "head IS NULL",
        };
        self.catalog.read(|catalog| {
            let query =
                format!("SELECT hash FROM objects WHERE {head} AND area = ?1 AND stored_ms < ?2");
            let mut query = catalog.prepare_cached(&query)?;
            query.query_map([self.area as i64, signed(before_ms)], |row| row.get(0))?.collect()
        })
    }

    /// Deletes an artifact with its readers and holders, unless it has been stored again since
    /// `before_ms`. Returns its size if it was deleted.
    pub(super) fn remove_if_before(
        &self,
        hash: &Hash,
        before_ms: u64,
    ) -> Result<Option<u64>, DiskError> {
        const OLD: &str = "FROM objects WHERE hash = ?1 AND area = ?2 AND stored_ms < ?3";
        let (text_files, values) =
            (self.text_files(), params![hash, self.area as i64, signed(before_ms)]);
        let removed = self.catalog.write(|catalog| {
            let mut query = catalog.prepare_cached(&format!("SELECT size {OLD}"))?;
            let Some(size) = query.query_row(values, |row| row.get(0)).optional()? else {
                return Ok(None);
            };
            layout::remove_file(&self.path(hash))?;
            catalog.prepare_cached(&format!("DELETE {OLD}"))?.execute(values)?;
            if let Some(files) = text_files.as_ref()
                && !catalog
                    .prepare_cached("SELECT 1 FROM objects WHERE hash = ?1")?
                    .exists([hash])?
            {
                files.append_deletion(hash)?;
            }
            Ok(Some(unsigned(size)))
        })?;
        if removed.is_some() {
            self.catalog.note_deletion();
        }
        Ok(removed)
    }

    /// Keeps an artifact's file from being evicted for an hour, because another process is to open it.
    pub(super) fn pin(&self, hash: &Hash) -> Result<(), DiskError> {
        self.catalog.write(|catalog| self.use_until(catalog, hash, clock::wall_ms() + PIN_MS))
    }

    fn use_until(&self, catalog: &Connection, hash: &Hash, at_ms: u64) -> Result<(), Failure> {
        let known_ms = self.row(catalog, hash)?.map_or(0, |row| row.used_ms);
        self.set(catalog, hash, "used_ms", at_ms.max(known_ms))
    }

    /// Sets one numeric column of an artifact's row.
    pub(super) fn set(
        &self,
        catalog: &Connection,
        hash: &Hash,
        column: &'static str,
        value: u64,
    ) -> Result<(), Failure> {
        let update = format!("UPDATE objects SET {column} = ?3 WHERE hash = ?1 AND area = ?2");
        catalog.prepare_cached(&update)?.execute(params![hash, self.area as i64, signed(value)])?;
        Ok(())
    }

    pub(super) fn row(
        &self,
        catalog: &Connection,
        hash: &Hash,
    ) -> rusqlite::Result<Option<Location>> {
        let mut query = catalog.prepare_cached(
            "SELECT size, typeof(data) = 'blob', has_file, in_bucket, used_ms FROM objects \
             WHERE hash = ?1 AND area = ?2",
        )?;
        let location = |row: &rusqlite::Row<'_>| {
            Ok(Location {
                size: unsigned(row.get(0)?),
                is_packed: row.get(1)?,
                has_file: row.get(2)?,
                in_bucket: row.get(3)?,
                used_ms: unsigned(row.get(4)?),
            })
        };
        query.query_row(params![hash, self.area as i64], location).optional()
    }

    /// Makes a row agree with the disk.
    fn reconcile(&self, catalog: &Connection, hash: &Hash) -> Result<Option<Location>, Failure> {
        let path = self.path(hash);
        let has_file = layout::length(&path)?.is_some();
        if has_file {
            // A crash could still undo the file's rename.
            matrixai_files::sync_parent(&path).map_err(DiskError::io("sync", &path))?;
            self.use_until(catalog, hash, clock::wall_ms())?;
        }
        self.set(catalog, hash, "has_file", has_file.into())?;
        Ok(self.row(catalog, hash)?)
    }

    fn data(&self, catalog: &Connection, hash: &Hash) -> rusqlite::Result<Option<Vec<u8>>> {
        let mut query =
            catalog.prepare_cached("SELECT data FROM objects WHERE hash = ?1 AND area = ?2")?;
        Ok(query.query_row(params![hash, self.area as i64], |row| row.get(0)).optional()?.flatten())
    }

    fn drop_data(&self, catalog: &Connection, hash: &Hash) -> rusqlite::Result<()> {
        let update = "UPDATE objects SET data = NULL WHERE hash = ?1 AND area = ?2";
        catalog.prepare_cached(update)?.execute(params![hash, self.area as i64]).map(drop)
    }

    /// Sets a file's modification time, from which an earlier release counts its retention.
    fn stamp(&self, path: &Path) -> Result<(), DiskError> {
        let time = UNIX_EPOCH + Duration::from_millis(self.timestamp_ms());
        (File::options().write(true).open(path).and_then(|file| file.set_modified(time)))
            .map_err(DiskError::io("set the time of", path))
    }

    /// Locks the text files. This lock comes before that of a transaction.
    fn text_files(&self) -> MutexGuard<'_, Option<TextFiles>> {
        self.text_files.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Records an upload's readers and holders. See [`audiences::add`] and [`quota::hold`] for the flags.
fn claim(
    catalog: &Connection,
    text_files: Option<&TextFiles>,
    (hash, size): (&Hash, u64),
    claims: &Claims,
    (is_known, was_stored): (bool, bool),
) -> Result<(), Failure> {
    let audiences = audiences::add(catalog, hash, &claims.audiences, is_known)?;
    let holders = quota::hold(catalog, hash, &claims.holders, was_stored)?;
    Ok(text_files.map_or(Ok(()), |files| files.append((hash, size), &audiences, &holders))?)
}
