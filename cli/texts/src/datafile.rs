//! Reads files of examples: JSON Lines, JSON lists, delimited tables, and the rows of Parquet files
//! and spreadsheets.

use crate::{
    error::{ExamplePosition, Result, TextError},
    fields::Fields,
    formats::{self, SUPPORTED_FIELDS},
    json::{self, Json},
    messages::{decoded, is_message},
    records::{self, TextRecord},
    report::DataReport,
};
use serde_json::value::RawValue;

const SEPARATORS: [u8; 4] = *b"|\t;,";
/// The keys under which a single object may hold the list of examples.
const LIST_KEYS: &[&str] = &["data", "examples", "train", "rows", "records", "instances"];

/// The examples of a file, with a report on the parts of the file that were not used.
#[derive(Debug, Default)]
pub struct DataFile {
    pub records: Vec<TextRecord>,
    pub report: DataReport,
    /// The field names of the first skipped example, for the error message if all examples are
    /// skipped.
    first_left_out: Option<String>,
}

impl DataFile {
    /// Reads training examples from plain text.
    #[must_use]
    pub fn of_prose(text: &str) -> Self {
        Self { records: records::split_prose(text), ..Self::default() }
    }

    /// Reads a sequence of JSON values or a JSON list of them.
    ///
    /// # Errors
    /// Names the line that is not valid JSON or not an example.
    pub fn of_json(text: &str) -> Result<Self> {
        let (mut file, mut at, mut line, mut counted) = (Self::default(), 0, 1, 0);
        // Inside a JSON list, `listed` counts the items read so far.
        let (mut listed, mut is_first) = (None::<usize>, true);
        loop {
            at = text.len() - text[at..].trim_start_matches([' ', '\t', '\r', '\n', ',']).len();
            line += text[counted..at].matches('\n').count();
            counted = at;
            let rest = &text[at..];
            match (rest.bytes().next(), listed) {
                (None, None) => return file.finish(),
                (None, Some(_)) => {
                    return Err(TextError::new("invalid JSON: the list has no `]`")
                        .at(ExamplePosition::Line(line)));
                }
                (Some(b']'), Some(_)) => (listed, at) = (None, at + 1),
                // A JSON list of chat messages is one training example.
                (Some(b'['), None)
                    if !first_value(&rest[1..]).is_ok_and(|(first, _)| is_message(&first)) =>
                {
                    (listed, at) = (Some(0), at + 1);
                }
                _ => {
                    listed = listed.map(|number| number + 1);
                    let position = listed.map_or(ExamplePosition::Line(line), |number| {
                        ExamplePosition::Item { line, number }
                    });
                    let (value, length) = first_value(rest).map_err(|error| error.at(position))?;
                    at += length;
                    let is_whole_file = is_first && text[at..].trim().is_empty();
                    match is_whole_file.then(|| file.examples_within(&value)).flatten() {
                        Some(examples) => {
                            (1..).zip(&examples).try_for_each(|(number, example)| {
                                file.add(example, ExamplePosition::Item { line, number })
                            })?
                        }
                        None => file.add(&value, position)?,
                    }
                    is_first = false;
                }
            }
        }
    }

    /// Reads the rows of a Parquet file or a spreadsheet, in the format of
    /// [`matrixai_tables::JsonRows`].
    ///
    /// # Errors
    /// Names the row that is not an example.
    pub fn of_rows(lines: &str) -> Result<Self> {
        let mut file = Self::default();
        for (row, line) in (1..).zip(lines.lines()).filter(|(_, line)| !line.is_empty()) {
            file.add_row(
                Json::parse(line).map_err(|error| error.at(ExamplePosition::Row(row)))?,
                ExamplePosition::Row(row),
            )?;
        }
        file.finish()
    }

    /// Reads a table with a header, separated by commas, semicolons, tabs or vertical bars, in any
    /// encoding that spreadsheets save.
    ///
    /// # Errors
    /// Fails if the table lacks the required columns or a row has the wrong number of cells.
    pub fn of_table(bytes: &[u8]) -> Result<Self> {
        let mut file = Self::default();
        for_each_row(bytes, |cells, position| {
            let cells = cells.into_iter().map(|(name, cell)| (name, Json::String(cell)));
            file.add_row(Json::Object(cells.collect()), position)
        })?;
        file.finish()
    }

    /// Adds a table row as an example, first decoding any cell that holds messages as JSON text.
    fn add_row(&mut self, mut row: Json, position: ExamplePosition) -> Result<()> {
        if let Json::Object(cells) = &mut row {
            for (_, cell) in cells.iter_mut().filter(|(_, cell)| cell.as_str().is_some()) {
                let value = decoded(cell);
                if matches!(&*value, Json::List(items) if items.first().is_some_and(is_message)) {
                    *cell = value.into_owned();
                }
            }
        }
        self.add(&row, position)
    }

