//! The framing of a snapshot file: a magic line, frames with their length and SHA-256, and a final
//! empty frame that holds a hash of all frames. Truncation and bit flips are detected while
//! reading, before a frame's contents are used.

use crate::{
    files::{AppendFile, Files, FilesError},
    plants::{Plant, planted},
};
use matrixai_protocol::{Sha256, sha256};
use matrixai_state::ids::Hash;
use std::path::{Path, PathBuf};

/// The magic bytes at the start of every snapshot file.
const MAGIC: &[u8] = b"MatrixAI/snapshot-file/v1\n";
/// The maximum size of one checksummed frame of a snapshot file, in bytes.
const FRAME_BYTES_MAX: usize = 2 << 20;
/// The size of a frame's header, which holds its length and hash.
const HEAD_BYTES: usize = 4 + 32;

/// A problem with a snapshot file's framing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FramingError {
    /// The file could not be read.
    #[error(transparent)]
    Files(#[from] FilesError),
    /// The file does not start with the expected magic bytes.
    #[error("is not a snapshot file of this version")]
    Magic,
    /// The file is truncated.
    #[error("is truncated at byte {0}")]
    Truncated(u64),
    /// A frame fails its checksum.
    #[error("is damaged: the frame at byte {0} fails its checksum")]
    Checksum(u64),
    /// The file has data after its final frame.
    #[error("has unexpected data after its end at byte {0}")]
    TrailingData(u64),
}

/// A writer of a framed snapshot file.
#[derive(Debug)]
pub struct FrameWriter {
    file: Box<dyn AppendFile>,
    total: Sha256,
    bytes: u64,
}

impl FrameWriter {
    /// Creates the file and writes its magic bytes.
    ///
    /// # Errors
    /// Returns a [`FilesError`] if the file cannot be written.
    pub fn create(files: &dyn Files, path: &Path) -> Result<Self, FilesError> {
        let mut writer = Self { file: files.create(path)?, total: Sha256::new(), bytes: 0 };
        writer.put(MAGIC)?;
        Ok(writer)
    }

    /// Appends a frame of 1 byte to 2 MiB.
    ///
    /// # Errors
    /// Returns a [`FilesError`] if the file cannot be written.
    ///
    /// # Panics
    /// Panics if the frame is empty or too long.
    pub fn frame(&mut self, bytes: &[u8]) -> Result<(), FilesError> {
        assert!(
            (1..=FRAME_BYTES_MAX).contains(&bytes.len()),
            "a frame has 1 to {FRAME_BYTES_MAX} bytes"
        );
        let head = head(bytes.len(), &sha256(&[bytes]));
        self.total.update(&head);
        self.put(&head)?;
        self.put(bytes)
    }

    /// Writes the final frame and syncs the file. Returns the file's length and hash.
    ///
    /// # Errors
    /// Returns a [`FilesError`] if the file cannot be written or synced.
    pub fn finish(mut self) -> Result<(u64, Hash), FilesError> {
        let hash = self.total.clone().finish();
        self.put(&head(0, &hash))?;
        if !planted(Plant::SnapshotUnsynced) {
            self.file.sync()?;
        }
        Ok((self.bytes, hash))
    }

    fn put(&mut self, bytes: &[u8]) -> Result<(), FilesError> {
        self.bytes += bytes.len() as u64;
        self.file.append(bytes)
    }
}

fn head(length: usize, hash: &Hash) -> [u8; HEAD_BYTES] {
    let mut head = [0; HEAD_BYTES];
    let length = u32::try_from(length).expect("a frame is at most 2 MiB long");
    head[..4].copy_from_slice(&length.to_le_bytes());
    head[4..].copy_from_slice(hash);
    head
}

/// A reader of a framed snapshot file.
#[derive(Debug)]
pub struct FrameReader<'a> {
    files: &'a dyn Files,
    path: PathBuf,
    at: u64,
    total: Sha256,
    hash: Hash,
}

impl<'a> FrameReader<'a> {
    /// Opens the file and checks its magic bytes.
    ///
    /// # Errors
    /// Returns [`FramingError::Magic`] if it is not a snapshot file.
    pub fn open(files: &'a dyn Files, path: &Path) -> Result<Self, FramingError> {
        let mut reader =
            Self { files, path: path.to_owned(), at: 0, total: Sha256::new(), hash: [0; 32] };
        match reader.take(MAGIC.len()) {
            Ok(magic) if magic == MAGIC => Ok(reader),
            Ok(_) | Err(FramingError::Truncated(_)) => Err(FramingError::Magic),
            Err(error) => Err(error),
        }
    }

    /// Reads and verifies the next frame. Returns `None` after verifying the final frame.
    ///
    /// # Errors
    /// Returns a [`FramingError`] with the problem and its position.
    pub fn frame(&mut self) -> Result<Option<Vec<u8>>, FramingError> {
        let start = self.at;
        let head: [u8; HEAD_BYTES] =
            self.take(HEAD_BYTES)?.try_into().map_err(|_| FramingError::Truncated(start))?;
        let mut length = [0; 4];
        length.copy_from_slice(&head[..4]);
        let length = u32::from_le_bytes(length) as usize;
        if length == 0 {
            return self.check_end(start, &head).map(|()| None);
        }
        if length > FRAME_BYTES_MAX {
            return Err(FramingError::Checksum(start));
        }
        let bytes = self.take(length)?;
        if sha256(&[&bytes]) != head[4..] {
            return Err(FramingError::Checksum(start));
        }
        self.total.update(&head);
        Ok(Some(bytes))
    }

    /// Returns the file's length and hash, once [`FrameReader::frame`] has returned `None`.
    pub fn end(&self) -> (u64, Hash) {
        (self.at, self.hash)
    }

    fn check_end(&mut self, start: u64, head: &[u8; HEAD_BYTES]) -> Result<(), FramingError> {
        self.hash = self.total.clone().finish();
        if self.hash != head[4..] {
            return Err(FramingError::Checksum(start));
        }
        if self.files.len(&self.path)? != self.at {
            return Err(FramingError::TrailingData(self.at));
        }
        Ok(())
    }

    fn take(&mut self, length: usize) -> Result<Vec<u8>, FramingError> {
        let bytes = self.files.read(&self.path, self.at, length)?;
        if bytes.len() < length {
            return Err(FramingError::Truncated(self.at));
        }
        self.at += length as u64;
        Ok(bytes)
    }
}
