//! Reads files of examples: JSON Lines, JSON lists, delimited tables, and the rows of Parquet files and spreadsheets.

use crate::{
    fault::{ExamplePosition, Result, TextFault},
    fields::Fields,
    forms::{self, FORMS},
    json::{self, Json},
    messages::{decoded, is_message},
    records::{self, TextRecord},
    report::DataReport,
};
use serde_json::value::RawValue;

const SEPARATORS: [u8; 4] = *b"|\t;,";
/// The keys under which a single object may hold the list of examples.
const LIST_KEYS: &[&str] = &["data", "examples", "train", "rows", "records", "instances"];

/// The examples of a file, and the parts of the file that are not among them.
#[derive(Debug, Default)]
pub struct DataFile {
    pub records: Vec<TextRecord>,
    pub report: DataReport,
    /// The fields of the first example that was left out, for the error if all are.
    first_left_out: Option<String>,
}

impl DataFile {
    /// Reads running text.
    #[must_use]
    pub fn of_prose(text: &str) -> Self {
        Self { records: records::of_prose(text), ..Self::default() }
    }

    /// Reads JSON values that follow each other or stand in a list.
    ///
    /// # Errors
    /// Names the line that is not JSON or not an example.
    pub fn of_json(text: &str) -> Result<Self> {
        let (mut file, mut at, mut line, mut counted) = (Self::default(), 0, 1, 0);
        // Inside a list, this counts its items so far.
        let (mut listed, mut is_first) = (None::<usize>, true);
        loop {
            at = text.len() - text[at..].trim_start_matches([' ', '\t', '\r', '\n', ',']).len();
            line += text[counted..at].matches('\n').count();
            counted = at;
            let rest = &text[at..];
            match (rest.bytes().next(), listed) {
                (None, None) => return file.finish(),
                (None, Some(_)) => {
                    return Err(TextFault::new("no JSON: the list has no `]`").at(ExamplePosition::Line(line)));
                }
                (Some(b']'), Some(_)) => (listed, at) = (None, at + 1),
                // A list of messages is one example.
                (Some(b'['), None) if !first_value(&rest[1..]).is_ok_and(|(first, _)| is_message(&first)) => {
                    (listed, at) = (Some(0), at + 1);
                }
                _ => {
                    listed = listed.map(|number| number + 1);
                    let place =
                        listed.map_or(ExamplePosition::Line(line), |number| ExamplePosition::Item { line, number });
                    let (value, length) = first_value(rest).map_err(|fault| fault.at(place))?;
                    at += length;
                    let is_whole_file = is_first && text[at..].trim().is_empty();
                    match is_whole_file.then(|| file.examples_within(&value)).flatten() {
                        Some(examples) => (1..).zip(&examples).try_for_each(|(number, example)| {
                            file.add(example, ExamplePosition::Item { line, number })
                        })?,
                        None => file.add(&value, place)?,
                    }
                    is_first = false;
                }
            }
        }
    }

    /// Reads the rows of a Parquet file or a spreadsheet, as [`matrixai_tables::JsonRows`] has them.
    ///
    /// # Errors
    /// Names the row that is not an example.
    pub fn of_rows(lines: &str) -> Result<Self> {
        let mut file = Self::default();
        for (row, line) in (1..).zip(lines.lines()).filter(|(_, line)| !line.is_empty()) {
            file.add_row(
                Json::parse(line).map_err(|fault| fault.at(ExamplePosition::Row(row)))?,
                ExamplePosition::Row(row),
            )?;
        }
        file.finish()
    }

    /// Reads a table with a header, separated by commas, semicolons, tabs or bars, in any encoding that spreadsheets save.
    ///
    /// # Errors
    /// The table lacks the columns, or a row has another number of cells.
    pub fn of_table(bytes: &[u8]) -> Result<Self> {
        let mut text = matrixai_tables::plain_text(bytes).map_err(TextFault::new)?;
        // Excel's hint at the separator is blanked, and not removed, so that the lines keep their numbers.
        if let Some(end) = text.find('\n').filter(|end| *end == "sep=;".len() && text.starts_with("sep=")) {
            text.drain(..end);
        }
        let mut table =
            csv::ReaderBuilder::new().delimiter(separator(header(&text))).flexible(true).from_reader(text.as_bytes());
        let names: Vec<String> =
            table.headers().map_err(TextFault::new)?.iter().map(|name| name.trim().to_owned()).collect();
        let mut file = Self::default();
        for row in table.records() {
            let row = row.map_err(TextFault::new)?;
            let place = ExamplePosition::Line(row.position().map_or(0, |position| position.line() as usize));
            if row.iter().all(|cell| cell.trim().is_empty()) {
                continue;
            }
            if row.len() != names.len() {
                let (cells, columns) = (row.len(), names.len());
                let what = format!(
                    "this row has {cells} cells, and the table {columns} columns (is a quotation mark missing?)"
                );
                return Err(TextFault::new(what).at(place));
            }
            let cells = row.iter().map(|cell| Json::String(cell.to_owned()));
            file.add_row(Json::Object(names.iter().cloned().zip(cells).collect()), place)?;
        }
        file.finish()
    }

