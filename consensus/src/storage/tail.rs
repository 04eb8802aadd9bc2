//! Distinguishes a torn final write from corruption of the log.
//!
//! In its tolerant mode, raft-engine truncates the last file at the first unreadable record,
//! however many valid records follow. That would silently drop acknowledged entries, which can make
//! the cluster lose them. In its strict mode it also refuses the harmless case in which a crash
//! leaves preallocated zeros after the last record. The log therefore uses the tolerant mode, and
//! [`classify`] classifies the bytes before they are truncated.
//!
//! This crate writes one record at a time into zeroed space, and syncs each record before writing
//! the next. After a crash, at most one record is therefore incomplete, nothing follows it, and its
//! missing parts are whole sectors of zeros or the end of the file. Anything else is corruption of
//! bytes that were once synced.
//!
//! Two kinds of corruption are mistaken for a torn write: a flipped bit in a last record that
//! itself contains a whole sector of zeros (possible in a large entry, since nothing is
//! compressed), and a last record that vanished entirely. The commit index in earlier records and
//! the leader's view of this node ([`crate::Error::LogLost`]) catch most of these.

/// Bytes of raft-engine's file header: a magic of 53 bytes, version and alignment of 8 each.
pub(crate) const FILE_HEADER_BYTES: usize = 53 + 16;
/// The length of the alignment field in a log file's header. See [`FILE_HEADER_BYTES`].
pub(crate) const ALIGNMENT_BYTES: usize = 8;
/// Bytes of a record's header: length and compression, then the offset of the footer; both
/// big-endian.
const HEADER_BYTES: usize = 16;
/// The length in bytes of a log record's checksum, which is a little-endian CRC-32.
const CHECKSUM_BYTES: usize = 4;
/// The size of a disk sector. Disks write this many bytes at once or not at all.
const SECTOR_BYTES: usize = 512;
/// Work limit of the search for a later record, in bytes checksummed. Beyond it the answer is
/// "damaged", which is safe.
const SEARCH_BYTES_MAX: usize = 1 << 30;

/// The classification of the bytes after a log file's last readable record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tail {
    /// The last readable record is followed by nothing, or by preallocated space.
    Empty,
    /// One record whose write was cut off by a crash; it was never acknowledged.
    Torn,
    /// The last readable record is followed by corrupted data that was once written completely.
    Damaged(&'static str),
}

/// Classifies the bytes of a log file from `offset`, where the first unreadable record starts, to
/// the end of the file. `sequence` is the file's number, which is mixed into the checksums of its
/// records.
pub(crate) fn classify(sequence: u64, offset: usize, tail: &[u8]) -> Tail {
    let Some(last) = tail.iter().rposition(|&byte| byte != 0) else { return Tail::Empty };
    let written = last + 1;
    if offset < FILE_HEADER_BYTES {
        return classify_file_header(sequence, offset, tail, written);
    }
    if written <= HEADER_BYTES {
        // The data is too short for a header and a checksum, so no complete record was ever here.
        return Tail::Torn;
    }
    let Some(header) = Header::parse(tail) else {
        // Without a length the record has no known end, so search for a complete record after it.
        return if header_is_missing(offset, tail) && !contains_record(sequence, tail, 1) {
            Tail::Torn
        } else {
            Tail::Damaged("a record's header is unreadable")
        };
    };
    if written > header.length {
        return Tail::Damaged("a record is unreadable, and more data follows it");
    }
    if ends_elsewhere(sequence, &tail[..tail.len().min(written + CHECKSUM_BYTES)], &header) {
        return Tail::Damaged("a record's length is wrong");
    }
    if header.length > tail.len() {
        return if contains_record(sequence, tail, 1) {
            Tail::Damaged("a record's length is wrong, and more data follows it")
        } else {
            Tail::Torn
        };
    }
    // A whole record ends in a checksum, and one that happens to be zero is one in four billion.
    let record = &tail[..header.length];
    let unfinished = is_zero(&record[header.length - CHECKSUM_BYTES..]);
    if unfinished || sectors(offset, record).any(is_zero) {
        Tail::Torn
    } else {
        Tail::Damaged("a complete record has a wrong checksum")
    }
}

