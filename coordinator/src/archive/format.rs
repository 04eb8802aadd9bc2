//! The binary format of archive files. An epoch's archive file is stored as one or more parts, each
//! with a header and records:
//!
//! ```text
//! header   magic 8 · cluster id 32 · epoch u64 · part u32 · previous file's last index u64 · previous file's hash 32 · checksum 32
//! entry    1 · length u32 · index u64 · term u64 · entry hash 32 · bytes
//! more     2 · entries so far u64 · checksum 32                   the file continues in the next part
//! seal     3 · entries u64 · content hash 32 · file hash 32 · checksum 32
//! ```
//!
//! Integers are little endian. A checksum is the SHA-256 of the preceding bytes of its record. An
//! entry's hash serves as its checksum and also feeds the file's hash, so nothing is hashed twice.
//! Peers exchange archive files in this format, even if they are stored compressed in packs.

use super::{
    ArchiveEntry, ArchiveHead,
    hasher::{ArchiveHasher, ArchiveSeal, entry_hash},
};
use matrixai_consensus::ENTRY_BYTES_MAX;
use matrixai_protocol::{Hash, sha256};

const MAGIC: &[u8; 8] = b"MXseg\0v1";
const ENTRY: u8 = 1;
const MORE: u8 = 2;
const SEAL: u8 = 3;

/// The size in bytes of the header that starts each part of an archive file.
pub const HEADER_BYTES: usize = 8 + 32 + 8 + 4 + 8 + 32 + 32;
/// The size of an entry record without its payload, in bytes.
pub const FRAME_BYTES: usize = 1 + 4 + 8 + 8 + 32;
/// The size of the continuation record that ends every part but the last, in bytes.
pub const MORE_BYTES: usize = 1 + 8 + 32;
/// The size of the seal record that ends an archive file, in bytes.
pub const SEAL_BYTES: usize = 1 + 8 + 32 + 32 + 32;

/// The header at the start of each part of an archive file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartHeader {
    /// The id of the cluster whose log this is.
    pub cluster_id: Hash,
    /// The number of this part within the archive file, starting at 0.
    pub part: u32,
    /// The position in the log at which the previous epoch ended and this archive file starts.
    pub before: ArchiveHead,
}

/// The first corruption found in an archive file, and its position.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ArchiveCorruption {
    /// A part does not start with the archive's magic number.
    #[error("the data is not a log archive file (wrong magic number)")]
    Magic,
    /// A header fails its checksum.
    #[error("the header before entry {next} is corrupt")]
    PartHeader {
        /// The index of the entry that should follow the header.
        next: u64,
    },
    /// The file belongs to another cluster's log.
    #[error("the archive file belongs to cluster {}", hex::encode(.0))]
    Cluster(Hash),
    /// A part or an archive file is missing, duplicated or out of order.
    #[error("expected {expected}, found {found}")]
    Misplaced {
        /// A description of the archive file part that was expected next.
        expected: String,
        /// A description of the archive file part that was found instead.
        found: String,
    },
    /// An entry's bytes do not match its stored hash.
    #[error("entry {index} does not match its stored hash")]
    Entry {
        /// The index of the corrupt entry.
        index: u64,
    },
    /// An entry is intact but has the wrong index.
    #[error("expected entry {expected}, found entry {found}")]
    Order {
        /// The log index that the next archived entry should have had.
        expected: u64,
        /// The log index that the archived entry actually has.
        found: u64,
    },
    /// The next bytes of the archive file are not a valid record.
    #[error(
        "found an invalid record where entry {index} or the end of the archive file was expected"
    )]
    Record {
        /// The index of the entry that should come next.
        index: u64,
    },
    /// The record that ends a part fails its checksum.
    #[error("the closing record after entry {index} is corrupt")]
    Seal {
        /// The index of the last entry before the record.
        index: u64,
    },
    /// The seal record is intact but does not match the entries.
    #[error("the entries up to {index} have the content hash {}, but the archive file was sealed \
        with {}", hex::encode(.found), hex::encode(.expected))]
    Content {
        /// The index of the last log entry in the archive file.
        index: u64,
        /// The content hash stored in the seal record.
        expected: Hash,
        /// The content hash computed from the entries.
        found: Hash,
    },
    /// The archive file is truncated: its data ends before the final seal record.
    #[error("the archive file is truncated after entry {after}")]
    Truncated {
        /// The index of the last complete entry.
        after: u64,
    },
}