    /// A cell can hold messages only as JSON text.
    fn add_row(&mut self, mut row: Json, place: ExamplePosition) -> Result<()> {
        if let Json::Object(cells) = &mut row {
            for (_, cell) in cells.iter_mut().filter(|(_, cell)| cell.as_str().is_some()) {
                let value = decoded(cell);
                if matches!(&*value, Json::List(items) if items.first().is_some_and(is_message)) {
                    *cell = value.into_owned();
                }
            }
        }
        self.add(&row, place)
    }

    fn add(&mut self, example: &Json, place: ExamplePosition) -> Result<()> {
        match forms::passage(example, place, &mut self.report).map_err(|fault| fault.at(place))? {
            Some(passage) => self.records.push(TextRecord { place, passage }),
            None if self.first_left_out.is_none() => {
                self.first_left_out = Fields::of(example).map(|fields| fields.names().to_string());
            }
            None => {}
        }
        Ok(())
    }

    /// The examples in a file that is a single object: a list under a key such as `data`, or columns as pandas writes them by default.
    fn examples_within(&mut self, whole: &Json) -> Option<Vec<Json>> {
        let (fields, Json::Object(entries)) = (Fields::of(whole)?, whole) else { return None };
        let holds_examples = |value: &Json| matches!(value, Json::List(items) if items.iter().all(|item| Fields::of(item).is_some() && !is_message(item)));
        if let Some(list) = fields.filled(LIST_KEYS).filter(|list| holds_examples(list.value))
            && let Json::List(examples) = list.take()
        {
            fields.report_unused(None, &mut self.report.unread);
            return Some(examples.clone());
        }
        let columns: Vec<Vec<&Json>> = entries.iter().map(|(_, value)| column(value)).collect::<Option<_>>()?;
        let rows = columns.first()?.len();
        let row = |row: usize| {
            Json::Object(
                entries.iter().zip(&columns).map(|((name, _), cells)| (name.clone(), cells[row].clone())).collect(),
            )
        };
        columns.iter().all(|cells| cells.len() == rows).then(|| (0..rows).map(row).collect())
    }

    fn finish(self) -> Result<Self> {
        match self.report.left_out.first().filter(|_| self.records.is_empty()) {
            Some((reason, tally)) => {
                let fields = self.first_left_out.filter(|names| !names.is_empty());
                let fields = fields.map(|names| format!(", and the first one has: {names}")).unwrap_or_default();
                Err(TextFault::new(format!(
                    "no example has anything to learn (left out {reason}: {tally}). An example needs {FORMS}{fields}"
                )))
            }
            None => Ok(self),
        }
    }
}

/// Whether a text begins like JSON examples.
#[must_use]
pub fn is_json(text: &str) -> bool {
    let object = text.trim_start_matches(|c: char| c == '[' || c.is_whitespace()).strip_prefix('{');
    object.is_some_and(|rest| rest.trim_start().starts_with('"'))
}

/// Whether the first line of a text is the header of a table with questions and answers.
#[must_use]
pub fn is_table(text: &str) -> bool {
    let header = header(text);
    !is_json(header) && forms::are_chat_columns(header.split(char::from(separator(header))))
}

fn header(text: &str) -> &str {
    text.trim_start().lines().next().unwrap_or_default()
}

/// A table of one column has no separator. Its commas belong to the text, so the result is a zero, which no text contains.
fn separator(header: &str) -> u8 {
    SEPARATORS.into_iter().chain([0]).max_by_key(|sign| header.matches(char::from(*sign)).count()).unwrap_or(0)
}

/// The JSON value at the start of the text, and its length in bytes.
fn first_value(text: &str) -> Result<(Json, usize)> {
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<&RawValue>();
    let raw = values.next().ok_or_else(|| TextFault::new("no JSON: the file ends early"))?;
    Ok((Json::of_raw(raw.map_err(|error| json::syntax(&error))?, 0)?, values.byte_offset()))
}

/// The cells of a column: a list, or an object whose keys are row numbers. A list of objects is messages or parts instead.
fn column(value: &Json) -> Option<Vec<&Json>> {
    match value {
        Json::List(cells) if !cells.iter().any(|cell| matches!(cell, Json::Object(_))) => {
            let is_pair =
                |cell: &Json| matches!(cell, Json::List(items) if items.iter().all(|item| item.as_str().is_some()));
            (!cells.iter().all(is_pair)).then(|| cells.iter().collect())
        }
        Json::Object(cells) if !cells.is_empty() && cells.iter().all(|(row, _)| row.parse::<u64>().is_ok()) => {
            Some(cells.iter().map(|(_, cell)| cell).collect())
        }
        _ => None,
    }
}
