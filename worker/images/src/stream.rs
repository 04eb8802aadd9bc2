//! Tar stream helpers shared by layers and saved images: path handling and decompression.
//! Compression is detected from magic bytes, since media types are often wrong and archives have
//! none.

use std::io::{self, BufReader, Read};

pub(crate) const BUFFER_BYTES: usize = 256 << 10;
/// Limits the zstd window to 128 MiB, the size that `zstd --long` uses. The decoder allocates
/// whatever window a frame declares.
const ZSTD_WINDOW_LOG_MAX: u32 = 27;

pub(crate) fn is_compressed(start: &[u8]) -> bool {
    is_gzip(start) || is_zstd(start)
}

pub(crate) fn decompressed<'a>(mut blob: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut start = Vec::new();
    blob.by_ref().take(4).read_to_end(&mut start)?;
    let (gzip, zstd) = (is_gzip(&start), is_zstd(&start));
    let whole = BufReader::with_capacity(BUFFER_BYTES, io::Cursor::new(start).chain(blob));
    if gzip {
        Ok(Box::new(flate2::bufread::MultiGzDecoder::new(whole)))
    } else if zstd {
        let mut decoder = zstd::Decoder::with_buffer(whole)?;
        decoder.window_log_max(ZSTD_WINDOW_LOG_MAX)?;
        Ok(Box::new(decoder))
    } else {
        Ok(Box::new(whole))
    }
}

/// Checks for the gzip magic bytes (RFC 1952, section 2.3.1).
fn is_gzip(start: &[u8]) -> bool {
    start.starts_with(&[0x1f, 0x8b, 8])
}

/// Checks for the magic bytes of a zstd frame or skippable frame (RFC 8878, section 3.1).
fn is_zstd(start: &[u8]) -> bool {
    matches!(start, [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..])
}

/// Splits an archive path into components. `..` is resolved lexically, as in Docker, and cannot go
/// above the root.
pub(crate) fn components(path: &[u8]) -> Vec<&[u8]> {
    let mut names = Vec::new();
    for name in path.split(|byte| *byte == b'/') {
        match name {
            b"" | b"." => {}
            b".." => drop(names.pop()),
            name => names.push(name),
        }
    }
    names
}
