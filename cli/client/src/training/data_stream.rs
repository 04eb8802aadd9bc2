//! Reads data files of any size as a sequence of parts, each of which has whole examples.

use super::{
    InputReader,
    data_file::{GZIP, extension},
    data_source::SourceFile,
};
use crate::{Error, Result};
use flate2::read::MultiGzDecoder;
use matrixai_platform::fs::FileExt as _;
use matrixai_protocol::{Hash, sha256};
use matrixai_tables::{RowGroups, TEXT_BYTES_MAX};
use matrixai_texts::{content::DataContent, parts::PartFormat};
use std::{
    fs::File,
    io::{self, BufRead, BufReader, Read, Seek},
};

/// The size of a part of a text, in bytes. A part of a Parquet file is larger, because a process decodes it.
const PART_BYTES: u64 = 1 << 20;
const PARQUET_PART_BYTES: u64 = 8 << 20;
/// The stored size above which a Parquet file's footer is read outside the isolated decoder.
const LARGE_PARQUET_BYTES: u64 = 16 << 20;
/// The highest ratio that DEFLATE can reach.
const GZIP_RATIO_MAX: u64 = 1032;

/// Some consecutive examples of one file.
#[derive(Debug)]
pub(super) struct DataPart {
    /// The position of the file among all files.
    pub(super) file: usize,
    /// The number of the file's stored bytes that were read for this part.
    pub(super) stored_bytes: u64,
    /// The number of lines or rows of the file before this part.
    before: usize,
    body: PartBody,
}

#[derive(Debug)]
enum PartBody {
    Text(PartFormat, String),
    Parquet(Vec<u8>),
    /// A file that is small, or whose format cannot be cut.
    WholeFile,
}

/// An iterator over the parts of several files, which ends after an error.
pub(super) struct DataStream<'a> {
    files: &'a [SourceFile],
    /// The position of the next file to open.
    next: usize,
    open: Option<OpenFile>,
}

struct OpenFile {
    /// A handle that shares its offset with the one that is read.
    handle: File,
    stored_bytes: u64,
    before: usize,
    reader: PartReader,
}

enum PartReader {
    Text { format: PartFormat, source: Box<dyn BufRead + Send>, pending: Vec<u8> },
    Parquet(RowGroups),
}

fn starts_with(file: &File, magic: &[u8]) -> bool {
    let mut start = vec![0; magic.len()];
    file.read_exact_at(&mut start, 0).is_ok() && start == magic
}

impl SourceFile {
    pub(super) fn stored_bytes(&self) -> u64 {
        self.path.metadata().map_or(0, |of| of.len())
    }

    /// Returns the size after decompression as far as it matters to [`is_large`]. A file that cannot be read
    /// counts with its stored size, and fails when it is decoded.
    fn expanded_bytes(&self) -> u64 {
        let stored = self.stored_bytes();
        let file = (stored > TEXT_BYTES_MAX / GZIP_RATIO_MAX)
            .then(|| File::open(&self.path).ok())
            .flatten();
        let expanded = file.and_then(|file| {
            if starts_with(&file, GZIP) {
                io::copy(&mut MultiGzDecoder::new(file).take(TEXT_BYTES_MAX + 1), &mut io::sink())
                    .ok()
            } else {
                (stored > LARGE_PARQUET_BYTES && starts_with(&file, b"PAR1"))
                    .then(|| RowGroups::open(file).ok())
                    .flatten()
                    .map(|of| of.bytes())
            }
        });
        expanded.unwrap_or(0).max(stored)
    }
}

/// Whether files are too large to be read into memory together.
pub(super) fn is_large(files: &[SourceFile]) -> bool {
    let mut bytes = 0_u64;
    files.iter().map(SourceFile::stored_bytes).sum::<u64>() > TEXT_BYTES_MAX
        || files.iter().any(|file| {
            bytes = bytes.saturating_add(file.expanded_bytes());
            bytes > TEXT_BYTES_MAX
        })
}

/// Appends about one part to `pending`, up to the end of a line, and returns whether the file continues.
fn read_lines(source: &mut dyn BufRead, pending: &mut Vec<u8>) -> Result<bool> {
    // Doubling keeps the time linear if an example is very long.
    let wanted = PART_BYTES.max(pending.len() as u64);
    let mut read = || {
        source.take(wanted).read_to_end(pending)?;
        source.take(TEXT_BYTES_MAX).read_until(b'\n', pending)?;
        Ok(!source.fill_buf()?.is_empty())
    };
    let continues = read()
        .map_err(|error: io::Error| Error::usage(format!("the file cannot be read: {error}")))?;
    if pending.len() as u64 > TEXT_BYTES_MAX {
        return Err(Error::usage(format!(
            "a line or a row has more than {} MiB",
            TEXT_BYTES_MAX >> 20
        ))
        .with_hint(": save large data as JSON Lines, with one example on each line"));
    }
    Ok(continues)
}

