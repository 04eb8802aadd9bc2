//! Divides a kept directory into segments, and reads a segment while its files change.
//!
//! A segment is one large file or a run of small ones, and no part of a save spans two segments. A
//! save therefore reads only the segments in which a file has changed, however large the directory.

use crate::{
    files,
    tree::{KeptDirectory, Omission, ScannedFile, UNREADABLE},
};
use fastcdc::v2020::StreamCDC;
use matrixai_proto::v1::CheckpointFile;
use matrixai_protocol::{Hash, Sha256, sha256};
use std::{
    fs::File,
    io::{self, ErrorKind, Read, Take},
    slice,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// The average size of a part in bytes. It is fixed, so that a workspace splits restored files as
/// its predecessor did. A file of at least this size is a segment by itself.
const PART_BYTES: usize = 2 << 20;
/// The average number of small files in a segment.
const FILES_PER_SEGMENT: u8 = 64;
/// The time after a file's last change during which a write may leave its timestamps as they are.
/// Timestamps are coarse, and a write through a memory mapping updates them only if the kernel has
/// written the page back since the previous one, which it does within 35 s by default.
const SETTLING_TIME: Duration = Duration::from_secs(35);

/// Consecutive files of a scan.
#[derive(Debug, Clone, Copy)]
pub struct Segment<'a>(&'a [ScannedFile]);

/// Splits files that are sorted by path into segments. A boundary depends only on the adjacent
/// files, so a new file changes only its own segment.
pub fn split(files: &[ScannedFile]) -> Vec<Segment<'_>> {
    let is_large = |file: &ScannedFile| file.metadata.len() >= PART_BYTES as u64;
    let belong_together = |file: &ScannedFile, next: &ScannedFile| {
        !is_large(file)
            && !is_large(next)
            && !sha256(&[&file.path])[0].is_multiple_of(FILES_PER_SEGMENT)
    };
    files.chunk_by(belong_together).map(Segment).collect()
}

impl<'a> Segment<'a> {
    /// Returns a hash of the files' paths, which identifies the segment across scans.
    pub fn key(self) -> Hash {
        let mut hasher = Sha256::new();
        for file in self.0 {
            hasher.update(&file.path);
            hasher.update(&[0]);
        }
        hasher.finish()
    }

    /// Returns a hash of the files' metadata, which changes when a file does.
    pub fn fingerprint(self) -> Hash {
        let mut hasher = Sha256::new();
        for value in self.0.iter().flat_map(|file| files::fingerprint(&file.metadata)) {
            hasher.update(&value.to_le_bytes());
        }
        hasher.finish()
    }

    pub fn bytes(self) -> u64 {
        self.0.iter().map(|file| file.metadata.len()).sum()
    }

    /// Whether every write from `now` on will change the fingerprint.
    pub fn has_settled(self, now: SystemTime) -> bool {
        let changed_s =
            self.0.iter().map(|file| files::changed_s(&file.metadata)).max().unwrap_or(0);
        let changed = Duration::from_secs(u64::try_from(changed_s).unwrap_or(0));
        now.duration_since(UNIX_EPOCH).unwrap_or_default().saturating_sub(changed) > SETTLING_TIME
    }

    pub fn reader(self, dir: &'a KeptDirectory) -> SegmentReader<'a> {
        SegmentReader { dir, unread: self.0.iter(), open: None, found: SegmentFiles::default() }
    }
}

/// The files of a segment as they were read, which may differ from the scan.
#[derive(Debug, Default)]
pub struct SegmentFiles {
    pub files: Vec<CheckpointFile>,
    pub omitted: Vec<Omission>,
    /// Whether a file was deleted or renamed between the scan and the read.
    pub has_vanished: bool,
}

/// A reader of a segment's concatenated files. It reads each file only once, and only up to the
/// size that the file had when it was opened, so a file may grow or shrink meanwhile.
#[derive(Debug)]
pub struct SegmentReader<'a> {
    dir: &'a KeptDirectory,
    unread: slice::Iter<'a, ScannedFile>,
    open: Option<Take<File>>,
    pub found: SegmentFiles,
}

impl SegmentReader<'_> {
    /// Iterates over the data of the segment's parts, whose boundaries are content-defined.
    pub fn parts(&mut self) -> impl Iterator<Item = io::Result<Vec<u8>>> {
        StreamCDC::new(self, PART_BYTES / 4, PART_BYTES, PART_BYTES * 4)
            .map(|part| part.map(|part| part.data).map_err(io::Error::from))
    }

    fn open(&mut self, path: &[u8]) -> io::Result<()> {
        match self.dir.open_file(path) {
            Ok((file, found, mode)) => {
                self.found.files.push(CheckpointFile {
                    path: path.to_vec(),
                    bytes: 0,
                    executable: mode & 0o111 != 0,
                    mode: Some(mode),
                    modified_ns: Some(files::modified_ns(&found)),
                });
                self.open = Some(file.take(found.len()));
            }
            Err(error) if error.kind() == ErrorKind::NotFound => self.found.has_vanished = true,
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                self.found.omitted.push((path.to_vec(), UNREADABLE));
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

impl Read for SegmentReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while !buffer.is_empty() {
            if let Some((file, entry)) = self.open.as_mut().zip(self.found.files.last_mut()) {
                let count = file.read(buffer)?;
                if count > 0 {
                    entry.bytes += count as u64;
                    return Ok(count);
                }
            }
            self.open = None;
            let Some(next) = self.unread.next() else { break };
            self.open(&next.path)?;
        }
        Ok(0)
    }
}
