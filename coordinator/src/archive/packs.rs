//! Pack files, which hold many small archive files in compressed form. Without packs, every epoch
//! would leave a separate file.
//!
//! A pack is a sequence of records, one per archive file:
//!
//! ```text
//! magic 8 · compressed length u32 · plain length u32 · the file's header · the file's seal · checksum 8 · zstd frame
//! ```
//!
//! The frame holds the bytes between header and seal, so a reader gets back exactly the file that
//! was packed. The checksum is a prefix of the SHA-256 of the bytes before it.
//!
//! Packs are append-only, and the original file is removed only after its record has been synced. A
//! crash can therefore leave a torn record at the end, but loses nothing. Such a pack is never
//! extended. A scan skips corrupt bytes up to the next intact record. If an archive file has
//! several records, the last one is used.

use super::{
    file::ArchiveFile,
    format::{self, HEADER_BYTES, SEAL_BYTES},
    spans::Spans,
};
use crate::files::{self, Files, FilesError, UNFINISHED};
use matrixai_protocol::{Hash, sha256};
use std::{
    ops::Range,
    path::{Path, PathBuf},
};

/// The maximum size of an archive file that can be packed, in bytes. The file is held in memory
/// while it is packed or read.
pub(super) const SEGMENT_BYTES_MAX: u64 = 4 << 20;
/// The size in bytes at which a pack file, which holds many compressed archive files, stops
/// accepting more.
const PACK_BYTES: u64 = 64 << 20;
const MAGIC: &[u8; 8] = b"MXpack\0\x01";
const EXTENSION: &str = ".pack";
/// The extension of the file that lists the spans of a full pack.
const SPANS_EXTENSION: &str = "spans";
const CHECKSUM_BYTES: usize = 8;
/// The size of a record's fields before the zstd frame, in bytes.
const PREFIX_BYTES: usize = MAGIC.len() + 4 + 4 + HEADER_BYTES + SEAL_BYTES + CHECKSUM_BYTES;
/// The read size when searching for the next intact record. A bad sector hides the records that
/// start within this distance.
const SEARCH_BYTES: usize = 4 << 10;
/// The fastest zstd level. Higher levels gain nothing on keys, hashes and signatures.
const ZSTD_LEVEL: i32 = 1;

/// The position of a record: a pack number and a byte offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PackLocation {
    pub(super) pack: u32,
    pub(super) offset: u64,
}

/// The pack files in one directory.
#[derive(Debug, Clone, Copy)]
pub(super) struct Packs<'a> {
    pub(super) files: &'a dyn Files,
    pub(super) dir: &'a Path,
    pub(super) cluster_id: Hash,
}

/// The decoded fields that precede the zstd frame in a record of a pack file.
struct Prefix {
    segment: ArchiveFile,
    frame_bytes: usize,
    header: [u8; HEADER_BYTES],
    seal: [u8; SEAL_BYTES],
}

