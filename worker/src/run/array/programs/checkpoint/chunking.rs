//! Splits a checkpoint into parts by content-defined chunking (FastCDC: Xia et al., USENIX ATC
//! 2016). A part's boundary depends on the preceding bytes and not on their offset, so an insertion
//! or change affects only the parts around it, and the rest need not be uploaded again.
//!
//! The files are treated as one stream in path order, so many small files share a part.

use super::listing::Listing;
use crate::launcher;
use fastcdc::v2020::StreamCDC;
use matrixai_encryption::Cipher;
use matrixai_proto::v1::{Checkpoint, CheckpointFile, CheckpointPart};
use matrixai_protocol::{
    Hash,
    checkpoint::{Origin, PARTS_MAX},
    sha256,
};
use std::{
    fs::File,
    io::{self, ErrorKind, Read},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::Weak,
};

/// The target number of parts for a large checkpoint. Part size scales with checkpoint size, so a
/// change of a few per cent uploads a few per cent and the part count stays bounded.
const TARGET_PARTS: u64 = 1_024;
/// The bounds on the average part size in bytes. Smaller parts would cost more to store than to
/// send.
const AVERAGE_MIN: usize = 256 << 10;
const AVERAGE_MAX: usize = 4 << 20;

/// A checkpoint's files, held as hard links that change only if the program writes to them in
/// place.
#[derive(Debug)]
pub(super) struct LinkedFiles {
    links: PathBuf,
    /// The number under which each checkpoint file is hard-linked, and the file's size.
    files: Vec<(usize, u64)>,
    /// A liveness token that expires when the caller no longer waits for the result.
    alive: Weak<()>,
}

/// One part of a checkpoint's concatenated files, with content-defined boundaries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Part {
    pub(super) hash: Hash,
    offset: u64,
    bytes: u32,
}

impl LinkedFiles {
    pub(super) fn new(links: &Path, listing: &Listing, alive: Weak<()>) -> Self {
        let files = listing.files.iter().map(|file| (file.link, file.bytes)).collect();
        Self { links: links.to_owned(), files, alive }
    }

    fn open(&self, position: usize) -> io::Result<File> {
        launcher::open(&self.links.join(self.files[position].0.to_string()))
    }

    /// Splits all files into parts. Blocks while it reads and hashes them.
    ///
    /// # Errors
    /// Returns `UnexpectedEof` if a file has shrunk.
    pub(super) fn split(&self, origin: Origin, cipher: &Cipher) -> io::Result<Vec<Part>> {
        let all: u64 = self.files.iter().map(|(_, bytes)| bytes).sum();
        let target_size = usize::try_from(all / TARGET_PARTS)
            .unwrap_or(usize::MAX)
            .clamp(AVERAGE_MIN, AVERAGE_MAX);
        // Round to a power of two, or the boundaries would move whenever a file grows.
        let average: usize = 1 << target_size.ilog2();
        let stream = Stream { files: self, position: 0, open: None };
        let mut parts = Vec::new();
        for piece in StreamCDC::new(stream, average / 4, average, average * 4) {
            let piece = piece.map_err(io::Error::from)?;
            if parts.len() >= PARTS_MAX {
                return Err(io::Error::new(
                    ErrorKind::FileTooLarge,
                    "the checkpoint has too many parts",
                ));
            }
            let bytes = u32::try_from(piece.length).unwrap_or(u32::MAX);
            parts.push(Part {
                hash: sha256(&[&cipher.part_artifact(origin, &piece.data)]),
                offset: piece.offset,
                bytes,
            });
        }
        Ok(parts)
    }

    /// Reads a part and returns its artifact, including the header.
    ///
    /// # Errors
    /// Returns `UnexpectedEof` if the files have changed since they were split.
    pub(super) fn read(&self, part: &Part, origin: Origin, cipher: &Cipher) -> io::Result<Vec<u8>> {
        let mut data = Vec::new();
        let (mut offset, mut remaining) = (part.offset, u64::from(part.bytes));
        for (position, (_, bytes)) in self.files.iter().enumerate() {
            if remaining == 0 {
                break;
            }
            if offset >= *bytes {
                offset -= bytes;
                continue;
            }
            let taken = remaining.min(bytes - offset);
            let start = data.len();
            data.resize(start + usize::try_from(taken).unwrap_or(0), 0);
            self.open(position)?.read_exact_at(&mut data[start..], offset)?;
            (offset, remaining) = (0, remaining - taken);
        }
        let artifact = cipher.part_artifact(origin, &data);
        if sha256(&[&artifact]) == part.hash {
            Ok(artifact)
        } else {
            Err(ErrorKind::UnexpectedEof.into())
        }
    }
}

/// Builds the manifest that lists a checkpoint's files and parts.
pub(super) fn manifest(listing: &Listing, parts: &[Part]) -> Checkpoint {
    let files = listing.files.iter().map(|file| CheckpointFile {
        path: file.path.clone(),
        bytes: file.bytes,
        executable: file.executable,
        ..CheckpointFile::default()
    });
    let parts =
        parts.iter().map(|part| CheckpointPart { sha256: part.hash.to_vec(), bytes: part.bytes });
    Checkpoint { files: files.collect(), parts: parts.collect(), ..Checkpoint::default() }
}

/// A reader of all files concatenated, each up to its listed size.
struct Stream<'a> {
    files: &'a LinkedFiles,
    position: usize,
    /// The checkpoint file that is being read, and its remaining bytes.
    open: Option<(File, u64)>,
}

impl Read for Stream<'_> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        if self.files.alive.strong_count() == 0 {
            return Err(io::Error::other("reading the checkpoint was cancelled"));
        }
        while !to.is_empty() && self.position < self.files.files.len() {
            let (file, remaining) = match &mut self.open {
                Some(open) => open,
                none => none
                    .insert((self.files.open(self.position)?, self.files.files[self.position].1)),
            };
            if *remaining == 0 {
                (self.position, self.open) = (self.position + 1, None);
                continue;
            }
            let maximum = to.len().min(usize::try_from(*remaining).unwrap_or(usize::MAX));
            let count = file.read(&mut to[..maximum])?;
            if count == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            *remaining -= count as u64;
            return Ok(count);
        }
        Ok(0)
    }
}
