//! Reads the training data, choosing the format from the file's extension.

use super::options::{EXAMPLE_DATA, LanguageOptions};
use crate::{Error, Result, text, training::InputReader};
use flate2::read::MultiGzDecoder;
use matrixai_protocol::{Hash, sha256};
use matrixai_tables::{TEXT_BYTES_MAX, TableText};
use matrixai_texts::{
    TextError,
    datafile::{self, DataFile},
    records::{self, TextRecord},
    report::DataReport,
    stories,
};
use std::{fmt, path::Path};

const STORIES: &str = "stories";
const STANDARD_INPUT: &str = "-";
/// The number of bytes at the start of a file that are searched for a table header.
const HEADER_BYTES_MAX: usize = 4096;

#[derive(Debug)]
pub(super) enum CorpusContent {
    Records(Vec<TextRecord>),
    /// The training data as token ids, read from the `--tokens` file.
    Ids(String),
}

#[derive(Debug)]
pub(super) struct Corpus {
    /// A description of the training data for display.
    pub(super) title: String,
    /// The SHA-256 of the training data file as stored on disk, before decompression.
    pub(super) hash: Hash,
    pub(super) content: CorpusContent,
    pub(super) report: DataReport,
}

impl Corpus {
    pub(super) fn read(options: &LanguageOptions, reader: &InputReader) -> Result<Self> {
        let path = path(options)?;
        let title = path.display().to_string();
        match title.strip_prefix(EXAMPLE_DATA).filter(|_| options.tokens.is_none()) {
            Some(STORIES) => {
                let text = stories::generate(stories::EXAMPLE_BYTES);
                let title = format!("{title}, generated from a list of words");
                Ok(Self {
                    title,
                    hash: sha256(&[text.as_bytes()]),
                    content: CorpusContent::Records(records::split_prose(&text)),
                    report: DataReport::default(),
                })
            }
            Some(_) => Err(Error::usage(format!(
                "there is no example dataset {title}; the only one is {EXAMPLE_DATA}{STORIES}"
            ))),
            None => {
                let mut bytes = text::bytes_of(&reader.resolve(path), TEXT_BYTES_MAX)?;
                let hash = sha256(&[&bytes]);
                if bytes.starts_with(&[0x1f, 0x8b]) {
                    bytes =
                        text::limited(path, MultiGzDecoder::new(bytes.as_slice()), TEXT_BYTES_MAX)?;
                }
                let usage_error = |reason: String| Error::usage(format!("{title}: {reason}"));
                let (content, report) = if options.tokens.is_some() {
                    (
                        CorpusContent::Ids(decode_text(bytes).map_err(usage_error)?),
                        DataReport::default(),
                    )
                } else {
                    let file = if TableText::is_binary(&bytes) {
                        rows(&bytes, reader)?
                    } else {
                        records(path, bytes)
                    };
                    let DataFile { records, report, .. } = file.map_err(usage_error)?;
                    (CorpusContent::Records(records), report)
                };
                Ok(Self { title, hash, content, report })
            }
        }
    }

    pub(super) fn has_chats(&self) -> bool {
        matches!(&self.content, CorpusContent::Records(records) if records.iter().any(TextRecord::is_chat))
    }

    pub(super) fn usage_error(&self, what: impl fmt::Display) -> Error {
        Error::usage(format!("{}: {what}", self.title))
    }
}

fn path(options: &LanguageOptions) -> Result<&Path> {
    let missing = || {
        Error::usage(format!(
            "no training data was given: pass --data FILE, or try --data {EXAMPLE_DATA}{STORIES}"
        ))
    };
    options.tokens.as_deref().or(options.data.as_deref()).ok_or_else(missing)
}

fn without_gz_extension(path: &Path) -> &Path {
    path.file_stem()
        .filter(|_| path.extension().is_some_and(|end| end.eq_ignore_ascii_case("gz")))
        .map_or(path, Path::new)
}

/// Reads the examples of a Parquet file or a workbook. The inner error describes a problem with the
/// content.
fn rows(bytes: &[u8], reader: &InputReader) -> Result<std::result::Result<DataFile, String>> {
    Ok(reader.decoder.json_rows(bytes)?.and_then(|rows| {
        let mut file = DataFile::of_rows(&rows.lines).map_err(with_label_hint)?;
        rows.other_sheets
            .iter()
            .for_each(|name| file.report.unread.add(&format!("the sheet {name:?}")));
        Ok(file)
    }))
}

fn records(path: &Path, bytes: Vec<u8>) -> std::result::Result<DataFile, String> {
    let json = |text: &str| DataFile::of_json(text).map_err(|error| error.to_string());
    let start = &bytes[..bytes.len().min(HEADER_BYTES_MAX) & !1];
    let has_header =
        matrixai_tables::plain_text(start).is_ok_and(|start| datafile::is_table(&start));
    match without_gz_extension(path)
        .extension()
        .unwrap_or_default()
        .to_string_lossy()
        .to_lowercase()
        .as_str()
    {
        "csv" | "tsv" | "tab" | "psv" => DataFile::of_table(&bytes).map_err(with_label_hint),
        "jsonl" | "ndjson" | "json" => json(&decode_text(bytes)?),
        "parquet" | "xlsx" | "xls" | "ods" => Err("the content does not match the file's \
                                                   extension: download or export it again"
            .to_owned()),
        // A pipe has no extension, and spreadsheet programs also save tables as .txt.
        _ if has_header => DataFile::of_table(&bytes).map_err(with_label_hint),
        extension => match decode_text(bytes)? {
            text if extension != "txt" && datafile::is_json(&text) => json(&text),
            text => Ok(DataFile::of_prose(&text)),
        },
    }
}

fn with_label_hint(error: TextError) -> String {
    format!("{error}; to predict a column of a table, name it with --label")
}

fn decode_text(bytes: Vec<u8>) -> std::result::Result<String, String> {
    let zeros = bytes.contains(&0);
    match text::utf8(bytes) {
        Ok(text) if !text.contains('\0') => Ok(text),
        Err(reason) if !zeros => Err(reason),
        _ => Err("this is not a text file: save it as .txt, .jsonl, .csv or .parquet".to_owned()),
    }
}

impl LanguageOptions {
    /// Returns the job's default name, which is the data file's name without extensions.
    ///
    /// # Errors
    /// Fails if the options name no data.
    pub fn job_name(&self) -> Result<String> {
        let stem =
            without_gz_extension(path(self)?).file_stem().unwrap_or_default().to_string_lossy();
        Ok(text::job_name(
            stem.trim_start_matches(EXAMPLE_DATA).trim_start_matches(STANDARD_INPUT),
            "text",
        ))
    }
}