impl OpenFile {
    /// Opens a file, unless it has to be read whole.
    fn open(file: &SourceFile) -> Result<Option<Self>> {
        const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();
        // A pipe can be opened only once.
        if !file.path.is_file() {
            return Ok(None);
        }
        let local = |error| Error::local("read the file", error);
        let handle = File::open(&file.path).map_err(local)?;
        let copy = handle.try_clone().map_err(local)?;
        let reader = if starts_with(&handle, b"PAR1") {
            if file.stored_bytes() <= PART_BYTES {
                return Ok(None);
            }
            PartReader::Parquet(
                RowGroups::open(copy).map_err(|error| Error::usage(error.to_string()))?,
            )
        } else {
            let mut source: Box<dyn BufRead + Send> = if starts_with(&handle, GZIP) {
                Box::new(BufReader::new(MultiGzDecoder::new(copy)))
            } else {
                Box::new(BufReader::new(copy))
            };
            let mut pending = Vec::new();
            if !read_lines(&mut source, &mut pending)? {
                return Ok(None);
            }
            pending.drain(
                ..if pending.starts_with(BYTE_ORDER_MARK) { BYTE_ORDER_MARK.len() } else { 0 },
            );
            let start = str::from_utf8(&pending).ok().filter(|text| !text.contains('\0'));
            let Some(format) =
                start.and_then(|text| PartFormat::detect(text, &extension(&file.name)))
            else {
                return Ok(None);
            };
            PartReader::Text { format, source, pending }
        };
        Ok(Some(Self { handle, stored_bytes: 0, before: 0, reader }))
    }

    /// Returns the next part with its number of lines or rows.
    fn read(&mut self) -> Result<Option<(PartBody, usize)>> {
        let (format, source, pending) = match &mut self.reader {
            PartReader::Text { format, source, pending } => (format, source, pending),
            PartReader::Parquet(groups) => {
                let part = groups
                    .next_part(PARQUET_PART_BYTES)
                    .map_err(|error| Error::usage(error.to_string()))?;
                return Ok(part.map(|(bytes, rows)| (PartBody::Parquet(bytes), rows)));
            }
        };
        let lines = |bytes: &[u8]| bytes.iter().filter(|byte| **byte == b'\n').count();
        loop {
            let continues = read_lines(source, pending)?;
            let text = str::from_utf8(pending).map_err(|error| {
                Error::usage(format!(
                    "line {} is not UTF-8",
                    self.before + 1 + lines(&pending[..error.valid_up_to()])
                ))
            })?;
            let part = text[..if continues { format.cut(text) } else { text.len() }].to_owned();
            if !part.is_empty() || !continues {
                pending.drain(..part.len());
                let count = lines(part.as_bytes());
                return Ok(
                    (!part.is_empty()).then(|| (PartBody::Text(format.clone(), part), count))
                );
            }
        }
    }
}

impl<'a> DataStream<'a> {
    pub(super) const fn new(files: &'a [SourceFile]) -> Self {
        Self { files, next: 0, open: None }
    }

    fn next_part(&mut self) -> Result<Option<DataPart>> {
        loop {
            if let Some(open) = &mut self.open
                && let Some((body, lines)) = open.read()?
            {
                let offset = open.handle.stream_position().unwrap_or(0).max(open.stored_bytes);
                let part = DataPart {
                    file: self.next - 1,
                    stored_bytes: offset - open.stored_bytes,
                    before: open.before,
                    body,
                };
                (open.stored_bytes, open.before) = (offset, open.before + lines);
                return Ok(Some(part));
            }
            self.open = None;
            let Some(file) = self.files.get(self.next) else { return Ok(None) };
            self.next += 1;
            self.open = OpenFile::open(file)?;
            if self.open.is_none() {
                return Ok(Some(DataPart {
                    file: self.next - 1,
                    stored_bytes: file.stored_bytes(),
                    before: 0,
                    body: PartBody::WholeFile,
                }));
            }
        }
    }
}

impl Iterator for DataStream<'_> {
    type Item = Result<DataPart>;

    fn next(&mut self) -> Option<Self::Item> {
        let part = self
            .next_part()
            .map_err(|error| error.context(self.files[self.next - 1].name.display()));
        if part.is_err() {
            (self.next, self.open) = (self.files.len(), None);
        }
        part.transpose()
    }
}

impl InputReader {
    /// Returns a part's content, a hash that determines it, and the number that turns its positions into
    /// those of its file.
    pub(super) fn decode_part(
        &self,
        part: &DataPart,
        file: &SourceFile,
    ) -> Result<(DataContent, Hash, usize)> {
        match &part.body {
            PartBody::Text(format, text) => {
                let (content, offset) = format.content(text, part.before);
                Ok((
                    content,
                    sha256(&[
                        format!("{:?}", (format, part.before == 0)).as_bytes(),
                        text.as_bytes(),
                    ]),
                    offset,
                ))
            }
            PartBody::Parquet(bytes) => {
                let rows = self
                    .json_rows(bytes)?
                    .map_err(|reason| Error::usage(reason).context(file.name.display()))?;
                let hash = sha256(&[b"rows", rows.lines.as_bytes()]);
                Ok((DataContent::Rows(rows), hash, part.before))
            }
            PartBody::WholeFile => self.training_file(file).map(|of| (of.content, of.hash, 0)),
        }
    }
}
