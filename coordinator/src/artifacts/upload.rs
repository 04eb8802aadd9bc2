//! An upload of one artifact. The data is written and hashed as it arrives, and stored
//! only if it matches the artifact's hash.

use super::{
    disk::{DiskError, DiskStore, UploadRemains},
    objects::Claims,
};
use matrixai_proto::artifacts::ArtifactVerifier;
use matrixai_protocol::Hash;
use std::{
    fs::{self, File, OpenOptions},
    io::{self, ErrorKind, Read as _, Seek as _, SeekFrom, Write as _},
    path::{Path, PathBuf},
    sync::Arc,
};

/// The read size for rehashing the existing part of a resumed upload, in bytes.
const READ_BYTES: usize = 256 << 10;

/// An upload in progress. If it is dropped before [`Upload::commit_for`], the partial file is
/// kept if it is resumable and deleted otherwise.
#[derive(Debug)]
pub(crate) struct Upload {
    disk: Arc<DiskStore>,
    path: PathBuf,
    resumable: bool,
    hash: Hash,
    size: u64,
    /// The open file; `None` once the upload has been finalised.
    open: Option<OpenFile>,
}

#[derive(Debug)]
struct OpenFile {
    file: File,
    hasher: ArtifactVerifier,
    written: u64,
}

impl Upload {
    /// Opens the upload's file. The store has already reserved `size` bytes and marked the path as
    /// busy.
    pub(super) fn open(
        disk: Arc<DiskStore>,
        path: PathBuf,
        resumable: bool,
        hash: Hash,
        size: u64,
        offset: u64,
    ) -> Result<Self, DiskError> {
        let mut upload = Self { disk, path, resumable, hash, size, open: None };
        match open_at(&upload.path, hash, offset) {
            Ok(open) => {
                upload.open = Some(open);
                Ok(upload)
            }
            Err(error) => {
                upload.finalise(UploadRemains::Nothing);
                Err(error)
            }
        }
    }

    /// Appends a chunk.
    ///
    /// # Errors
    /// Returns [`DiskError::ExceedsDeclaredSize`] beyond the declared size, and [`DiskError::Full`]
    /// or [`DiskError::Io`] if the disk fails.
    pub(crate) fn write(&mut self, chunk: &[u8]) -> Result<(), DiskError> {
        let Some(open) = self.open.as_mut() else {
            return Err(DiskError::ExceedsDeclaredSize { size: self.size });
        };
        if chunk.len() as u64 > self.size - open.written {
            return Err(DiskError::ExceedsDeclaredSize { size: self.size });
        }
        open.file
            .write_all(chunk)
            .map_err(|error| disk_error("write", &self.path, &self.disk, self.size, error))?;
        open.hasher.update(chunk);
        open.written += chunk.len() as u64;
        Ok(())
    }

    /// Verifies the hash, and durably stores the artifact for these readers and holders. Without them,
    /// the upload only restores the file of a known artifact.
    ///
    /// # Errors
    /// [`DiskError::Incomplete`] keeps the partial file, and [`DiskError::WrongHash`] deletes it.
    /// [`DiskError::Full`] and [`DiskError::Io`] report disk failures.
    pub(super) fn commit_for(mut self, claims: Option<&Claims>) -> Result<(), DiskError> {
        let Some(open) = self.open.as_ref() else {
            return Err(DiskError::Incomplete { received: 0, size: self.size });
        };
        if open.written < self.size {
            return Err(DiskError::Incomplete { received: open.written, size: self.size });
        }
        let got = open.hasher.clone().finish();
        if got != self.hash {
            self.finalise(UploadRemains::Nothing);
            return Err(DiskError::WrongHash {
                wanted: hex::encode(self.hash),
                got: hex::encode(got),
            });
        }
        let is_packed = claims.is_some() && self.disk.objects.packs(self.size);
        if !is_packed && let Err(error) = open.file.sync_all() {
            // After a failed sync the file's contents are unknown, and a second sync would not
            // report the loss, so the file is discarded.
            let error = disk_error("sync", &self.path, &self.disk, self.size, error);
            self.finalise(UploadRemains::Nothing);
            return Err(error);
        }
        let added = self.disk.objects.add((&self.hash, self.size), (&self.path, is_packed), claims);
        self.finalise(UploadRemains::Nothing);
        added
    }

    /// Commits the upload without recording an audience, which leaves the artifact public.
    #[cfg(test)]
    pub(crate) fn commit(self) -> Result<(), DiskError> {
        self.commit_for(Some(&Claims::default()))
    }

    /// Closes the file, deletes it if nothing is to remain, and releases the store's reservation.
    /// This runs once per upload.
    fn finalise(&mut self, remains: UploadRemains) {
        self.open = None;
        if matches!(remains, UploadRemains::Nothing)
            && let Err(error) = fs::remove_file(&self.path)
            && error.kind() != ErrorKind::NotFound
        {
            tracing::warn!(path = %self.path.display(), %error, "could not remove an upload's \
                temporary file");
        }
        self.disk.release(&self.path, self.resumable, self.size, remains);
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        let Some(written) = self.open.as_ref().map(|open| open.written) else { return };
        // A crash may lose unsynced data, so the partial file is hashed again when the upload
        // resumes.
        self.finalise(if self.resumable && written > 0 {
            UploadRemains::Partial(written)
        } else {
            UploadRemains::Nothing
        });
    }
}

fn open_at(path: &Path, hash: Hash, offset: u64) -> Result<OpenFile, DiskError> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(offset == 0);
    let mut file = options.open(path).map_err(DiskError::io("open", path))?;
    let mut hasher = ArtifactVerifier::new(hash);
    let mut buffer = vec![0; READ_BYTES];
    let mut left = offset;
    while left > 0 {
        let wanted = buffer.len().min(usize::try_from(left).unwrap_or(usize::MAX));
        let read = file.read(&mut buffer[..wanted]).map_err(DiskError::io("read", path))?;
        if read == 0 {
            return Err(DiskError::WrongOffset { received: offset - left, offset });
        }
        hasher.update(&buffer[..read]);
        left -= read as u64;
    }
    // After a failed write, the file may be longer than the recorded length.
    file.set_len(offset).map_err(DiskError::io("truncate", path))?;
    file.seek(SeekFrom::Start(offset)).map_err(DiskError::io("seek in", path))?;
    Ok(OpenFile { file, hasher, written: offset })
}

fn disk_error(
    what: &'static str,
    path: &Path,
    disk: &DiskStore,
    need: u64,
    error: io::Error,
) -> DiskError {
    if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) {
        return DiskError::Full { path: disk.root().to_owned(), need, free: 0 };
    }
    DiskError::io(what, path)(error)
}