/// Classifies a file whose own header is unreadable. Such a file is either new and never synced, or
/// corrupted.
fn classify_file_header(sequence: u64, offset: usize, tail: &[u8], written: usize) -> Tail {
    let header = &tail[..tail.len().min(FILE_HEADER_BYTES - offset)];
    let short = tail.len() < FILE_HEADER_BYTES && written == tail.len();
    if (short || is_zero(header)) && !contains_record(sequence, tail, 0) {
        Tail::Torn
    } else {
        Tail::Damaged("a file's header is unreadable")
    }
}

/// Whether a sector that holds a part of the record's header was never written.
fn header_is_missing(offset: usize, tail: &[u8]) -> bool {
    tail.len() < HEADER_BYTES || sectors(offset, &tail[..HEADER_BYTES]).any(is_zero)
}

struct Header {
    length: usize,
    footer: usize,
}

impl Header {
    fn parse(bytes: &[u8]) -> Option<Self> {
        let (words, _) = bytes.as_chunks::<8>();
        let [first, second, ..] = words else { return None };
        let first = u64::from_be_bytes(*first);
        // The low byte of a record's header gives its compression, which is none or LZ4.
        if first & 0xff > 1 {
            return None;
        }
        let length = usize::try_from(first >> 8).ok()?;
        let footer = usize::try_from(u64::from_be_bytes(*second)).ok()?;
        // If the bytes are not a header at all, both values are arbitrary.
        let fits = footer >= HEADER_BYTES && footer < length.saturating_sub(CHECKSUM_BYTES);
        fits.then_some(Self { length, footer })
    }
}

/// Whether a complete record starts anywhere in `tail` at or after `from`.
fn contains_record(sequence: u64, tail: &[u8], from: usize) -> bool {
    let mut budget = SEARCH_BYTES_MAX;
    for start in from..tail.len().saturating_sub(HEADER_BYTES) {
        let rest = &tail[start..];
        let Some(header) = Header::parse(rest).filter(|header| header.length <= rest.len()) else {
            continue;
        };
        let cost = header.length - header.footer;
        if cost > budget {
            return true;
        }
        budget -= cost;
        if footer_checksum_matches(sequence, &rest[..header.length], header.footer) {
            return true;
        }
    }
    false
}

/// Whether the footer's checksum matches at a different end than the header claims, which means
/// that the header's length is corrupted.
fn ends_elsewhere(sequence: u64, tail: &[u8], header: &Header) -> bool {
    let Some(footer) = tail.get(header.footer..) else { return false };
    let mut crc = crc32fast::Hasher::new();
    for (at, checksum) in footer.windows(CHECKSUM_BYTES).enumerate() {
        let checksum = checksum.iter().rev().fold(0, |word, &byte| word << 8 | u32::from(byte));
        let ends_here = crc.clone().finalize() == checksum ^ (sequence as u32);
        if at > 0 && ends_here && header.footer + at + CHECKSUM_BYTES != header.length {
            return true;
        }
        crc.update(&footer[at..=at]);
    }
    false
}

/// Whether the footer of a record, which lists its entries and ends the record, has the right
/// checksum.
fn footer_checksum_matches(sequence: u64, record: &[u8], footer: usize) -> bool {
    let Some(footer) = record.get(footer..) else { return false };
    let Some((content, checksum)) = footer.split_last_chunk::<CHECKSUM_BYTES>() else {
        return false;
    };
    // raft-engine XORs the checksum with the low 32 bits of the file's number.
    !content.is_empty()
        && crc32fast::hash(content) == u32::from_le_bytes(*checksum) ^ (sequence as u32)
}

/// Splits `bytes`, which start at `offset` in the file, at sector boundaries.
fn sectors(offset: usize, bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    let first = (SECTOR_BYTES - offset % SECTOR_BYTES).min(bytes.len());
    let (head, rest) = bytes.split_at(first);
    std::iter::once(head).chain(rest.chunks(SECTOR_BYTES))
}

