//! Reads user-supplied files with size limits. Text with a byte order mark or in UTF-16, as editors
//! and spreadsheets save it, is converted to plain UTF-8; invalid text is refused with its line
//! number.

use crate::{Error, Result};
use matrixai_protocol::{ARTIFACT_BYTES_MAX, jobs};
use std::{
    fs::{self, File},
    io::{self, Read as _},
    path::Path,
};

/// The maximum size of a hand-written or tool-generated text file, in bytes.
pub const TEXT_FILE_BYTES_MAX: u64 = 64 << 20;
/// The path that stands for standard input.
const STANDARD_INPUT: &str = "-";
const BOM: char = '\u{feff}';

/// Reads a whole file for upload. A file that is too large is refused without being read.
///
/// # Errors
/// Fails like [`bytes_of`].
pub fn bytes(path: &Path) -> Result<Vec<u8>> {
    bytes_of(path, ARTIFACT_BYTES_MAX)
}

/// Reads a possibly compressed training table for upload, converting UTF-16 to UTF-8.
///
/// # Errors
/// Fails like [`bytes_of`], and on invalid UTF-16.
pub fn table(path: &Path) -> Result<Vec<u8>> {
    let bytes = bytes(path)?;
    if !bytes.starts_with(&[0xff, 0xfe]) && !bytes.starts_with(&[0xfe, 0xff]) {
        return Ok(bytes);
    }
    utf8(bytes)
        .map(String::into_bytes)
        .map_err(|reason| Error::usage(format!("{}: {reason}", path.display())))
}

/// Reads the text of a file, or of the standard input for `-`.
///
/// # Errors
/// Fails like [`bytes_of`] and [`utf8`].
pub fn read(path: &Path, bytes_max: u64) -> Result<String> {
    utf8(bytes_of(path, bytes_max)?)
        .map_err(|reason| Error::usage(format!("{}: {reason}", path.display())))
}

/// Reads the bytes of a file, or of the standard input for `-`.
///
/// # Errors
/// Fails if the file cannot be read, is a directory, or exceeds the size limit.
pub fn bytes_of(path: &Path, bytes_max: u64) -> Result<Vec<u8>> {
    if path == Path::new(STANDARD_INPUT) {
        return limited(path, io::stdin().lock(), bytes_max);
    }
    let failed = |error| Error::local(&format!("read {}", path.display()), error);
    let found = fs::metadata(path).map_err(failed)?;
    if found.is_dir() {
        return Err(Error::usage(format!(
            "{} is a directory: name its files, or pack it into an archive (`tar`)",
            path.display()
        )));
    }
    if found.len() > bytes_max {
        return Err(too_large(path, &found.len().to_string(), bytes_max));
    }
    limited(path, File::open(path).map_err(failed)?, bytes_max)
}

/// Reads at most `bytes_max` bytes, and fails if there are more. This also works for pipes, whose
/// size is not known in advance.
///
/// # Errors
/// Fails if reading fails or the limit is exceeded.
pub fn limited(path: &Path, from: impl io::Read, bytes_max: u64) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let read = from.take(bytes_max.saturating_add(1)).read_to_end(&mut bytes);
    read.map_err(|error| Error::local(&format!("read {}", path.display()), error))?;
    if bytes.len() as u64 > bytes_max {
        Err(too_large(path, "too many", bytes_max))
    } else {
        Ok(bytes)
    }
}

fn too_large(path: &Path, bytes: &str, bytes_max: u64) -> Error {
    let max_mib = bytes_max >> 20;
    Error::usage(format!(
        "{} has {bytes} bytes, but the limit is {max_mib} MiB: divide it with `split`",
        path.display()
    ))
}

/// Decodes text and removes byte order marks, including those at line starts that remain from
/// concatenating files.
///
/// # Errors
/// Returns a message that names the line that cannot be decoded.
pub fn utf8(mut bytes: Vec<u8>) -> std::result::Result<String, String> {
    let mut text = match bytes.as_slice() {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes)?,
        _ => {
            if bytes.starts_with(BOM.to_string().as_bytes()) {
                bytes.drain(..BOM.len_utf8());
            }
            String::from_utf8(bytes).map_err(|error| {
                let (right, wrong) = error.as_bytes().split_at(error.utf8_error().valid_up_to());
                let line = right.iter().filter(|byte| **byte == b'\n').count() + 1;
                let byte = wrong.first().copied().unwrap_or_default();
                format!(
                    "line {line} is not UTF-8 (it has a byte {byte:#04x}): convert the file, e.g. \
                     with `iconv -f LATIN1 -t UTF-8`"
                )
            })?
        }
    };
    let again = format!("\n{BOM}");
    if text.contains(&again) {
        text = text.replace(&again, "\n");
    }
    Ok(text)
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> std::result::Result<String, String> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let mut text = String::with_capacity(pairs.len());
    let decoded = char::decode_utf16(pairs.iter().map(|pair| unit(*pair)));
    // A trailing odd byte in UTF-16 text also counts as an invalid character.
    let half = (!rest.is_empty()).then_some(None);
    for character in decoded.map(std::result::Result::ok).chain(half) {
        match character {
            Some(character) => text.push(character),
            None => {
                let line = text.matches('\n').count() + 1;
                return Err(format!(
                    "line {line} is not valid UTF-16, although the file starts with a UTF-16 byte \
                     order mark"
                ));
            }
        }
    }
    Ok(text)
}

/// Derives a default job name from the name of its program or table, truncated to the maximum
/// length.
pub fn job_name(of: &str, fallback: &str) -> String {
    let mut name: String = of.chars().filter(|character| !character.is_control()).collect();
    while name.len() > jobs::NAME_BYTES_MAX {
        name.pop();
    }
    if name.trim().is_empty() { fallback.to_owned() } else { name }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn saved(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        format!("{BOM}{text}").encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn texts_are_the_same_however_they_were_saved() {
        let text = "uno.txt\r\nz\u{fc}rich \u{1f600}\r\n";
        for bytes in [
            text.as_bytes().to_vec(),
            format!("{BOM}{text}").into_bytes(),
            saved(text, u16::to_le_bytes),
            saved(text, u16::to_be_bytes),
        ] {
            assert_eq!(utf8(bytes).as_deref(), Ok(text));
        }
        assert_eq!(utf8(format!("{BOM}a\n{BOM}b\n").into_bytes()).as_deref(), Ok("a\nb\n"));
        assert_eq!(utf8(Vec::new()).as_deref(), Ok(""));
    }

    #[test]
    fn invalid_text_is_reported_with_its_line() {
        let latin = utf8(b"a\nb\ncaf\xe9.txt\n".to_vec()).unwrap_err();
        assert!(latin.contains("line 3") && latin.contains("0xe9"), "{latin}");
        let mut half = saved("a\nb", u16::to_le_bytes);
        half.pop();
        assert!(utf8(half).unwrap_err().contains("line 2"));
        assert!(
            utf8(vec![0xff, 0xfe, 0, 0xd8, b'a', 0]).unwrap_err().contains("line 1"),
            "half a pair"
        );
    }

    #[test]
    fn a_file_that_is_too_large_is_not_read() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("large");
        // The test file is a sparse file of 1 TiB.
        File::create(&path).unwrap().set_len(1 << 40).unwrap();
        let error = bytes(&path).unwrap_err().message_with_hint();
        assert!(error.contains("1099511627776 bytes") && error.contains("1024 MiB"), "{error}");
        fs::write(&path, "12345").unwrap();
        assert!(read(&path, 4).is_err());
        assert_eq!(read(&path, 5).unwrap(), "12345");
    }
}
