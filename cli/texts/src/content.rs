//! Recognises the format of a data file, and splits the file into its examples. Training and batch
//! inference both read their files through this module.

use crate::{
    error::{ExamplePosition, Result, TextError},
    fields::Fields,
    formats,
    json::{self, Json},
    messages::is_message,
    report::DataReport,
    rows::{self, ExampleSink},
    surrogates,
};
use matrixai_tables::JsonRows;
use serde_json::value::RawValue;
use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
};

/// The names of the formats that are not tables.
pub(crate) const TEXT: &str = "text";
const JSON: &str = "JSON";
const JSON_LINES: &str = "JSON Lines";
/// The keys under which a single object may hold the list of examples.
const LIST_KEYS: &[&str] =
    &["data", "examples", "train", "rows", "records", "instances", "items", "prompts", "requests"];

type PositionMap<'a> = &'a dyn Fn(ExamplePosition) -> ExamplePosition;

/// The decoded contents of a data file, by format.
#[derive(Debug, Clone)]
pub enum DataContent {
    /// Text without a structure.
    Text(String),
    /// A sequence of JSON values or a JSON list of them, with LF line endings.
    Json(String),
    /// A delimited table with LF line endings.
    Table(String),
    /// The rows of a Parquet file or a workbook.
    Rows(JsonRows),
    /// Several files with their names, whose examples follow each other.
    Files(Vec<(String, Self)>),
}

impl DataContent {
    /// Recognises the format of a text. The file's lowercase `extension` decides only if the text
    /// does not. `column` is the name of a column that the user has chosen.
    ///
    /// # Errors
    /// Fails if the extension is that of a binary format and the text has no structure.
    pub fn detect(text: String, extension: &str, column: Option<&str>) -> Result<Self> {
        let unix = without_code_fence(with_line_feeds(&text));
        let is_named_json = ["jsonl", "ndjson", "json"].contains(&extension);
        let is_named_table = ["csv", "tsv", "tab", "psv"].contains(&extension);
        // A file that is named as a text may be about JSON, so it must have known fields.
        let is_json = begins_with_examples(&unix) || extension != "txt" && is_json(&unix);
        if is_json || is_named_json && !rows::is_table(&unix, column) {
            Ok(Self::Json(surrogates::replace_lone(&unix).into_owned()))
        } else if is_named_table || rows::is_table(&unix, column) {
            Ok(Self::Table(unix.into_owned()))
        } else if ["parquet", "xlsx", "xls", "ods"].contains(&extension) {
            Err(TextError::new(
                "the content does not match the file's extension: download or export it again",
            ))
        } else {
            Ok(Self::Text(text))
        }
    }

    /// Returns the size of the decoded text.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Text(text) | Self::Json(text) | Self::Table(text) => text.len(),
            Self::Rows(file) => file.lines.len(),
            Self::Files(files) => files.iter().map(|(_, content)| content.bytes()).sum(),
        }
    }

    /// Passes each file to `read`, with the function that adds the file's number to a position.
    pub(crate) fn for_each_file(
        &self,
        report: &mut DataReport,
        read: &mut dyn FnMut(&Self, PositionMap<'_>, &mut DataReport) -> Result<()>,
    ) -> Result<()> {
        let Self::Files(files) = self else { return read(self, &|position| position, report) };
        let mut formats = BTreeSet::new();
        for (number, (name, content)) in (1..).zip(files) {
            read(content, &|position| position.in_file(number), report)
                .map_err(|error| error.in_file(name))?;
            formats.insert(report.format);
        }
        if formats.len() > 1 {
            report.format = "mixed";
        }
        Ok(())
    }

    /// Passes each example to `take`, and records the format in `report`. The examples of a text
    /// are its non-blank lines.
    pub(crate) fn for_each_example(
        &self,
        column: Option<&str>,
        report: &mut DataReport,
        take: ExampleSink<'_>,
    ) -> Result<()> {
        match self {
            Self::Text(text) => {
                report.format = TEXT;
                let text = without_code_fence(with_line_feeds(text));
                let mut lines = (1..).zip(text.lines()).filter(|(_, of)| !of.trim().is_empty());
                lines.try_for_each(|(number, line)| {
                    take(&Json::String(line.to_owned()), ExamplePosition::Line(number), report)
                })
            }
            Self::Json(text) => read_json(text, report, take),
            Self::Table(text) => rows::read_delimited(text, column, report, take),
            Self::Rows(file) => rows::read_binary(file, column, report, take),
            Self::Files(_) => self.for_each_file(report, &mut |content, locate, report| {
                content.for_each_example(column, report, &mut |example, position, report| {
                    take(example, locate(position), report)
                })
            }),
        }
    }
}

/// Whether a text begins like a file of objects in JSON.
pub(crate) fn is_json(text: &str) -> bool {
    let object = text.trim_start_matches(|c: char| c == '[' || c.is_whitespace()).strip_prefix('{');
    object.is_some_and(|rest| rest.trim_start().starts_with('"'))
}

/// Whether a text begins with a JSON object that has known fields, or is a JSON list of strings.
fn begins_with_examples(text: &str) -> bool {
    if !is_json(text) {
        return serde_json::from_str::<Vec<String>>(text).is_ok();
    }
    let start = text.trim_start_matches(|c: char| c == '[' || c.is_whitespace());
    first_value(start).is_ok_and(|(first, length)| {
        let is_known = |fields: Fields<'_>| {
            fields.has(LIST_KEYS) || fields.iter().any(|of| formats::is_example_key(&of.key))
        };
        let rest_of_line = start[length..].lines().next().unwrap_or_default().trim();
        (rest_of_line.is_empty() || rest_of_line.starts_with([',', ']', '{']))
            && (is_message(&first)
                || is_request(&start[..length])
                || Fields::of(&first).is_some_and(is_known))
    })
}