fn is_zero(bytes: &[u8]) -> bool {
    bytes.iter().all(|&byte| byte == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEQUENCE: u64 = 3;
    const OFFSET: usize = FILE_HEADER_BYTES;

    /// A record as raft-engine writes it, with `entries` bytes of entries that hold no zero.
    fn record(entries: usize) -> Vec<u8> {
        let content = (0..entries).map(|at| (at % 255) as u8 + 1).collect::<Vec<_>>();
        let items = b"items of the footer";
        let footer = HEADER_BYTES + content.len();
        let length = footer + items.len() + CHECKSUM_BYTES;
        let mut bytes = ((length as u64) << 8).to_be_bytes().to_vec();
        bytes.extend_from_slice(&(footer as u64).to_be_bytes());
        bytes.extend_from_slice(&content);
        bytes.extend_from_slice(items);
        bytes.extend_from_slice(&(crc32fast::hash(items) ^ SEQUENCE as u32).to_le_bytes());
        bytes
    }

    fn followed(mut bytes: Vec<u8>, more: &[u8]) -> Vec<u8> {
        bytes.extend_from_slice(more);
        bytes.extend_from_slice(&[0; 4096]);
        bytes
    }

    #[test]
    fn preallocated_space_is_empty() {
        assert_eq!(classify(SEQUENCE, OFFSET, &[]), Tail::Empty);
        assert_eq!(classify(SEQUENCE, OFFSET, &[0; 9000]), Tail::Empty);
        assert_eq!(classify(SEQUENCE, 0, &[0; 9000]), Tail::Empty);
    }

    #[test]
    fn every_way_to_lose_sectors_or_the_end_is_torn() {
        let whole = record(3000);
        for end in 1..whole.len() {
            // The first bytes of a length are zeros, which look like nothing.
            let expected =
                if whole[..end].iter().all(|&byte| byte == 0) { Tail::Empty } else { Tail::Torn };
            assert_eq!(classify(SEQUENCE, OFFSET, &whole[..end]), expected, "file ends at {end}");
        }
        let starts =
            [0].into_iter().chain((SECTOR_BYTES - OFFSET..whole.len()).step_by(SECTOR_BYTES));
        for start in starts {
            let mut torn = whole.clone();
            let end = if start == 0 {
                SECTOR_BYTES - OFFSET
            } else {
                (start + SECTOR_BYTES).min(whole.len())
            };
            torn[start..end].fill(0);
            assert_eq!(
                classify(SEQUENCE, OFFSET, &followed(torn, &[])),
                Tail::Torn,
                "sector at {start} missing"
            );
        }
    }

    #[test]
    fn every_flipped_bit_of_a_whole_record_is_damage() {
        for whole in [record(100), record(3000)] {
            for at in 0..whole.len() {
                for bit in 0..8 {
                    let mut damaged = whole.clone();
                    damaged[at] ^= 1 << bit;
                    // The last record of a cleanly closed file, one before preallocated space, one
                    // before another.
                    for bytes in [
                        damaged.clone(),
                        followed(damaged.clone(), &[]),
                        followed(damaged, &record(40)),
                    ] {
                        let verdict = classify(SEQUENCE, OFFSET, &bytes);
                        assert!(
                            matches!(verdict, Tail::Damaged(_)),
                            "byte {at} bit {bit}: {verdict:?}"
                        );
                    }
                }
            }
        }
    }

    #[test]
    fn a_garbage_header_does_not_panic() {
        for word in [u64::MAX, u64::MAX - 3, 1 << 63, 0xff00, 0x1_ffff] {
            let mut bytes = vec![0; 600];
            bytes[..8].copy_from_slice(&(word & !0xff).to_be_bytes());
            for footer in [u64::MAX, u64::MAX - 3, 17] {
                bytes[8..16].copy_from_slice(&footer.to_be_bytes());
                bytes[599] = 1;
                assert_ne!(classify(SEQUENCE, OFFSET, &bytes), Tail::Empty);
            }
        }
    }

    #[test]
    fn a_complete_record_after_a_missing_one_is_damage() {
        let mut bytes = record(700);
        bytes.fill(0);
        assert!(matches!(
            classify(SEQUENCE, OFFSET, &followed(bytes, &record(40))),
            Tail::Damaged(_)
        ));
    }

    #[test]
    fn a_damaged_file_header_is_not_a_new_file() {
        let mut file = b"RAFT-LOG-FILE-HEADER-9986AB3E47F320B394C8E84916EB0ED5".to_vec();
        assert_eq!(classify(SEQUENCE, 0, &file[..20]), Tail::Torn);
        file.extend_from_slice(&[0; 16]);
        assert_eq!(file.len(), FILE_HEADER_BYTES);
        assert!(matches!(classify(SEQUENCE, 0, &file), Tail::Damaged(_)));
        file.fill(0);
        file.extend_from_slice(&record(10));
        assert!(matches!(classify(SEQUENCE, 0, &file), Tail::Damaged(_)));
    }
}
