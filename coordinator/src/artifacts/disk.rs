//! One directory of the artifact store, with its size limit and its unfinished uploads under `partial/`.
//! All operations block, so [`super::ArtifactStore`] runs them on blocking threads.
//!
//! An upload is written under a temporary name and checked against its hash before it becomes one of the
//! [`Objects`].

pub(crate) use super::error::DiskError;

use super::{
    layout::{self, entries, parse_hash, sync_dir},
    objects::{Objects, Opened},
    offloading::Offloader,
    upload::Upload,
};
use crate::bucket::OperatorBucket;
use matrixai_protocol::{Hash, MODEL_BYTES_MAX};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::SystemTime,
};

/// The subdirectory that holds unfinished uploads.
pub(super) const PARTIAL: &str = "partial";

/// The suffix of temporary files that cannot be resumed: fetches from peers, and concurrent uploads
/// of the same artifact.
const TEMP: &str = "temp";

/// A directory of content-addressed files with a size limit, shared through an `Arc`.
#[derive(Debug)]
pub(crate) struct DiskStore {
    this: Weak<Self>,
    pub(super) objects: Objects,
    pub(super) bucket: Option<Arc<OperatorBucket>>,
    bytes_max: u64,
    /// The locks, by the first byte of a hash, that let concurrent readers share a download from the bucket.
    restoring: [Mutex<()>; 256],
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    /// The total size of partial uploads and of the space reserved for running uploads.
    bytes: u64,
    /// The lengths of the partial uploads that are not being written.
    idle: BTreeMap<PathBuf, u64>,
    /// The resumable uploads that are being written.
    busy: BTreeSet<PathBuf>,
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
    pub(super) fn open(
        objects: Objects,
        bytes_max: u64,
        bucket: Option<Arc<OperatorBucket>>,
    ) -> Result<Arc<Self>, DiskError> {
        let partial = objects.root.join(PARTIAL);
        // All subdirectories are created and synced now, so that no upload has to wait for that.
        for dir in layout::directories(&objects.root).chain([partial.clone()]) {
            fs::create_dir_all(&dir).map_err(DiskError::io("create directory", &dir))?;
        }
        sync_dir(&objects.root)?;
        let disk = Arc::new_cyclic(|this| Self {
            this: Weak::clone(this),
            objects,
            bucket,
            bytes_max,
            restoring: std::array::from_fn(|_| Mutex::default()),
            inner: Mutex::default(),
        });
        disk.sweep(&partial)?;
        Ok(disk)
    }

    /// Opens the durable artifacts of a store without a bucket.
    #[cfg(test)]
    pub(crate) fn local(root: &Path, bytes_max: u64) -> Result<Arc<Self>, DiskError> {
        Self::open(Objects::open(root)?, bytes_max, None)
    }

    fn sweep(&self, partial: &Path) -> Result<(), DiskError> {
        for file in entries(partial)? {
            let len = layout::length(&file)?.unwrap_or(0);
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
        if let Some(location) = self.objects.locate(hash)? {
            return Ok(Presence::Complete(location.size));
        }
        let prefix = self.root().join(PARTIAL).join(hex::encode(hash));
        let inner = self.lock();
        let received = inner
            .idle
            .iter()
            .filter(|(path, _)| path.with_extension("") == prefix)
            .map(|(_, len)| *len);
        Ok(Presence::Partial(received.max().unwrap_or(0)))
    }

    /// Opens a complete artifact for reading, and returns it with its size. Returns `None` if it is not
    /// stored. An artifact that is only in the bucket is downloaded first.
    ///
    /// # Errors
    /// Fails if the disk or the bucket fails, or if the download does not fit.
    pub(super) fn read(&self, hash: &Hash) -> Result<Option<Opened>, DiskError> {
        loop {
            if let Some(contents) = self.objects.read(hash)? {
                return Ok(Some(contents));
            }
            // Another upload may evict the copy again before it is opened.
            if !self.restore(hash, 0)? {
                return Ok(None);
            }
        }
    }

    /// Makes sure that a stored artifact is on this disk, which may exceed its limit by `excess` bytes for
    /// that. Returns `false` if the artifact is not stored.
    pub(super) fn restore(&self, hash: &Hash, excess: u64) -> Result<bool, DiskError> {
        let is_local = || match self.objects.locate(hash)? {
            Some(location) => Ok(Some((location.is_local(), location.size))),
            // The operator may have repaired the object of a lost artifact.
            None if self.bucket.is_some() => {
                let row = self.objects.catalog.read(|catalog| self.objects.row(catalog, hash));
                row.map(|row| row.map(|row| (row.is_local(), row.size)))
            }
            None => Ok(None),
        };
        if let found @ (None | Some((true, _))) = is_local()? {
            return Ok(found.is_some());
        }
        let _turn = self.restoring[usize::from(hash[0])].lock();
        let (size, this) = match (is_local()?, self.this.upgrade()) {
            (Some((false, size)), Some(this)) => (size, this),
            (found, _) => return Ok(found.is_some()),
        };
        let offloader = self.offloader().ok_or_else(|| {
            DiskError::Bucket(
                "`bucket.url` is not set, but a bucket holds this artifact".to_owned(),
            )
        })?;
        let mut upload = this.upload_beyond_limit(*hash, size, excess)?;
        let is_found = offloader.download((hash, size), &mut |bytes| upload.write(bytes))?;
        match is_found.then(|| upload.commit_for(None)) {
            None | Some(Err(DiskError::WrongHash { .. })) => offloader.forget(hash).map(|()| false),
            Some(committed) => committed.map(|()| true),
        }
    }

    /// Returns the operations on the bucket, if the store has one.
    pub(super) fn offloader(&self) -> Option<Offloader<'_>> {
        self.bucket.as_deref().map(|bucket| Offloader { objects: &self.objects, bucket })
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
        self.make_room(size.saturating_sub(offset), self.bytes_max);
        let [path, other] = names
            .map(|name| self.root().join(PARTIAL).join(format!("{}.{size}", hex::encode(name))));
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
        self.make_room(size, self.bytes_max.saturating_add(excess));
        let path = {
            let mut inner = self.lock();
            self.reserve(&mut inner, size, self.bytes_max.saturating_add(excess))?;
            inner.temps += 1;
            self.root().join(PARTIAL).join(format!("{}.{}.{TEMP}", hex::encode(hash), inner.temps))
        };
        Upload::open(Arc::clone(self), path, false, hash, size, 0)
    }

