//! The file that a training learns from, read as its name says.

use crate::{
    args::{EXAMPLE_DATA, TrainWishes},
    error::{CliError, Result},
    tablefile, text,
};
use flate2::read::MultiGzDecoder;
use matrixai_protocol::{Hash, sha256};
use matrixai_tables::{TEXT_BYTES_MAX, TableText};
use matrixai_texts::{
    TextFault,
    datafile::{self, DataFile},
    records::{self, TextRecord},
    report::DataReport,
    stories,
};
use std::{fmt, path::Path};

const STORIES: &str = "stories";
const STANDARD_INPUT: &str = "-";
/// The bytes at the start of a file in which the header of a table is looked for.
const HEADER_BYTES_MAX: usize = 4096;

#[derive(Debug)]
pub(super) enum Content {
    Records(Vec<TextRecord>),
    /// The text of `--tokens`.
    Ids(String),
}

#[derive(Debug)]
pub(super) struct Corpus {
    /// What it is, for people.
    pub(super) title: String,
    /// SHA-256 of the file as it lies there.
    pub(super) hash: Hash,
    pub(super) content: Content,
    pub(super) report: DataReport,
}

impl Corpus {
    pub(super) fn read(wishes: &TrainWishes) -> Result<Self> {
        let path = path(wishes)?;
        let title = path.display().to_string();
        match title.strip_prefix(EXAMPLE_DATA).filter(|_| wishes.tokens.is_none()) {
            Some(STORIES) => {
                let text = stories::written(stories::EXAMPLE_BYTES);
                let title = format!("{title}, which a program wrote from a list of words");
                Ok(Self {
                    title,
                    hash: sha256(&[text.as_bytes()]),
                    content: Content::Records(records::of_prose(&text)),
                    report: DataReport::default(),
                })
            }
            Some(_) => Err(CliError::usage(format!("there is no {title}, only {EXAMPLE_DATA}{STORIES}"))),
            None => {
                let mut bytes = match path == Path::new(STANDARD_INPUT) {
                    true => text::limited(path, std::io::stdin().lock(), TEXT_BYTES_MAX)?,
                    false => text::bytes_of(path, TEXT_BYTES_MAX)?,
                };
                let hash = sha256(&[&bytes]);
                if bytes.starts_with(&[0x1f, 0x8b]) {
                    bytes = text::limited(path, MultiGzDecoder::new(bytes.as_slice()), TEXT_BYTES_MAX)?;
                }
                let wrong = |why: String| CliError::usage(format!("{title}: {why}"));
                let (content, report) = if wishes.tokens.is_some() {
                    (Content::Ids(plain(bytes).map_err(wrong)?), DataReport::default())
                } else {
                    let file = if TableText::is_binary(&bytes) { rows(&bytes)? } else { records(path, bytes) };
                    let DataFile { records, report, .. } = file.map_err(wrong)?;
                    (Content::Records(records), report)
                };
                Ok(Self { title, hash, content, report })
            }
        }
    }

    pub(super) fn has_chats(&self) -> bool {
        matches!(&self.content, Content::Records(records) if records.iter().any(TextRecord::is_chat))
    }

    pub(super) fn wrong(&self, what: impl fmt::Display) -> CliError {
        CliError::usage(format!("{}: {what}", self.title))
    }
}

/// What the training is called: its file's name without endings.
pub(super) fn name(wishes: &TrainWishes) -> Result<String> {
    let stem = unpacked(path(wishes)?).file_stem().unwrap_or_default().to_string_lossy();
    Ok(text::job_name(stem.trim_start_matches(EXAMPLE_DATA).trim_start_matches(STANDARD_INPUT), "text"))
}

fn path(wishes: &TrainWishes) -> Result<&Path> {
    let lacking =
        || CliError::usage(format!("say what it shall learn: --data FILE, or try --data {EXAMPLE_DATA}{STORIES}"));
    wishes.tokens.as_deref().or(wishes.data.as_deref()).ok_or_else(lacking)
}

fn unpacked(path: &Path) -> &Path {
    path.file_stem()
        .filter(|_| path.extension().is_some_and(|end| end.eq_ignore_ascii_case("gz")))
        .map_or(path, Path::new)
}

/// The examples of a Parquet file or a workbook, or what is wrong with it.
fn rows(bytes: &[u8]) -> Result<std::result::Result<DataFile, String>> {
    Ok(tablefile::json_rows(bytes)?.and_then(|rows| {
        let mut file = DataFile::of_rows(&rows.lines).map_err(or_table)?;
        rows.other_sheets.iter().for_each(|name| file.report.unread.add(&format!("the sheet {name:?}")));
        Ok(file)
    }))
}

fn records(path: &Path, bytes: Vec<u8>) -> std::result::Result<DataFile, String> {
    let json = |text: &str| DataFile::of_json(text).map_err(|fault| fault.to_string());
    let start = &bytes[..bytes.len().min(HEADER_BYTES_MAX) & !1];
    let has_header = matrixai_tables::plain_text(start).is_ok_and(|start| datafile::is_table(&start));
    match unpacked(path).extension().unwrap_or_default().to_string_lossy().to_lowercase().as_str() {
        "csv" | "tsv" | "tab" | "psv" => DataFile::of_table(&bytes).map_err(or_table),
        "jsonl" | "ndjson" | "json" => json(&plain(bytes)?),
        "parquet" | "xlsx" | "xls" | "ods" => {
            Err("the content does not match the file's extension: download or export it again".to_owned())
        }
        // A pipe has no ending, and spreadsheets save tables as .txt, too.
        _ if has_header => DataFile::of_table(&bytes).map_err(or_table),
        ending => match plain(bytes)? {
            text if ending != "txt" && datafile::is_json(&text) => json(&text),
            text => Ok(DataFile::of_prose(&text)),
        },
    }
}

fn or_table(fault: TextFault) -> String {
    format!("{fault}; to learn a column of a table, name it with --label")
}

fn plain(bytes: Vec<u8>) -> std::result::Result<String, String> {
    let zeros = bytes.contains(&0);
    match text::utf8(bytes) {
        Ok(text) if !text.contains('\0') => Ok(text),
        Err(why) if !zeros => Err(why),
        _ => Err("this is no text: save it as .txt, .jsonl, .csv or .parquet".to_owned()),
    }
}
