//! The write side of the archive, which turns log entries into sealed archive files. This module
//! has no threads.
//!
//! The caller records the entry at which each epoch closed, then appends the log starting at
//! [`Archive::next_index`]. After an error, a crash or a gap, that index tells the caller where to
//! resume.

use super::{
    ArchiveEntry, ArchiveHead,
    file::ArchiveFile,
    format::{ArchiveCorruption, ArchiveDecoder, ArchiveItem},
    sealed_files::SealedFiles,
    writer::{ArchiveWriter, PART_BYTES},
};
use crate::files::{Files, FilesError};
use matrixai_protocol::Hash;
use std::{collections::BTreeMap, path::Path, sync::Arc};

/// The maximum number of epoch closings remembered beyond the last sealed file. At 16 bytes each,
/// this covers days of a stalled archive. The files of closings beyond the limit are fetched from
/// peers.
const CLOSINGS_MAX: usize = 1 << 16;

/// The reason that an archive file could not be written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ArchiveError {
    /// A disk operation failed. The write can be retried.
    #[error(transparent)]
    Files(#[from] FilesError),
    /// The data from a peer is not a complete, valid archive file.
    #[error("the fetched archive file is corrupt: {0}")]
    Damaged(#[from] ArchiveCorruption),
    /// The file from a peer differs from the one that the quorum attested.
    #[error("the fetched archive file has the hash {}, but the quorum attested {}", hex::encode(.found), hex::encode(.expected))]
    HashMismatch {
        /// The hash that a majority attested or that the following file records.
        expected: Hash,
        /// The hash of the archive file that was fetched from another coordinator.
        found: Hash,
    },
}

/// The writer of one coordinator's log archive.
#[derive(Debug)]
pub struct Archive {
    sealed_files: Arc<SealedFiles>,
    head: ArchiveHead,
    writer: Option<ArchiveWriter>,
    /// The index of the closing entry of each epoch after the head.
    closings: BTreeMap<u64, u64>,
    part_bytes_max: u64,
}

impl Archive {
    /// Opens the archive in a directory, creating it if necessary.
    ///
    /// # Errors
    /// Returns a [`FilesError`] if a disk operation fails.
    pub fn open(files: Arc<dyn Files>, dir: &Path, cluster_id: Hash) -> Result<Self, FilesError> {
        let sealed_files = Arc::new(SealedFiles::open(files, dir, cluster_id)?);
        let head = sealed_files
            .oldest_and_newest()
            .map_or(ArchiveHead::genesis(cluster_id), |(_, newest)| newest.sealed.head);
        Ok(Self {
            sealed_files,
            head,
            writer: None,
            closings: BTreeMap::new(),
            part_bytes_max: PART_BYTES,
        })
    }

    /// Sets the maximum size of each part of an archive file.
    #[must_use]
    pub fn with_part_bytes(self, part_bytes_max: u64) -> Self {
        Self { part_bytes_max, ..self }
    }

    /// Returns the index of sealed files, which readers on other threads can share.
    pub fn sealed_files(&self) -> &Arc<SealedFiles> {
        &self.sealed_files
    }

    /// Returns the end of the newest archive file. The Raft log may be compacted up to this point.
    pub fn head(&self) -> ArchiveHead {
        self.head
    }

    /// Returns the index of the next entry to append.
    pub fn next_index(&self) -> u64 {
        self.writer.as_ref().map_or(self.head.index + 1, ArchiveWriter::next_index)
    }

    /// Records that `epoch` closed at the entry `index`. This must be called before that entry is
    /// appended.
    pub fn record_closing(&mut self, epoch: u64, index: u64) {
        if epoch > self.head.epoch && self.closings.len() < CLOSINGS_MAX {
            self.closings.insert(epoch, index);
        }
    }

    /// Whether the end of the next epoch is unknown although a later epoch's end is known. In that
    /// case the next file can only be fetched from a peer.
    pub fn next_closing_unknown(&self) -> bool {
        self.closings.first_key_value().is_some_and(|(epoch, _)| *epoch > self.head.epoch + 1)
    }

    /// Moves the head forward to `head`, because this node installed a snapshot and no longer has
    /// the earlier log. The skipped files must be fetched from peers.
    pub fn skip_to(&mut self, head: ArchiveHead) {
        if head.index <= self.head.index {
            return;
        }
        self.drop_unfinished();
        self.head = head;
        self.closings.retain(|epoch, _| *epoch > head.epoch);
    }

    /// Appends the next entry, and returns the sealed file if the entry closes an epoch. Blocks on
    /// disk I/O.
    ///
    /// # Errors
    /// On a [`FilesError`], the unfinished file is discarded; resume at [`Archive::next_index`].
    ///
    /// # Panics
    /// Panics if the entry is not the next one.
    pub fn append(&mut self, entry: &ArchiveEntry) -> Result<Option<ArchiveFile>, FilesError> {
        let result = self.append_or_fail(entry);
        if result.is_err() {
            self.drop_unfinished();
        }
        result
    }

    fn append_or_fail(&mut self, entry: &ArchiveEntry) -> Result<Option<ArchiveFile>, FilesError> {
        let writer = match self.writer.take() {
            Some(writer) => writer,
            None => {
                let (files, dir) = (self.sealed_files.files().clone(), self.sealed_files.dir());
                ArchiveWriter::begin(
                    files,
                    dir,
                    "own",
                    *self.sealed_files.cluster_id(),
                    self.head,
                    self.part_bytes_max,
                )?
            }
        };
        let writer = self.writer.insert(writer);
        writer.append(entry)?;
        if self.closings.get(&writer.epoch()) != Some(&entry.index) {
            return Ok(None);
        }
        let Some(writer) = self.writer.take() else { return Ok(None) };
        let segment = writer.seal()?;
        self.sealed_files.insert(segment);
        self.head = segment.sealed.head;
        self.closings.retain(|epoch, _| *epoch > segment.epoch());
        Ok(Some(segment))
    }

    /// Discards the file being written. Writing restarts at [`Archive::next_index`].
    pub fn drop_unfinished(&mut self) {
        if let Some(writer) = self.writer.take() {
            writer.abandon();
        }
    }
}

/// An archive file being downloaded from another coordinator and verified as its chunks arrive.
#[derive(Debug)]
pub struct ArchiveDownload {
    sealed_files: Arc<SealedFiles>,
    epoch: u64,
    expected: Hash,
    decoder: ArchiveDecoder,
    writer: Option<ArchiveWriter>,
    sealed: bool,
}

impl ArchiveDownload {
    /// Prepares to receive the archive file of `epoch`, which must have the hash `expected`.
    pub fn new(sealed_files: Arc<SealedFiles>, epoch: u64, expected: Hash) -> Self {
        let decoder = ArchiveDecoder::new(*sealed_files.cluster_id(), None);
        Self { sealed_files, epoch, expected, decoder, writer: None, sealed: false }
    }

    /// Verifies and writes the next chunk. Blocks on disk I/O.
    ///
    /// # Errors
    /// After an [`ArchiveError`], the download must be abandoned.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), ArchiveError> {
        self.decoder.feed(bytes);
        while let Some(item) = self.decoder.next_item()? {
            match item {
                ArchiveItem::Part(header)
                    if self.sealed || header.before.epoch + 1 != self.epoch =>
                {
                    let found = format!("archive file {}", header.before.epoch + 1);
                    return Err(ArchiveCorruption::Misplaced {
                        expected: format!("only archive file {}", self.epoch),
                        found,
                    }
                    .into());
                }
                ArchiveItem::Part(header) if header.part == 0 => {
                    let (files, cluster_id) =
                        (self.sealed_files.files().clone(), *self.sealed_files.cluster_id());
                    let dir = self.sealed_files.dir();
                    self.writer = Some(ArchiveWriter::begin(
                        files,
                        dir,
                        "peer",
                        cluster_id,
                        header.before,
                        PART_BYTES,
                    )?);
                }
                ArchiveItem::Entry(entry, _) => {
                    if let Some(writer) = &mut self.writer {
                        writer.append(&entry)?;
                    }
                }
                ArchiveItem::Part(_) | ArchiveItem::More => {}
                ArchiveItem::Sealed(sealed) if sealed.head.hash == self.expected => {
                    self.sealed = true
                }
                ArchiveItem::Sealed(sealed) => {
                    return Err(ArchiveError::HashMismatch {
                        expected: self.expected,
                        found: sealed.head.hash,
                    });
                }
            }
        }
        Ok(())
    }

    /// Completes the download and adds the file to the index.
    ///
    /// # Errors
    /// Returns an [`ArchiveError`] if the file is incomplete or a disk operation fails.
    pub fn finish(mut self) -> Result<ArchiveFile, ArchiveError> {
        self.decoder.finish()?;
        let whole = self.writer.take().filter(|_| self.sealed);
        let segment = whole.ok_or(ArchiveCorruption::Truncated { after: 0 })?.seal()?;
        self.sealed_files.insert(segment);
        Ok(segment)
    }
}

impl Drop for ArchiveDownload {
    fn drop(&mut self) {
        if let Some(writer) = self.writer.take() {
            writer.abandon();
        }
    }
}
