//! One coordinator's content-addressed files, stored as `<2 hex>/<64 hex>`, with unfinished uploads
//! under `partial/`. All operations block, so [`super::Artifacts`] runs them on blocking threads.
//!
//! A file under its final name is always complete and durable. It is written under a temporary
//! name, synced, checked against its hash and then renamed, and the directory is synced before
//! success is reported.

use super::upload::Upload;
use crate::clock;
use matrixai_protocol::{Hash, MODEL_BYTES_MAX};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, SystemTime},
};

/// The subdirectory that holds unfinished uploads.
pub(super) const PARTIAL: &str = "partial";

/// The suffix of temporary files that cannot be resumed: fetches from peers, and concurrent uploads
/// of the same artifact.
const TEMP: &str = "temp";

/// The reason that the disk store refused an operation or failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DiskError {
    /// The artifact exceeds the maximum size.
    #[error("an artifact may be at most {max} bytes, but this one declares {size}")]
    TooLarge {
        /// The artifact's size as declared by the uploader, in bytes.
        size: u64,
        /// The maximum size, [`MODEL_BYTES_MAX`].
        max: u64,
    },
    /// The store has reached its size limit, or the disk is full.
    #[error(
        "the artifact store {} is full: {need} bytes are needed and {free} are free. The \
         coordinator's operator can free disk space or raise `artifacts.bytes_max`",
        path.display()
    )]
    Full {
        /// The store's directory.
        path: PathBuf,
        /// The number of bytes of storage that the upload needs.
        need: u64,
        /// The number of bytes left under the limit; 0 if the disk itself is full.
        free: u64,
    },
    /// An upload cannot be resumed because another upload of the same artifact is in progress.
    #[error("another upload of this artifact is in progress: query its status again")]
    Busy,
    /// The resume offset differs from the length of the partial file.
    #[error("this upload must resume at offset {received}, not at {offset}")]
    WrongOffset {
        /// The number of bytes received so far.
        received: u64,
        /// The offset that the sender requested.
        offset: u64,
    },
    /// The upload sent more bytes than it declared.
    #[error("the upload exceeds its declared size of {size} bytes")]
    ExceedsDeclaredSize {
        /// The artifact's size as declared by the uploader, in bytes.
        size: u64,
    },
    /// The upload ended early. The data received is kept, so the upload can resume.
    #[error("only {received} of {size} bytes were received: resume the upload from that offset")]
    Incomplete {
        /// The number of bytes received so far.
        received: u64,
        /// The artifact's size as declared by the uploader, in bytes.
        size: u64,
    },
    /// The data does not match the artifact's hash and has been discarded.
    #[error("the data has the SHA-256 {got}, but {wanted} was expected")]
    WrongHash {
        /// The expected hash, in hexadecimal.
        wanted: String,
        /// The hash of the received data, in hexadecimal.
        got: String,
    },
    /// The file system failed.
    #[error("{what} {}: {source}", path.display())]
    Io {
        /// The operation that failed, as a verb phrase.
        what: &'static str,
        /// The file or directory involved.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
}

impl DiskError {
    /// Returns a closure for `map_err` that adds the operation and the path to an I/O error.
    pub(super) fn io(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { what, path: path.to_owned(), source }
    }
}

/// A directory of content-addressed files with a size limit, shared through an `Arc`.
#[derive(Debug)]
pub(crate) struct DiskStore {
    root: PathBuf,
    bytes_max: u64,
    /// The latest known ledger time, in milliseconds.
    now_ms: AtomicU64,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    /// The total size of complete artifacts, partial uploads and the space reserved for running
    /// uploads.
    bytes: u64,
    /// The lengths of the partial uploads that are not being written.
    idle: BTreeMap<PathBuf, u64>,
    /// The resumable uploads that are being written.
    busy: BTreeSet<PathBuf>,
    /// Artifacts whose directory has not been synced since they were renamed, so a crash could
    /// still undo the rename.
    unsynced: BTreeSet<PathBuf>,
    temps: u64,
}

/// How much of an artifact the store holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Presence {
    /// The artifact is complete and durable, with this size in bytes.
    Complete(u64),
    /// The store has this many bytes of an unfinished upload; 0 if it has nothing.
    Partial(u64),
}