/// An item that the decoder has read from an archive file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ArchiveItem {
    /// The header that starts a new part of the archive file.
    Part(PartHeader),
    /// The next log entry of the archive file, with its hash.
    Entry(ArchiveEntry, Hash),
    /// The archive file continues in the next part.
    More,
    /// The seal that ends the archive file.
    Sealed(ArchiveSeal),
}

/// Appends the encoded header of a part to `bytes`.
pub fn put_header(bytes: &mut Vec<u8>, header: &PartHeader) {
    let from = bytes.len();
    bytes.extend_from_slice(MAGIC);
    bytes.extend_from_slice(&header.cluster_id);
    bytes.extend_from_slice(&(header.before.epoch + 1).to_le_bytes());
    bytes.extend_from_slice(&header.part.to_le_bytes());
    bytes.extend_from_slice(&header.before.index.to_le_bytes());
    bytes.extend_from_slice(&header.before.hash);
    put_checksum(bytes, from);
}

/// Appends an encoded log entry to `bytes`. `hash` must be its [`entry_hash`].
pub fn put_entry(bytes: &mut Vec<u8>, entry: &ArchiveEntry, hash: &Hash) {
    let length =
        u32::try_from(entry.data.len()).expect("consensus limits entries to less than 4 GiB");
    bytes.push(ENTRY);
    bytes.extend_from_slice(&length.to_le_bytes());
    bytes.extend_from_slice(&entry.index.to_le_bytes());
    bytes.extend_from_slice(&entry.term.to_le_bytes());
    bytes.extend_from_slice(hash);
    bytes.extend_from_slice(&entry.data);
}

/// Appends the continuation record that ends every part but the last.
pub fn put_more(bytes: &mut Vec<u8>, hasher: &ArchiveHasher) {
    let from = bytes.len();
    bytes.push(MORE);
    bytes.extend_from_slice(&hasher.entries().to_le_bytes());
    put_checksum(bytes, from);
}

/// Appends the seal record that ends an archive file.
pub fn put_seal(bytes: &mut Vec<u8>, sealed: &ArchiveSeal) {
    let from = bytes.len();
    bytes.push(SEAL);
    bytes.extend_from_slice(&sealed.entries.to_le_bytes());
    bytes.extend_from_slice(&sealed.content);
    bytes.extend_from_slice(&sealed.head.hash);
    put_checksum(bytes, from);
}

fn put_checksum(bytes: &mut Vec<u8>, from: usize) {
    let check = sha256(&[bytes.get(from..).unwrap_or_default()]);
    bytes.extend_from_slice(&check);
}

/// Decodes the header of a part.
///
/// # Errors
/// Returns [`ArchiveCorruption::Magic`] or [`ArchiveCorruption::PartHeader`] if the bytes are not a
/// valid header.
pub fn header(bytes: &[u8; HEADER_BYTES], next: u64) -> Result<PartHeader, ArchiveCorruption> {
    let mut fields = Fields(bytes);
    if fields.take::<8>() != Some(*MAGIC) {
        return Err(ArchiveCorruption::Magic);
    }
    if !checksum_matches(bytes) {
        return Err(ArchiveCorruption::PartHeader { next });
    }
    let mut read = || {
        let cluster_id = fields.take()?;
        let epoch = fields.number()?.checked_sub(1)?;
        let part = u32::from_le_bytes(fields.take()?);
        let index = fields.number()?;
        Some(PartHeader {
            cluster_id,
            part,
            before: ArchiveHead { epoch, index, hash: fields.take()? },
        })
    };
    read().ok_or(ArchiveCorruption::PartHeader { next })
}

/// Decodes the seal record of the archive file that starts after `before`.
///
/// # Errors
/// Returns [`ArchiveCorruption::Seal`] if the record is corrupt.
pub fn seal(
    bytes: &[u8; SEAL_BYTES],
    before: ArchiveHead,
) -> Result<ArchiveSeal, ArchiveCorruption> {
    let mut fields = Fields(bytes);
    let damaged = ArchiveCorruption::Seal { index: before.index };
    let mut read = || {
        let tag: [u8; 1] = fields.take()?;
        let (entries, content, hash) = (fields.number()?, fields.take()?, fields.take()?);
        let index = before.index.checked_add(entries)?;
        (tag == [SEAL]).then_some(ArchiveSeal {
            head: ArchiveHead { epoch: before.epoch + 1, index, hash },
            entries,
            content,
        })
    };
    if checksum_matches(bytes) { read().ok_or(damaged) } else { Err(damaged) }
}