    /// Returns the number of bytes stored or reserved for running uploads.
    pub(crate) fn bytes(&self) -> u64 {
        self.lock().bytes + self.objects.catalog.local_bytes(self.objects.area)
    }

    /// Returns the store's size limit, in bytes.
    pub(crate) fn bytes_max(&self) -> u64 {
        self.bytes_max
    }

    /// Returns the store's directory.
    pub(crate) fn root(&self) -> &Path {
        &self.objects.root
    }

    /// Releases a finished upload's reservation and accounts for the bytes that it left on disk.
    pub(super) fn release(&self, path: &Path, resumable: bool, reserved: u64, kept: UploadRemains) {
        let mut inner = self.lock();
        inner.busy.remove(path);
        inner.bytes = inner.bytes.saturating_sub(reserved);
        match kept {
            UploadRemains::Nothing => {}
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

    /// Evicts files that are also in the bucket, if that makes `need` more bytes fit into `limit`. This calls
    /// the bucket, so it must not run under the lock.
    fn make_room(&self, need: u64, limit: u64) {
        let excess = (self.bytes() + need).saturating_sub(limit);
        let Some(offloader) = self.offloader().filter(|_| excess > 0) else { return };
        let local = self.objects.catalog.local_bytes(self.objects.area);
        if offloader.cached_bytes().is_ok_and(|cached| cached >= excess)
            && let Err(error) = offloader.evict_to(local.saturating_sub(excess))
        {
            tracing::warn!(%error, "could not evict files for an upload");
        }
    }

    /// Reserves `need` bytes of `limit`, evicting idle partial uploads if necessary, least recently modified
    /// first.
    fn reserve(&self, inner: &mut Inner, need: u64, limit: u64) -> Result<(), DiskError> {
        let complete = self.objects.catalog.local_bytes(self.objects.area);
        let excess = (complete + inner.bytes + need).saturating_sub(limit);
        if excess > 0 && inner.idle.values().sum::<u64>() >= excess {
            let mut oldest: Vec<(SystemTime, PathBuf)> =
                inner.idle.keys().map(|p| (modified_time(p), p.clone())).collect();
            oldest.sort();
            for (_, path) in oldest {
                if complete + inner.bytes + need <= limit {
                    break;
                }
                fs::remove_file(&path).map_err(DiskError::io("remove", &path))?;
                inner.bytes -= inner.idle.remove(&path).unwrap_or(0);
                tracing::info!(path = %path.display(), "evicted an unfinished upload to free space \
                    for a new one");
            }
        }
        if complete + inner.bytes + need > limit {
            let free = limit.saturating_sub(complete + inner.bytes);
            return Err(DiskError::Full { path: self.root().to_owned(), need, free });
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

/// The data that a finished or interrupted upload leaves among the partial files.
#[derive(Debug, Clone, Copy)]
pub(super) enum UploadRemains {
    Nothing,
    Partial(u64),
}

/// Returns the name of the partial file of one key's private upload. If the artifact's hash were
/// used, anyone could finish another client's upload by sending only the last bytes, and so gain
/// access without possessing the data.
pub(crate) fn private_partial_name(hash: &Hash, key: &[u8]) -> Hash {
    matrixai_protocol::sha256(&[b"MatrixAI/upload/v1", hash, key])
}

/// Returns a file's modification time, which only orders partial uploads for eviction. Without
/// timestamps the order is arbitrary.
fn modified_time(path: &Path) -> SystemTime {
    fs::metadata(path).and_then(|data| data.modified()).unwrap_or(SystemTime::UNIX_EPOCH)
}

fn parse_partial(file: &Path) -> Option<(Hash, u64)> {
    let (hash, size) = file.file_name()?.to_str()?.split_once('.')?;
    Some((parse_hash(hash)?, size.parse().ok()?))
}

#[cfg(test)]
mod tests;