impl DiskStore {
    /// Opens the directory, creating it if necessary, and deletes temporary files that cannot be
    /// resumed.
    ///
    /// # Errors
    /// Returns [`DiskError::Io`] with the path that could not be read or created.
    pub(crate) fn open(root: &Path, bytes_max: u64) -> Result<Arc<Self>, DiskError> {
        let partial = root.join(PARTIAL);
        fs::create_dir_all(&partial).map_err(DiskError::io("create directory", &partial))?;
        // All subdirectories are created and synced now, so that no upload has to wait for that.
        let dirs: Vec<PathBuf> = (0..=u8::MAX).map(|byte| root.join(hex::encode([byte]))).collect();
        for dir in &dirs {
            fs::create_dir_all(dir).map_err(DiskError::io("create directory", dir))?;
        }
        sync_dir(root)?;
        let mut inner = Inner::default();
        for dir in &dirs {
            let files = entries(dir)?;
            if !files.is_empty() {
                // The previous process may have exited between a rename and its sync.
                sync_dir(dir)?;
            }
            for file in files {
                match file.file_name().and_then(|name| name.to_str()).and_then(parse_hash) {
                    Some(_) => inner.bytes += length(&file)?,
                    None => {
                        tracing::warn!(path = %file.display(), "ignoring a file in the artifact \
                            store whose name is not a hash")
                    }
                }
            }
        }
        let disk = Self {
            root: root.to_owned(),
            bytes_max,
            now_ms: AtomicU64::new(0),
            inner: Mutex::new(inner),
        };
        disk.sweep(&partial)?;
        Ok(Arc::new(disk))
    }

    fn sweep(&self, partial: &Path) -> Result<(), DiskError> {
        for file in entries(partial)? {
            let len = length(&file)?;
            let resumable = parse_partial(&file).is_some_and(|(hash, size)| {
                len <= size && !matches!(self.presence(&hash), Ok(Presence::Complete(_)))
            });
            if resumable {
                let mut inner = self.lock();
                inner.bytes += len;
                inner.idle.insert(file, len);
            } else {
                tracing::info!(path = %file.display(), bytes = len, "removed the remains of an \
                    interrupted upload");
                fs::remove_file(&file).map_err(DiskError::io("remove", &file))?;
            }
        }
        Ok(())
    }

    /// Returns how much of an artifact is stored.
    ///
    /// # Errors
    /// Returns [`DiskError::Io`] if the file system fails.
    pub(crate) fn presence(&self, hash: &Hash) -> Result<Presence, DiskError> {
        let path = self.path(hash);
        match fs::metadata(&path) {
            Ok(data) => {
                let unsynced = self.lock().unsynced.contains(&path);
                if unsynced {
                    sync_dir(path.parent().expect("an artifact's path has a parent directory"))?;
                }
                return Ok(Presence::Complete(data.len()));
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(DiskError::io("stat", &path)(error)),
        }
        let prefix = self.root.join(PARTIAL).join(hex::encode(hash));
        let inner = self.lock();
        let received = inner
            .idle
            .iter()
            .filter(|(path, _)| path.with_extension("") == prefix)
            .map(|(_, len)| *len);
        Ok(Presence::Partial(received.max().unwrap_or(0)))
    }

    /// Opens a complete artifact for reading. Returns `None` if it is not stored.
    ///
    /// # Errors
    /// Returns [`DiskError::Io`] if the file system fails.
    pub(crate) fn read(&self, hash: &Hash) -> Result<Option<(File, u64)>, DiskError> {
        let path = self.path(hash);
        let file = match File::open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(DiskError::io("open", &path)(error)),
        };
        let size = file.metadata().map_err(DiskError::io("stat", &path))?.len();
        Ok(Some((file, size)))
    }