fn checksum_matches(record: &[u8]) -> bool {
    record.split_last_chunk::<32>().is_some_and(|(bytes, check)| sha256(&[bytes]) == *check)
}

/// A cursor that reads fixed-size fields from a byte slice.
struct Fields<'a>(&'a [u8]);

impl Fields<'_> {
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (field, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*field)
    }

    fn number(&mut self) -> Option<u64> {
        self.take().map(u64::from_le_bytes)
    }
}

/// The decoder's position within the stream of archive files.
#[derive(Debug, Clone)]
enum DecoderState {
    /// A new archive file must start next, after the given boundary if it is known.
    BetweenFiles(Option<ArchiveHead>),
    /// The decoder is reading the records of one part of an archive file.
    InPart { hasher: ArchiveHasher, part: u32 },
    /// The next part of the current file must start next.
    BetweenParts { hasher: ArchiveHasher, part: u32 },
}

/// An incremental decoder for a stream of consecutive archive files. It buffers only the rest of
/// the current chunk and at most one entry.
#[derive(Debug, Clone)]
pub struct ArchiveDecoder {
    cluster_id: Hash,
    state: DecoderState,
    bytes: Vec<u8>,
    at: usize,
}

impl ArchiveDecoder {
    /// Creates a decoder for this cluster's archive. If `before` is given, the first file must
    /// start after that boundary.
    pub fn new(cluster_id: Hash, before: Option<ArchiveHead>) -> Self {
        Self { cluster_id, state: DecoderState::BetweenFiles(before), bytes: Vec::new(), at: 0 }
    }

