//! The file that a training learns from, read as its name says.

use crate::{
    args::{EXAMPLE_DATA, TrainWishes},
    error::{CliError, Result},
    text,
};
use flate2::read::MultiGzDecoder;
use matrixai_protocol::{Hash, sha256};
use matrixai_tables::TEXT_BYTES_MAX;
use matrixai_texts::{
    records::{self, TextRecord},
    stories,
};
use std::{fmt, path::Path};

const STORIES: &str = "stories";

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
                })
            }
            Some(_) => Err(CliError::usage(format!("there is no {title}, only {EXAMPLE_DATA}{STORIES}"))),
            None => {
                let mut bytes = text::bytes_of(path, TEXT_BYTES_MAX)?;
                let hash = sha256(&[&bytes]);
                if bytes.starts_with(&[0x1f, 0x8b]) {
                    bytes = text::limited(path, MultiGzDecoder::new(bytes.as_slice()), TEXT_BYTES_MAX)?;
                }
                let content =
                    if wishes.tokens.is_some() { plain(bytes).map(Content::Ids) } else { records(path, bytes) };
                Ok(Self { content: content.map_err(|why| CliError::usage(format!("{title}: {why}")))?, title, hash })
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
    Ok(text::job_name(stem.trim_start_matches(EXAMPLE_DATA), "text"))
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

fn records(path: &Path, bytes: Vec<u8>) -> std::result::Result<Content, String> {
    let records = match unpacked(path).extension().unwrap_or_default().to_string_lossy().to_lowercase().as_str() {
        "csv" | "tsv" => {
            let or_table = |fault| format!("{fault}; to learn a column of a table, name it with --label");
            return records::of_table(&bytes).map(Content::Records).map_err(or_table);
        }
        "jsonl" | "ndjson" | "json" => records::of_json(&plain(bytes)?),
        ending => match plain(bytes)? {
            // A pipe has no ending.
            text if ending != "txt" && text.starts_with("{\"") => records::of_json(&text),
            text => Ok(records::of_prose(&text)),
        },
    };
    records.map(Content::Records).map_err(|fault| fault.to_string())
}

fn plain(bytes: Vec<u8>) -> std::result::Result<String, String> {
    let zeros = bytes.contains(&0);
    match text::utf8(bytes) {
        Ok(text) if !text.contains('\0') => Ok(text),
        Err(why) if !zeros => Err(why),
        _ => Err("this is no text: save it as .txt, .jsonl or .csv".to_owned()),
    }
}