    /// Starts an upload, or resumes one that was interrupted after `offset` bytes. If the same
    /// artifact is already being uploaded, an upload from offset 0 uses a separate file. The first
    /// to finish wins, and the bytes are identical.
    ///
    /// An interrupted upload is kept under the first of `names`. A partial file under the second
    /// name is renamed to the first when it is resumed.
    ///
    /// # Errors
    /// Returns [`DiskError::TooLarge`], [`DiskError::Full`], [`DiskError::Busy`],
    /// [`DiskError::WrongOffset`] or [`DiskError::Io`]. Nothing changes in that case, except that
    /// idle partial uploads may have been evicted.
    pub(crate) fn upload_as(
        self: &Arc<Self>,
        names: [Hash; 2],
        hash: Hash,
        size: u64,
        offset: u64,
    ) -> Result<Upload, DiskError> {
        self.check_size(size)?;
        let [path, other] =
            names.map(|name| self.root.join(PARTIAL).join(format!("{}.{size}", hex::encode(name))));
        {
            let mut inner = self.lock();
            if inner.busy.contains(&path) {
                drop(inner);
                return if offset == 0 {
                    self.upload_temporary(hash, size)
                } else {
                    Err(DiskError::Busy)
                };
            }
            if inner.idle.get(&other) == Some(&offset) && inner.idle.get(&path) != Some(&offset) {
                fs::rename(&other, &path).map_err(DiskError::io("rename", &other))?;
                inner.idle.remove(&other);
                inner.bytes -= inner.idle.insert(path.clone(), offset).unwrap_or(0);
            }
            let received = inner.idle.get(&path).copied().unwrap_or(0);
            if offset != 0 && offset != received {
                return Err(DiskError::WrongOffset { received, offset });
            }
            inner.idle.remove(&path);
            inner.bytes -= received;
            // The file has already been removed from the idle set, so that eviction cannot delete
            // the upload being resumed.
            if let Err(error) = self.reserve(&mut inner, size, self.bytes_max) {
                if received > 0 {
                    inner.bytes += received;
                    inner.idle.insert(path, received);
                }
                return Err(error);
            }
            inner.busy.insert(path.clone());
        }
        Upload::open(Arc::clone(self), path, true, hash, size, offset)
    }

    /// Starts or resumes a public upload, whose partial file is named by the artifact's hash.
    #[cfg(test)]
    pub(crate) fn upload(
        self: &Arc<Self>,
        hash: Hash,
        size: u64,
        offset: u64,
    ) -> Result<Upload, DiskError> {
        self.upload_as([hash; 2], hash, size, offset)
    }

    /// Starts an upload that cannot be resumed, such as a copy from a peer, which always restarts
    /// from the beginning.
    ///
    /// # Errors
    /// Fails like [`DiskStore::upload_as`].
    pub(crate) fn upload_temporary(
        self: &Arc<Self>,
        hash: Hash,
        size: u64,
    ) -> Result<Upload, DiskError> {
        self.upload_beyond_limit(hash, size, 0)
    }

    /// Works like [`DiskStore::upload_temporary`], but lets the store exceed its limit by `excess` bytes.
    pub(super) fn upload_beyond_limit(
        self: &Arc<Self>,
        hash: Hash,
        size: u64,
        excess: u64,
    ) -> Result<Upload, DiskError> {
        self.check_size(size)?;
        let path = {
            let mut inner = self.lock();
            self.reserve(&mut inner, size, self.bytes_max.saturating_add(excess))?;
            inner.temps += 1;
            self.root.join(PARTIAL).join(format!("{}.{}.{TEMP}", hex::encode(hash), inner.temps))
        };
        Upload::open(Arc::clone(self), path, false, hash, size, 0)
    }

    /// Deletes an artifact that has been found to be corrupt, so that it is fetched again.
    ///
    /// # Errors
    /// Returns [`DiskError::Io`] if the file system fails.
    pub(crate) fn discard(&self, hash: &Hash) -> Result<(), DiskError> {
        let path = self.path(hash);
        let Ok(Presence::Complete(size)) = self.presence(hash) else { return Ok(()) };
        fs::remove_file(&path).map_err(DiskError::io("remove", &path))?;
        let mut inner = self.lock();
        inner.bytes = inner.bytes.saturating_sub(size);
        Ok(())
    }

    /// Sets the ledger time, which is the lower bound for the timestamps of files stored from now
    /// on.
    pub(super) fn set_ledger_time(&self, now_ms: u64) {
        self.now_ms.store(now_ms, Ordering::Relaxed);
    }