    /// Appends input bytes to the decoder's buffer.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.bytes.drain(..self.at);
        self.at = 0;
        self.bytes.extend_from_slice(bytes);
    }

    /// Returns the next item, or `None` if more input is needed.
    ///
    /// # Errors
    /// Returns the first [`ArchiveCorruption`] found. The data after it cannot be trusted.
    pub fn next_item(&mut self) -> Result<Option<ArchiveItem>, ArchiveCorruption> {
        match &self.state {
            DecoderState::BetweenFiles(_) | DecoderState::BetweenParts { .. } => self.part(),
            DecoderState::InPart { .. } => self.record(),
        }
    }

    /// Checks that the input ended at the end of an archive file.
    ///
    /// # Errors
    /// Returns [`ArchiveCorruption::Truncated`] otherwise.
    pub fn finish(&self) -> Result<(), ArchiveCorruption> {
        let after = match &self.state {
            DecoderState::BetweenFiles(_) if self.rest().is_empty() => return Ok(()),
            DecoderState::BetweenFiles(before) => before.map_or(0, |before| before.index),
            DecoderState::InPart { hasher, .. } | DecoderState::BetweenParts { hasher, .. } => {
                hasher.next_index() - 1
            }
        };
        Err(ArchiveCorruption::Truncated { after })
    }

    fn rest(&self) -> &[u8] {
        self.bytes.get(self.at..).unwrap_or_default()
    }

    fn part(&mut self) -> Result<Option<ArchiveItem>, ArchiveCorruption> {
        let next = match &self.state {
            DecoderState::BetweenFiles(before) => before.map_or(1, |before| before.index + 1),
            DecoderState::BetweenParts { hasher, .. } | DecoderState::InPart { hasher, .. } => {
                hasher.next_index()
            }
        };
        let Some(bytes) = self.rest().first_chunk::<HEADER_BYTES>() else {
            let begun = self.rest().get(..MAGIC.len()).is_some_and(|magic| magic != MAGIC);
            return if begun { Err(ArchiveCorruption::Magic) } else { Ok(None) };
        };
        let header = header(bytes, next)?;
        if header.cluster_id != self.cluster_id {
            return Err(ArchiveCorruption::Cluster(header.cluster_id));
        }
        let (expected, hasher) = match &self.state {
            DecoderState::BetweenParts { hasher, part } => {
                (PartHeader { part: part + 1, before: hasher.before(), ..header }, hasher.clone())
            }
            DecoderState::BetweenFiles(before) => {
                let before = before.unwrap_or(header.before);
                (PartHeader { part: 0, before, ..header }, ArchiveHasher::after(before))
            }
            DecoderState::InPart { .. } => {
                unreachable!("a header is read only between parts or between archive files")
            }
        };
        if header != expected {
            return Err(ArchiveCorruption::Misplaced {
                expected: describe(&expected),
                found: describe(&header),
            });
        }
        self.at += HEADER_BYTES;
        self.state = DecoderState::InPart { hasher, part: header.part };
        Ok(Some(ArchiveItem::Part(header)))
    }

    fn record(&mut self) -> Result<Option<ArchiveItem>, ArchiveCorruption> {
        let DecoderState::InPart { hasher, part } = &self.state else {
            unreachable!("records are read only inside a part")
        };
        let (mut hasher, part, next) = (hasher.clone(), *part, hasher.next_index());
        let rest = self.rest();
        match rest.first() {
            None => Ok(None),
            Some(&ENTRY) => {
                let Some((entry, hash, length)) = entry(rest, next)? else { return Ok(None) };
                hasher.push(entry.index, &hash);
                self.at += length;
                self.state = DecoderState::InPart { hasher, part };
                Ok(Some(ArchiveItem::Entry(entry, hash)))
            }
            Some(&MORE) => {
                let Some(record) = rest.first_chunk::<MORE_BYTES>() else { return Ok(None) };
                let entries = Fields(record.get(1..).unwrap_or_default()).number();
                if !checksum_matches(record) || entries != Some(hasher.entries()) {
                    return Err(ArchiveCorruption::Seal { index: next - 1 });
                }
                self.at += MORE_BYTES;
                self.state = DecoderState::BetweenParts { hasher, part };
                Ok(Some(ArchiveItem::More))
            }
            Some(&SEAL) => {
                let Some(record) = rest.first_chunk::<SEAL_BYTES>() else { return Ok(None) };
                let stored = seal(record, hasher.before())
                    .map_err(|_| ArchiveCorruption::Seal { index: next - 1 })?;
                let sealed = hasher.sealed();
                if stored != sealed {
                    let (expected, found) = (stored.content, sealed.content);
                    return Err(ArchiveCorruption::Content { index: next - 1, expected, found });
                }
                self.at += SEAL_BYTES;
                self.state = DecoderState::BetweenFiles(Some(sealed.head));
                Ok(Some(ArchiveItem::Sealed(sealed)))
            }
            Some(_) => Err(ArchiveCorruption::Record { index: next }),
        }
    }
}

/// Decodes the entry at the start of `bytes` and returns it with its hash and encoded length, or
/// `None` if it is incomplete.
fn entry(
    bytes: &[u8],
    next: u64,
) -> Result<Option<(ArchiveEntry, Hash, usize)>, ArchiveCorruption> {
    let damaged = ArchiveCorruption::Entry { index: next };
    let Some((frame, rest)) = bytes.split_first_chunk::<FRAME_BYTES>() else { return Ok(None) };
    let mut fields = Fields(frame.get(1..).unwrap_or_default());
    let mut read = || {
        let length = usize::try_from(u32::from_le_bytes(fields.take()?)).ok()?;
        let (index, term) = (fields.number()?, fields.number()?);
        Some((length, index, term, fields.take::<32>()?))
    };
    let (length, index, term, hash) = read().ok_or(damaged.clone())?;
    if length > ENTRY_BYTES_MAX {
        return Err(damaged);
    }
    let Some(data) = rest.get(..length) else { return Ok(None) };
    let entry = ArchiveEntry { index, term, data: data.to_vec() };
    if entry_hash(&entry) != hash {
        return Err(damaged);
    }
    if index != next {
        return Err(ArchiveCorruption::Order { expected: next, found: index });
    }
    Ok(Some((entry, hash, FRAME_BYTES + length)))
}

fn describe(header: &PartHeader) -> String {
    let ArchiveHead { epoch, index, hash } = header.before;
    format!(
        "part {} of archive file {}, after entry {index} with hash {}",
        header.part,
        epoch + 1,
        hex::encode(hash)
    )
}
