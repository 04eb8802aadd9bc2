//! Recognises data files whose download or export was interrupted. Only a file's container is
//! examined, because a data set may have any structure.

use crate::training::extension;
use serde::de::IgnoredAny;
use std::{
    fs::File,
    io::{self, BufReader, Read as _, Seek as _, SeekFrom},
    path::Path,
};

const PARQUET_FOOTER: &[u8] = b"PAR1";
/// The signature of a ZIP archive's last record, and the greatest size of that record in bytes.
const ZIP_END: &[u8] = b"PK\x05\x06";
const ZIP_END_BYTES_MAX: u64 = 22 + 65_535;
/// The most bytes that are decompressed or parsed. A longer file counts as complete.
const SCANNED_BYTES_MAX: u64 = 4 << 30;

/// Returns the name of a file's format if the file ends too early for it.
pub(super) fn truncated_format(path: &Path) -> Option<&'static str> {
    let file = File::open(path).ok().filter(|_| path.is_file())?;
    if path.extension().is_some_and(|end| end.eq_ignore_ascii_case("gz")) {
        let mut text = flate2::read::MultiGzDecoder::new(file).take(SCANNED_BYTES_MAX);
        let error = io::copy(&mut text, &mut io::sink()).err()?;
        return (error.kind() == io::ErrorKind::UnexpectedEof).then_some("gzip");
    }
    match extension(path).as_str() {
        "parquet" => {
            (tail(file, PARQUET_FOOTER.len() as u64)? != PARQUET_FOOTER).then_some("Parquet")
        }
        "xlsx" | "ods" | "zip" => {
            let tail = tail(file, ZIP_END_BYTES_MAX)?;
            (!tail.windows(ZIP_END.len()).any(|bytes| bytes == ZIP_END)).then_some("ZIP")
        }
        "json" | "jsonl" | "ndjson" if file.metadata().ok()?.len() <= SCANNED_BYTES_MAX => {
            let values = serde_json::Deserializer::from_reader(BufReader::new(file));
            let error = values.into_iter::<IgnoredAny>().find_map(Result::err)?;
            error.is_eof().then_some("JSON")
        }
        _ => None,
    }
}

fn tail(mut file: File, bytes: u64) -> Option<Vec<u8>> {
    let (start, mut tail) = (file.metadata().ok()?.len().saturating_sub(bytes), Vec::new());
    file.seek(SeekFrom::Start(start)).and_then(|_| file.read_to_end(&mut tail)).ok()?;
    Some(tail)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use flate2::{Compression, write::GzEncoder};
    use std::{fs, io::Write as _};

    #[test]
    fn a_file_is_refused_only_without_its_end() {
        let lines = b"{\"text\": \"one\"}\n{\"text\": \"two\"}\n";
        let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
        gzip.write_all(lines).unwrap();
        let directory = tempfile::tempdir().unwrap();
        for (name, whole, format) in [
            ("a.jsonl", &lines[..], "JSON"),
            ("a.json", b"[1, 2, [3, 4]]", "JSON"),
            ("a.jsonl.gz", &gzip.finish().unwrap(), "gzip"),
            ("a.xlsx", b"PK\x03\x04 sheets PK\x05\x06..", "ZIP"),
            ("a.parquet", b"PAR1 rows PAR1", "Parquet"),
        ] {
            let path = directory.path().join(name);
            fs::write(&path, whole).unwrap();
            assert_eq!(truncated_format(&path), None, "{name}");
            fs::write(&path, &whole[..whole.len() - 4]).unwrap();
            assert_eq!(truncated_format(&path), Some(format), "{name}");
        }
    }
}