    fn add(&mut self, example: &Json, position: ExamplePosition) -> Result<()> {
        match formats::passage(example, position, &mut self.report)
            .map_err(|error| error.at(position))?
        {
            Some(passage) => self.records.push(TextRecord { position, passage }),
            None if self.first_left_out.is_none() => {
                self.first_left_out = Fields::of(example).map(|fields| fields.names().to_string());
            }
            None => {}
        }
        Ok(())
    }

    /// Extracts the examples from a file that is a single object: a list under a key such as
    /// `data`, or columns as pandas writes them by default.
    fn examples_within(&mut self, whole: &Json) -> Option<Vec<Json>> {
        let (fields, Json::Object(entries)) = (Fields::of(whole)?, whole) else { return None };
        let holds_examples = |value: &Json| matches!(value, Json::List(items) if items.iter().all(|item| Fields::of(item).is_some() && !is_message(item)));
        if let Some(list) =
            fields.first_non_blank(LIST_KEYS).filter(|list| holds_examples(list.value))
            && let Json::List(examples) = list.take()
        {
            fields.report_unused(None, &mut self.report.unread);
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

    fn finish(self) -> Result<Self> {
        match self.report.left_out.first().filter(|_| self.records.is_empty()) {
            Some((reason, tally)) => {
                let fields = self.first_left_out.filter(|names| !names.is_empty());
                let fields = fields
                    .map(|names| format!(", and the first one has: {names}"))
                    .unwrap_or_default();
                Err(TextError::new(format!(
                    "no example has anything to learn (left out {reason}: {tally}). An example \
                     needs {SUPPORTED_FIELDS}{fields}"
                )))
            }
            None => Ok(self),
        }
    }
}

/// Whether a text begins like a file of training examples in JSON.
#[must_use]
pub fn is_json(text: &str) -> bool {
    let object = text.trim_start_matches(|c: char| c == '[' || c.is_whitespace()).strip_prefix('{');
    object.is_some_and(|rest| rest.trim_start().starts_with('"'))
}

/// Whether the first line of a text is the header of a table with questions and answers.
#[must_use]
pub fn is_table(text: &str) -> bool {
    let header = header(text);
    !is_json(header) && formats::are_chat_columns(header.split(char::from(separator(header))))
}

/// Passes each row of a table with a header to `take`, as the names and texts of its cells. The
/// table may have any separator and encoding that spreadsheets save.
///
/// # Errors
/// Fails if a row has the wrong number of cells, or if `take` fails.
pub fn for_each_row(
    bytes: &[u8],
    mut take: impl FnMut(Vec<(String, String)>, ExamplePosition) -> Result<()>,
) -> Result<()> {
    let mut text = matrixai_tables::plain_text(bytes).map_err(TextError::new)?;
    // Excel's `sep=` line is blanked rather than removed, so that line numbers stay correct.
    if let Some(end) =
        text.find('\n').filter(|end| *end == "sep=;".len() && text.starts_with("sep="))
    {
        text.drain(..end);
    }
    let mut table = csv::ReaderBuilder::new()
        .delimiter(separator(header(&text)))
        .flexible(true)
        .from_reader(text.as_bytes());
    let names: Vec<String> = table
        .headers()
        .map_err(TextError::new)?
        .iter()
        .map(|name| name.trim().to_owned())
        .collect();
    for row in table.records() {
        let row = row.map_err(TextError::new)?;
        let place =
            ExamplePosition::Line(row.position().map_or(0, |position| position.line() as usize));
        if row.iter().all(|cell| cell.trim().is_empty()) {
            continue;
        }
        if row.len() != names.len() {
            let (cells, columns) = (row.len(), names.len());
            let description = format!(
                "this row has {cells} cells, but the table has {columns} columns (is a \
                     quotation mark missing?)"
            );
            return Err(TextError::new(description).at(place));
        }
        take(names.iter().cloned().zip(row.iter().map(str::to_owned)).collect(), place)?;
    }
    Ok(())
}

fn header(text: &str) -> &str {
    text.trim_start().lines().next().unwrap_or_default()
}

/// Detects the separator from the header. A single-column table has none and its commas belong to
/// the text, so the result is then a zero byte, which no text contains.
fn separator(header: &str) -> u8 {
    SEPARATORS
        .into_iter()
        .chain([0])
        .max_by_key(|sign| header.matches(char::from(*sign)).count())
        .unwrap_or(0)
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