/// Whether a JSON text is a request in OpenAI's batch format.
pub(crate) fn is_request(json: &str) -> bool {
    serde_json::from_str::<BTreeMap<String, &RawValue>>(json).is_ok_and(|fields| {
        fields.get("body").is_some_and(|body| body.get().starts_with('{'))
            && ["custom_id", "method", "url"].iter().any(|name| fields.contains_key(*name))
    })
}

fn with_line_feeds(text: &str) -> Cow<'_, str> {
    if text.contains('\r') {
        text.replace("\r\n", "\n").replace('\r', "\n").into()
    } else {
        text.into()
    }
}

/// Empties the first and the last line if they are the only Markdown code fence, as in a text that
/// was copied from a web page. The other lines keep their numbers.
fn without_code_fence(text: Cow<'_, str>) -> Cow<'_, str> {
    let fenced = text.trim_end().strip_prefix("```").and_then(|rest| rest.strip_suffix("\n```"));
    let inner = fenced.filter(|of| !of.contains("```")).and_then(|of| of.get(of.find('\n')?..));
    inner.map(str::to_owned).map_or(text, Cow::Owned)
}

/// Reads a sequence of JSON values or a JSON list of them.
fn read_json(text: &str, report: &mut DataReport, take: ExampleSink<'_>) -> Result<()> {
    report.format = JSON_LINES;
    let (mut at, mut line, mut counted) = (0, 1, 0);
    // Inside a JSON list, `listed` counts the items read so far.
    let (mut listed, mut is_first) = (None::<usize>, true);
    loop {
        at = text.len() - text[at..].trim_start_matches([' ', '\t', '\r', '\n', ',']).len();
        line += text[counted..at].matches('\n').count();
        counted = at;
        let rest = &text[at..];
        match (rest.bytes().next(), listed) {
            (None, None) => return Ok(()),
            (None, Some(_)) => {
                return Err(TextError::new("invalid JSON: the list has no `]`")
                    .at(ExamplePosition::Line(line)));
            }
            (Some(b']'), Some(_)) => (listed, at) = (None, at + 1),
            // A JSON list of chat messages is one training example.
            (Some(b'['), None)
                if !first_value(&rest[1..]).is_ok_and(|(first, _)| is_message(&first)) =>
            {
                (listed, at, report.format) = (Some(0), at + 1, JSON);
            }
            _ => {
                listed = listed.map(|number| number + 1);
                let position = listed.map_or(ExamplePosition::Line(line), |number| {
                    ExamplePosition::Item { line, number }
                });
                let (value, length) = first_value(rest).map_err(|error| error.at(position))?;
                at += length;
                let is_whole_file = is_first && text[at..].trim().is_empty();
                match is_whole_file.then(|| examples_within(&value, report)).flatten() {
                    Some(examples) => {
                        report.format = JSON;
                        (1..).zip(&examples).try_for_each(|(number, example)| {
                            take(example, ExamplePosition::Item { line, number }, report)
                        })?
                    }
                    None => take(&value, position, report)?,
                }
                is_first = false;
            }
        }
    }
}

/// Extracts the examples from a file that is a single object: a list under a key such as
/// `data`, or columns as pandas writes them by default.
fn examples_within(whole: &Json, report: &mut DataReport) -> Option<Vec<Json>> {
    let (fields, Json::Object(entries)) = (Fields::of(whole)?, whole) else { return None };
    let holds_examples = |value: &Json| matches!(value, Json::List(items) if items.iter().all(|item| Fields::of(item).is_some() && !is_message(item)));
    if let Some(list) = fields.first_non_blank(LIST_KEYS).filter(|list| holds_examples(list.value))
        && let Json::List(examples) = list.take()
    {
        fields.report_unused(None, &mut report.unread);
        return Some(examples.clone());
    }
    let columns: Vec<Vec<&Json>> =
        entries.iter().map(|(_, value)| column(value)).collect::<Option<_>>()?;
    let rows = columns.first()?.len();
    let row = |row: usize| {
        Json::Object(
            entries
                .iter()
                .zip(&columns)
                .map(|((name, _), cells)| (name.clone(), cells[row].clone()))
                .collect(),
        )
    };
    columns.iter().all(|cells| cells.len() == rows).then(|| (0..rows).map(row).collect())
}

/// Parses the JSON value at the start of the text, and returns it with its length in bytes.
fn first_value(text: &str) -> Result<(Json, usize)> {
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<&RawValue>();
    let raw = values.next().ok_or_else(|| TextError::new("invalid JSON: the file ends early"))?;
    Ok((Json::of_raw(raw.map_err(|error| json::syntax_error(&error))?, 0)?, values.byte_offset()))
}

/// Returns the cells of a column, which is a list or an object whose keys are row numbers. A list
/// of objects holds messages or content parts instead.
fn column(value: &Json) -> Option<Vec<&Json>> {
    match value {
        Json::List(cells) if !cells.iter().any(|cell| matches!(cell, Json::Object(_))) => {
            let is_pair = |cell: &Json| matches!(cell, Json::List(items) if items.iter().all(|item| item.as_str().is_some()));
            (!cells.iter().all(is_pair)).then(|| cells.iter().collect())
        }
        Json::Object(cells)
            if !cells.is_empty() && cells.iter().all(|(row, _)| row.parse::<u64>().is_ok()) =>
        {
            Some(cells.iter().map(|(_, cell)| cell).collect())
        }
        _ => None,
    }
}