impl Packs<'_> {
    pub(super) fn path(&self, pack: u32) -> PathBuf {
        self.dir.join(name(pack))
    }

    /// Returns the numbers of the pack files in the directory, in ascending order.
    pub(super) fn numbers(&self) -> Result<Vec<u32>, FilesError> {
        let number = |file: &String| {
            file.strip_suffix(EXTENSION)?.parse().ok().filter(|number| name(*number) == *file)
        };
        Ok(self.files.list(self.dir)?.iter().filter_map(number).collect())
    }

    /// Returns the spans of a pack, and the location for the next record as [`Packs::scan`] does.
    pub(super) fn scan_spans(&self, pack: u32) -> Result<(Spans, PackLocation), FilesError> {
        let mut spans = Spans::default();
        let end = self
            .scan(pack, 0..u64::MAX, |segment, bytes| spans.push(segment.epoch(), pack, bytes))?;
        Ok((spans, end))
    }

    /// Returns the spans that are stored beside a full pack, unless they are missing, corrupt or
    /// outdated.
    pub(super) fn stored_spans(&self, pack: u32) -> Option<Spans> {
        let path = self.path(pack).with_extension(SPANS_EXTENSION);
        let length = self.files.len(&path).ok().filter(|length| *length <= PACK_BYTES)?;
        let bytes = self.files.read(&path, 0, length as usize).ok()?;
        Spans::decode(&bytes, pack, self.files.len(&self.path(pack)).ok()?)
    }

    /// Stores the spans of a full pack beside it.
    pub(super) fn store_spans(&self, pack: u32, spans: &Spans) -> Result<(), FilesError> {
        let path = self.path(pack);
        let unfinished = path.with_extension(format!("{SPANS_EXTENSION}{UNFINISHED}"));
        let mut file = self.files.create(&unfinished)?;
        file.append(&spans.encode(self.files.len(&path)?))?;
        file.sync()?;
        files::publish(self.files, &unfinished, &path.with_extension(SPANS_EXTENSION))
    }

    /// Removes a pack and the list of its spans.
    pub(super) fn remove(&self, pack: u32) -> Result<(), FilesError> {
        self.files.remove(&self.path(pack).with_extension(SPANS_EXTENSION))?;
        self.files.remove(&self.path(pack))
    }

    /// Calls `found` with the byte range of every intact record within `bytes` of a pack. Returns
    /// the location for the next record: the end of the scan if the last record is intact, or else
    /// the start of a new pack.
    pub(super) fn scan(
        &self,
        pack: u32,
        bytes: Range<u64>,
        mut found: impl FnMut(ArchiveFile, Range<u64>),
    ) -> Result<PackLocation, FilesError> {
        let path = self.path(pack);
        let length = self.files.len(&path)?.min(bytes.end);
        let (mut offset, mut intact_end) = (bytes.start, bytes.start);
        while offset < length {
            let prefix = self.prefix(&self.read_or_skip(&path, offset, PREFIX_BYTES)?);
            match prefix
                .map(|prefix| (prefix.segment, offset + (PREFIX_BYTES + prefix.frame_bytes) as u64))
            {
                Some((segment, end)) if end <= length => {
                    found(segment, offset..end);
                    (offset, intact_end) = (end, end);
                }
                Some(_) => break,
                None => {
                    let window =
                        self.read_or_skip(&path, offset + 1, SEARCH_BYTES + MAGIC.len())?;
                    let distance = window.windows(MAGIC.len()).position(|bytes| bytes == MAGIC);
                    offset += 1 + distance.unwrap_or(SEARCH_BYTES) as u64;
                }
            }
        }
        Ok(if intact_end == length {
            PackLocation { pack, offset: length }
        } else {
            next_pack(pack)
        })
    }

    /// Returns the decompressed archive file in a record, or `None` if the record is corrupt.
    pub(super) fn read(
        &self,
        PackLocation { pack, offset }: PackLocation,
    ) -> Result<Option<Vec<u8>>, FilesError> {
        let path = self.path(pack);
        let Some(prefix) = self.prefix(&self.files.read(&path, offset, PREFIX_BYTES)?) else {
            return Ok(None);
        };
        let frame = self.files.read(&path, offset + PREFIX_BYTES as u64, prefix.frame_bytes)?;
        let plain_bytes = prefix.segment.bytes as usize - HEADER_BYTES - SEAL_BYTES;
        let plain = zstd::bulk::decompress(&frame, plain_bytes)
            .ok()
            .filter(|plain| plain.len() == plain_bytes);
        Ok(plain.map(|plain| [&prefix.header[..], &plain, &prefix.seal].concat()))
    }

    /// Durably appends records at `end`, which comes from a scan or an earlier call, and advances
    /// `end`. Returns the location of the first record.
    pub(super) fn append(
        &self,
        end: &mut PackLocation,
        records: &[u8],
    ) -> Result<PackLocation, FilesError> {
        // The length differs after a failed write, or if the pack has been replaced or removed
        // externally.
        if end.offset >= PACK_BYTES
            || end.offset > 0 && self.files.len(&self.path(end.pack)) != Ok(end.offset)
        {
            *end = next_pack(end.pack);
        }
        let (start, path) = (*end, self.path(end.pack));
        let mut file =
            if start.offset == 0 { self.files.create(&path)? } else { self.files.reopen(&path)? };
        // Syncing the directory every time also covers a pack that an earlier process created just
        // before it crashed.
        let written = file
            .append(records)
            .and_then(|()| file.sync())
            .and_then(|()| self.files.sync_dir(self.dir));
        if let Err(error) = written {
            // Truncating frees the space on a full disk. If it also fails, the next call starts a
            // new pack.
            let _ = self.files.truncate(&path, start.offset);
            return Err(error);
        }
        end.offset += records.len() as u64;
        Ok(start)
    }

    /// Reads a byte range, treating an unreadable range like any other corruption.
    fn read_or_skip(&self, path: &Path, offset: u64, length: usize) -> Result<Vec<u8>, FilesError> {
        self.files
            .read(path, offset, length)
            .or_else(|error| if error.is_damage() { Ok(Vec::new()) } else { Err(error) })
    }

    fn prefix(&self, bytes: &[u8]) -> Option<Prefix> {
        let (fields, check) = bytes.split_at_checked(PREFIX_BYTES - CHECKSUM_BYTES)?;
        let (frame_bytes, rest) = fields.strip_prefix(MAGIC)?.split_first_chunk()?;
        let (plain_bytes, rest) = rest.split_first_chunk()?;
        let (header, rest) = rest.split_first_chunk()?;
        let seal = rest.first_chunk()?;
        let [frame_bytes, plain_bytes] =
            [frame_bytes, plain_bytes].map(|bytes| u64::from(u32::from_le_bytes(*bytes)));
        let plausible = plain_bytes <= SEGMENT_BYTES_MAX && frame_bytes <= 2 * SEGMENT_BYTES_MAX;
        if !plausible || sha256(&[fields])[..CHECKSUM_BYTES] != *check {
            return None;
        }
        let before = format::header(header, 0)
            .ok()
            .filter(|header| header.cluster_id == self.cluster_id)?
            .before;
        let bytes = plain_bytes + (HEADER_BYTES + SEAL_BYTES) as u64;
        let segment =
            ArchiveFile { before, sealed: format::seal(seal, before).ok()?, parts: 1, bytes };
        Some(Prefix { segment, frame_bytes: frame_bytes as usize, header: *header, seal: *seal })
    }
}

/// Builds the pack record of a single-part archive file. Returns `None` if the file is too short or
/// zstd runs out of memory.
pub(super) fn record(file: &[u8]) -> Option<Vec<u8>> {
    let (header, rest) = file.split_first_chunk::<HEADER_BYTES>()?;
    let (plain, seal) = rest.split_last_chunk::<SEAL_BYTES>()?;
    let frame = zstd::bulk::compress(plain, ZSTD_LEVEL).ok()?;
    let lengths =
        [u32::try_from(frame.len()).ok()?, u32::try_from(plain.len()).ok()?].map(u32::to_le_bytes);
    let fields = [&MAGIC[..], lengths.as_flattened(), header, seal].concat();
    Some([&fields[..], &sha256(&[&fields])[..CHECKSUM_BYTES], &frame].concat())
}

fn name(pack: u32) -> String {
    format!("{pack:010}{EXTENSION}")
}

/// Returns the start of the pack that follows `pack`. Packs are numbered from 1.
pub(super) fn next_pack(pack: u32) -> PackLocation {
    PackLocation { pack: pack.saturating_add(1), offset: 0 }
}