    /// Refreshes the timestamp of an artifact that has been stored again. An artifact that has just
    /// been deleted is not an error.
    pub(super) fn touch(&self, hash: &Hash) -> Result<(), DiskError> {
        let path = self.path(hash);
        // Retention checks a file's age again under this lock before deleting it.
        let _inner = self.lock();
        match File::options().write(true).open(&path) {
            Ok(file) => self.stamp(&file).map_err(DiskError::io("set the time of", &path)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            Err(error) => Err(DiskError::io("open", &path)(error)),
        }
    }

    /// Sets a file's modification time to the later of ledger time and the wall clock. Ledger time
    /// lags on a coordinator that is catching up, and the wall clock can be set back.
    pub(super) fn stamp(&self, file: &File) -> io::Result<()> {
        let now_ms = self.now_ms.load(Ordering::Relaxed).max(clock::wall_ms());
        file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_millis(now_ms))
    }

    /// Returns the complete artifacts stored before the ledger time `before_ms`.
    pub(super) fn stored_before(&self, before_ms: u64) -> Result<BTreeSet<Hash>, DiskError> {
        let mut old = BTreeSet::new();
        for dir in (0..=u8::MAX).map(|byte| self.root.join(hex::encode([byte]))) {
            let files = entries(&dir)?.into_iter().filter(|path| is_before(path, before_ms));
            old.extend(files.filter_map(|path| parse_hash(path.file_name()?.to_str()?)));
        }
        Ok(old)
    }

    /// Deletes an artifact unless it has been stored again since `before_ms`. Returns its size if
    /// it was deleted.
    pub(super) fn remove_if_before(
        &self,
        hash: &Hash,
        before_ms: u64,
    ) -> Result<Option<u64>, DiskError> {
        let path = self.path(hash);
        let mut inner = self.lock();
        if !is_before(&path, before_ms) {
            return Ok(None);
        }
        let size = length(&path)?;
        fs::remove_file(&path).map_err(DiskError::io("remove", &path))?;
        inner.bytes = inner.bytes.saturating_sub(size);
        Ok(Some(size))
    }

    /// Returns the number of bytes stored or reserved for running uploads.
    pub(crate) fn bytes(&self) -> u64 {
        self.lock().bytes
    }

    /// Returns the store's size limit, in bytes.
    pub(crate) fn bytes_max(&self) -> u64 {
        self.bytes_max
    }

    /// Returns the store's directory.
    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the path of a complete artifact.
    pub(super) fn path(&self, hash: &Hash) -> PathBuf {
        let name = hex::encode(hash);
        self.root.join(&name[..2]).join(&name)
    }

    /// Renames a finished upload into place, unless an identical upload finished first. The caller
    /// must then call [`DiskStore::sync_placed`].
    ///
    /// The rename happens under the lock, so that exactly one of two identical uploads is counted.
    pub(super) fn rename_into_place(
        &self,
        from: &Path,
        target: &Path,
    ) -> Result<UploadRemains, DiskError> {
        let mut inner = self.lock();
        if target.exists() {
            return Ok(UploadRemains::Nothing);
        }
        fs::rename(from, target).map_err(DiskError::io("rename into place", target))?;
        inner.unsynced.insert(target.to_owned());
        Ok(UploadRemains::Complete)
    }

    /// Syncs the directory of a renamed artifact, which makes its name durable. A duplicate upload
    /// calls this too, because the first upload may not have synced yet.
    pub(super) fn sync_placed(&self, target: &Path) -> Result<(), DiskError> {
        sync_dir(target.parent().expect("an artifact's path has a parent directory"))?;
        self.lock().unsynced.remove(target);
        Ok(())
    }

    /// Releases a finished upload's reservation and accounts for the bytes that it left on disk.
    pub(super) fn release(&self, path: &Path, resumable: bool, reserved: u64, kept: UploadRemains) {
        let mut inner = self.lock();
        inner.busy.remove(path);
        inner.bytes = inner.bytes.saturating_sub(reserved);
        match kept {
            UploadRemains::Nothing => {}
            UploadRemains::Complete => inner.bytes += reserved,
            UploadRemains::Partial(len) => {
                debug_assert!(resumable, "only resumable uploads leave a part");
                inner.bytes += len;
                inner.idle.insert(path.to_owned(), len);
            }
        }
    }

