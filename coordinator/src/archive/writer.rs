//! Writes one archive file to disk. Parts of bounded size are written under temporary names, synced
//! as they grow, and renamed together at the end.
//!
//! The last part is renamed last, so an archive file is complete exactly when its last part exists.

use super::{
    ArchiveEntry, ArchiveHead,
    file::ArchiveFile,
    format::{self, PartHeader},
    hasher::{ArchiveHasher, ArchiveSeal, entry_hash},
    sealed_files::part_name,
};
use crate::files::{AppendFile, Files, FilesError, UNFINISHED};
use matrixai_protocol::Hash;
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

/// The size in bytes at which a new part starts. A part can exceed it by one entry.
pub const PART_BYTES: u64 = 64 << 20;
/// The size of the write buffer, in bytes.
const BUFFER_BYTES: usize = 256 << 10;
/// The maximum number of unsynced bytes in the page cache. Syncing a whole file at the seal would
/// delay the Raft log's syncs on the same disk.
const UNSYNCED_BYTES_MAX: u64 = 8 << 20;

/// An archive file being written. If it is dropped without [`ArchiveWriter::seal`], its temporary
/// files remain until the next writer of that epoch or the next start-up removes them.
#[derive(Debug)]
pub struct ArchiveWriter {
    files: Arc<dyn Files>,
    dir: PathBuf,
    /// A tag that distinguishes the temporary files of two writers of the same epoch.
    mark: &'static str,
    cluster_id: Hash,
    hasher: ArchiveHasher,
    part_bytes_max: u64,
    part: u32,
    file: Box<dyn AppendFile>,
    buffer: Vec<u8>,
    part_bytes: u64,
    unsynced: u64,
    bytes: u64,
}

impl ArchiveWriter {
    /// Starts the archive file that follows the boundary `before`. `mark` tags this writer's
    /// temporary files.
    ///
    /// # Errors
    /// Returns a [`FilesError`] if the file cannot be created.
    pub fn begin(
        files: Arc<dyn Files>,
        dir: &Path,
        mark: &'static str,
        cluster_id: Hash,
        before: ArchiveHead,
        part_bytes_max: u64,
    ) -> Result<Self, FilesError> {
        let file = files.create(&temporary_path(dir, before.epoch + 1, 0, mark))?;
        let mut writer = Self {
            files,
            dir: dir.to_owned(),
            mark,
            cluster_id,
            hasher: ArchiveHasher::after(before),
            part_bytes_max,
            part: 0,
            file,
            buffer: Vec::with_capacity(BUFFER_BYTES),
            part_bytes: 0,
            unsynced: 0,
            bytes: 0,
        };
        writer.put(|bytes, header| format::put_header(bytes, &header));
        Ok(writer)
    }

    /// Returns the epoch of the file being written.
    pub fn epoch(&self) -> u64 {
        self.hasher.before().epoch + 1
    }

    /// Returns the index of the next entry to append.
    pub fn next_index(&self) -> u64 {
        self.hasher.next_index()
    }

    /// Appends the next entry.
    ///
    /// # Errors
    /// After a [`FilesError`], the file must be rewritten from the start.
    ///
    /// # Panics
    /// Panics if the entry is not the next one.
    pub fn append(&mut self, entry: &ArchiveEntry) -> Result<(), FilesError> {
        if self.part_bytes >= self.part_bytes_max {
            self.next_part()?;
        }
        let hash = entry_hash(entry);
        self.hasher.push(entry.index, &hash);
        self.put(|bytes, _| format::put_entry(bytes, entry, &hash));
        if self.buffer.len() >= BUFFER_BYTES { self.flush() } else { Ok(()) }
    }

    /// Returns the seal that the file would have if it ended here.
    pub fn sealed(&self) -> ArchiveSeal {
        self.hasher.sealed()
    }

    /// Seals the file and durably renames its parts to their final names.
    ///
    /// # Errors
    /// After a [`FilesError`], the file must be rewritten from the start.
    pub fn seal(mut self) -> Result<ArchiveFile, FilesError> {
        let sealed = self.hasher.sealed();
        self.put(|bytes, _| format::put_seal(bytes, &sealed));
        self.flush()?;
        self.file.sync()?;
        let epoch = self.epoch();
        for part in 0..=self.part {
            let target = self.dir.join(part_name(epoch, part));
            self.files.rename(&temporary_path(&self.dir, epoch, part, self.mark), &target)?;
        }
        self.files.sync_dir(&self.dir)?;
        Ok(ArchiveFile {
            before: self.hasher.before(),
            sealed,
            parts: self.part + 1,
            bytes: self.bytes,
        })
    }

    /// Abandons the unfinished archive file and deletes the parts written so far.
    pub fn abandon(self) {
        let Self { files, dir, mark, hasher, part, .. } = self;
        for part in 0..=part {
            if let Err(error) =
                files.remove(&temporary_path(&dir, hasher.before().epoch + 1, part, mark))
            {
                tracing::debug!(%error, "could not remove an unfinished archive file; the next \
                    start-up will remove it");
            }
        }
    }

    fn put(&mut self, write: impl FnOnce(&mut Vec<u8>, PartHeader)) {
        let header = PartHeader {
            cluster_id: self.cluster_id,
            part: self.part,
            before: self.hasher.before(),
        };
        let before = self.buffer.len();
        write(&mut self.buffer, header);
        let grown = (self.buffer.len() - before) as u64;
        self.part_bytes += grown;
        self.bytes += grown;
    }

    fn flush(&mut self) -> Result<(), FilesError> {
        self.file.append(&self.buffer)?;
        self.unsynced += self.buffer.len() as u64;
        self.buffer.clear();
        if self.unsynced >= UNSYNCED_BYTES_MAX {
            self.file.sync()?;
            self.unsynced = 0;
        }
        Ok(())
    }

    fn next_part(&mut self) -> Result<(), FilesError> {
        let hasher = self.hasher.clone();
        self.put(|bytes, _| format::put_more(bytes, &hasher));
        self.flush()?;
        self.file.sync()?;
        self.part += 1;
        self.file =
            self.files.create(&temporary_path(&self.dir, self.epoch(), self.part, self.mark))?;
        (self.part_bytes, self.unsynced) = (0, 0);
        self.put(|bytes, header| format::put_header(bytes, &header));
        Ok(())
    }
}

fn temporary_path(dir: &Path, epoch: u64, part: u32, mark: &str) -> PathBuf {
    dir.join(format!("{}.{mark}{UNFINISHED}", part_name(epoch, part)))
}
