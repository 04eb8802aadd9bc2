//! Decodes a file into plain text, removing compression, byte order marks and differences in
//! encoding and line endings.

use crate::TableError;
use encoding_rs::{UTF_16BE, UTF_16LE, WINDOWS_1252};
use flate2::read::MultiGzDecoder;
use std::{borrow::Cow, io::Read as _};
use unicode_normalization::{UnicodeNormalization as _, is_nfkc};

/// The maximum size of a table's text in bytes, after decompression.
pub const TEXT_BYTES_MAX: u64 = 256 << 20;

const GZIP: &[u8] = &[0x1f, 0x8b];

/// Decodes bytes into UTF-8 with LF line endings. Input that is neither UTF-16 with a byte order
/// mark nor valid UTF-8 is read as Windows-1252, in which every byte is valid.
///
/// # Errors
/// Fails if the input is too long, damaged or not text.
pub fn plain(bytes: &[u8]) -> Result<String, TableError> {
    let mut unpacked = Vec::new();
    let bytes = if bytes.starts_with(GZIP) {
        let read = MultiGzDecoder::new(bytes).take(TEXT_BYTES_MAX + 1).read_to_end(&mut unpacked);
        read.map_err(|error| TableError::general(format!("the gzip stream is damaged: {error}")))?;
        unpacked.as_slice()
    } else {
        bytes
    };
    if bytes.len() as u64 > TEXT_BYTES_MAX {
        let limit = TEXT_BYTES_MAX >> 20;
        return Err(TableError::general(format!(
            "the table has more than {limit} MiB of text: use a subset of its rows"
        )));
    }
    let text: Cow<'_, str> = match bytes {
        [0xff, 0xfe, rest @ ..] => UTF_16LE.decode_without_bom_handling(rest).0,
        [0xfe, 0xff, rest @ ..] => UTF_16BE.decode_without_bom_handling(rest).0,
        _ => {
            let bytes = bytes.strip_prefix(&[0xef, 0xbb, 0xbf]).unwrap_or(bytes);
            match std::str::from_utf8(bytes) {
                Ok(text) => text.into(),
                Err(_) => WINDOWS_1252.decode_without_bom_handling(bytes).0,
            }
        }
    };
    if text.contains('\0') {
        return Err(TableError::general("this is not a text file: save the table as CSV"));
    }
    Ok(if text.contains('\r') {
        text.replace("\r\n", "\n").replace('\r', "\n")
    } else {
        text.into_owned()
    })
}

/// Normalises a name or text: it applies NFKC, collapses white space and removes control
/// characters.
pub(crate) fn normalise(text: &str) -> Cow<'_, str> {
    let text = text.trim();
    let plain = |c: char| !c.is_control() && (!c.is_whitespace() || c == ' ');
    if text.chars().all(plain) && !text.contains("  ") && is_nfkc(text) {
        return text.into();
    }
    let composed: String = text.nfkc().map(|c| if c.is_control() { ' ' } else { c }).collect();
    composed.split_whitespace().collect::<Vec<_>>().join(" ").into()
}

/// Normalises and lower-cases a name or text for comparison.
pub(crate) fn fold_case(text: &str) -> String {
    // The text is normalised again, because some letters have a composed form only in lower case.
    normalise(&normalise(text).to_lowercase()).into_owned()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn every_encoding_gives_one_text() {
        let text = "Größe;Preis\n1;2\n";
        let utf_16 = |unit: fn(u16) -> [u8; 2]| {
            "\u{feff}Größe;Preis\r\n1;2\r\n".encode_utf16().flat_map(unit).collect()
        };
        let forms: [Vec<u8>; 5] = [
            text.into(),
            "\u{feff}Größe;Preis\r1;2\r".into(),
            utf_16(u16::to_le_bytes),
            utf_16(u16::to_be_bytes),
            b"Gr\xf6\xdfe;Preis\r\n1;2\r\n".to_vec(),
        ];
        for form in forms {
            assert_eq!(plain(&form).unwrap(), text);
        }
    }

    #[test]
    fn names_are_compared_without_invisible_differences() {
        assert_eq!(fold_case("  \u{fb01}sh \u{a0} \t Size"), "fish size");
        assert_eq!(fold_case("Cafe\u{301}"), fold_case("CAFÉ"));
        assert_eq!(normalise("Ａ\u{1b}[2J"), "A [2J");
    }
}