    fn check_size(&self, size: u64) -> Result<(), DiskError> {
        if size > MODEL_BYTES_MAX {
            return Err(DiskError::TooLarge { size, max: MODEL_BYTES_MAX });
        }
        Ok(())
    }

    /// Reserves `need` bytes of `limit`, evicting idle partial uploads if necessary, least recently modified
    /// first.
    fn reserve(&self, inner: &mut Inner, need: u64, limit: u64) -> Result<(), DiskError> {
        let excess = (inner.bytes + need).saturating_sub(limit);
        if excess > 0 && inner.idle.values().sum::<u64>() >= excess {
            let mut oldest: Vec<(SystemTime, PathBuf)> =
                inner.idle.keys().map(|p| (modified_time(p), p.clone())).collect();
            oldest.sort();
            for (_, path) in oldest {
                if inner.bytes + need <= limit {
                    break;
                }
                fs::remove_file(&path).map_err(DiskError::io("remove", &path))?;
                inner.bytes -= inner.idle.remove(&path).unwrap_or(0);
                tracing::info!(path = %path.display(), "evicted an unfinished upload to free space \
                    for a new one");
            }
        }
        if inner.bytes + need > limit {
            let free = limit.saturating_sub(inner.bytes);
            return Err(DiskError::Full { path: self.root.clone(), need, free });
        }
        inner.bytes += need;
        Ok(())
    }

    /// Locks the counters, ignoring poisoning. A panic can only leave them slightly inaccurate,
    /// which a restart corrects.
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The data that a finished or interrupted upload leaves on disk.
#[derive(Debug, Clone, Copy)]
pub(super) enum UploadRemains {
    Nothing,
    Partial(u64),
    Complete,
}

/// Returns the name of the partial file of one key's private upload. If the artifact's hash were
/// used, anyone could finish another client's upload by sending only the last bytes, and so gain
/// access without possessing the data.
pub(crate) fn private_partial_name(hash: &Hash, key: &[u8]) -> Hash {
    matrixai_protocol::sha256(&[b"MatrixAI/upload/v1", hash, key])
}

fn entries(dir: &Path) -> Result<Vec<PathBuf>, DiskError> {
    let read = fs::read_dir(dir).map_err(DiskError::io("read directory", dir))?;
    read.map(|entry| Ok(entry.map_err(DiskError::io("read directory", dir))?.path())).collect()
}

fn sync_dir(dir: &Path) -> Result<(), DiskError> {
    File::open(dir).and_then(|file| file.sync_all()).map_err(DiskError::io("sync directory", dir))
}

fn length(file: &Path) -> Result<u64, DiskError> {
    Ok(fs::metadata(file).map_err(DiskError::io("stat", file))?.len())
}

/// Returns a file's modification time, which only orders partial uploads for eviction. Without
/// timestamps the order is arbitrary.
fn modified_time(path: &Path) -> SystemTime {
    fs::metadata(path).and_then(|data| data.modified()).unwrap_or(SystemTime::UNIX_EPOCH)
}

/// Whether a file exists and was stored before the ledger time `before_ms`.
fn is_before(path: &Path, before_ms: u64) -> bool {
    let stored = fs::metadata(path).and_then(|data| data.modified());
    stored.is_ok_and(|stored| stored < SystemTime::UNIX_EPOCH + Duration::from_millis(before_ms))
}

fn parse_hash(name: &str) -> Option<Hash> {
    // Only lower-case names are valid. Otherwise a file could count towards the limit without ever
    // being served.
    if name.bytes().any(|byte| byte.is_ascii_uppercase()) {
        return None;
    }
    hex::decode(name).ok()?.try_into().ok()
}

fn parse_partial(file: &Path) -> Option<(Hash, u64)> {
    let (hash, size) = file.file_name()?.to_str()?.split_once('.')?;
    Some((parse_hash(hash)?, size.parse().ok()?))
}

#[cfg(test)]
mod tests;
