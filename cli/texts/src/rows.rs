//! Turns the rows of delimited tables, workbooks and Parquet files into JSON objects.

use crate::{
    error::{ExamplePosition, Result, TextError, quoted},
    fields::normalise_key,
    formats,
    header::{self, NamedHeader, SAMPLE_ROWS, TableRow},
    json::Json,
    messages::{self, decoded, is_message},
    report::DataReport,
};
use matrixai_tables::JsonRows;

/// A function that receives each example of a file.
pub(crate) type ExampleSink<'a> =
    &'a mut dyn FnMut(&Json, ExamplePosition, &mut DataReport) -> Result<()>;

/// The separator of a single column, whose commas belong to its text. No text contains this byte.
const NO_SEPARATOR: u8 = 0;
/// The name of the format that spreadsheets write where the comma is the decimal sign.
pub const SEMICOLONS: &str = "CSV with semicolons";
/// The separators in ascending order of preference, with the names of their formats.
const SEPARATORS: [(u8, &str); 5] = [
    (b'|', "CSV with vertical bars"),
    (b'\t', "TSV"),
    (b';', SEMICOLONS),
    (b',', "CSV"),
    (NO_SEPARATOR, "CSV with one column"),
];

/// The first rows of a text, as one separator splits them.
struct Sample {
    separator: u8,
    format: &'static str,
    rows: Vec<TableRow>,
}

/// Whether a text is a table of examples, although its file's name does not say so.
pub(crate) fn is_table(text: &str, column: Option<&str>) -> bool {
    named_header(&samples(text), column).is_some_and(|(Sample { rows, .. }, found)| {
        let (header, below) = (&rows[found.index], &rows[found.index + 1..]);
        let alike = below.iter().filter(|row| row.cells.len() == header.cells.len()).count();
        let is_regular = 2 * alike > below.len() && !header.is_spaced();
        column.is_some()
            || header.cells.len() > 1 && (is_regular || found.index == 0 && found.known > 1)
    })
}

/// Returns the separator of a table whose first line is its header.
pub(crate) fn leading_header(text: &str) -> Option<u8> {
    let samples = samples(text);
    let named = named_header(&samples, None).map(|(sample, found)| (sample, found.index));
    named
        .or_else(|| shaped_header(&samples))
        .filter(|(sample, index)| sample.rows[*index].number == 1)
        .map(|(sample, _)| sample.separator)
}

/// Reads a table that is separated by commas, semicolons, tabs or vertical bars.
pub(crate) fn read_delimited(
    text: &str,
    column: Option<&str>,
    report: &mut DataReport,
    take: ExampleSink<'_>,
) -> Result<()> {
    let samples = samples(text);
    let [.., single_column] = &samples;
    let named = named_header(&samples, column).or_else(|| named_header(&samples, None));
    let shaped = || shaped_header(&samples);
    let (sample, header) = match named.map(|(of, found)| (of, found.index)).or_else(shaped) {
        Some((sample, index)) => (sample, Some(index)),
        None => (single_column, header::of_single_column(&single_column.rows)),
    };
    report.format = sample.format;
    read_rows(split(text, sample.separator), header, ExamplePosition::Line, report, take)
}

/// Reads the rows of a Parquet file or a workbook.
pub(crate) fn read_binary(
    file: &JsonRows,
    column: Option<&str>,
    report: &mut DataReport,
    take: ExampleSink<'_>,
) -> Result<()> {
    let lines = (1..).zip(file.lines.lines()).filter(|(_, line)| !line.is_empty());
    let objects = lines.map(|(number, line)| match Json::parse(line) {
        Ok(Json::Object(cells)) => Ok((number, cells)),
        Ok(_) => Err(TextError::new("the row has no columns").at(ExamplePosition::Row(number))),
        Err(error) => Err(error.at(ExamplePosition::Row(number))),
    });
    let Some((number, cells)) = file.first_row.clone() else {
        report.format = "Parquet";
        for object in objects {
            let (number, cells) = object?;
            take(&example(cells), ExamplePosition::Row(number), report)?;
        }
        return Ok(());
    };
    // The decoder names the cells after a sheet's first row, which may be a title.
    let mut rows = vec![TableRow { number, cells, follows_gap: false }];
    for object in objects {
        let (number, cells) = object?;
        let cells = cells.iter().map(|(_, cell)| cell.as_str().unwrap_or_default().to_owned());
        let follows_gap = rows.last().is_some_and(|last| last.number + 1 < number);
        rows.push(TableRow { number, cells: cells.collect(), follows_gap });
    }
    rows.retain(|row| !is_blank(&row.cells));
    let sample = &rows[..rows.len().min(SAMPLE_ROWS)];
    let named = header::by_names(sample, column).or_else(|| header::by_names(sample, None));
    let header = (named.map(|found| found.index).or_else(|| header::by_shape(sample)))
        .or_else(|| header::of_single_column(sample));
    report.format = "workbook";
    read_rows(rows.into_iter().map(Ok), header, ExamplePosition::Row, report, take)?;
    file.other_sheets.iter().for_each(|name| report.unread.add(&format!("the sheet {name:?}")));
    Ok(())
}

/// Passes on the rows below the one with the index `header`. Without a header, the table has one
/// column, and each row becomes a string.
fn read_rows(
    mut rows: impl Iterator<Item = Result<TableRow>>,
    header: Option<usize>,
    position: fn(usize) -> ExamplePosition,
    report: &mut DataReport,
    take: ExampleSink<'_>,
) -> Result<()> {
    let Some(index) = header else {
        for row in rows {
            let TableRow { number, cells, .. } = row?;
            report.note("The first row names no known column, so it is read as a prompt.");
            take(&Json::String(cells.join(" ")), position(number), report)?;
        }
        return Ok(());
    };
    let Some(header) = rows.nth(index).transpose()? else { return Ok(()) };
    let names: Vec<&str> = header.cells.iter().map(|name| name.trim()).collect();
    let place = position(header.number);
    if index > 0 {
        report.note(&format!("The text above the header in {place} is not read."));
    }
    for row in rows {
        let TableRow { number, cells, .. } = row?;
        // Spreadsheets write separators for empty cells at the end of some rows and not of others.
        let shared = cells.len().min(names.len());
        if !is_blank(&cells[shared..]) || !is_blank(&header.cells[shared..]) {
            let (cells, columns) = (cells.len(), names.len());
            return Err(TextError::new(format!(
                "this row has {cells} cells, but the table has {columns} columns (is a quotation \
                 mark missing?)"
            ))
            .at(position(number)));
        }
        if names.len() > 1 && cells == header.cells {
            let first = quoted(names[0]);
            report.note(&format!("Rows that repeat the header ({first}, …) are not read."));
            continue;
        }
        let cells = names.iter().zip(cells).map(|(name, of)| ((*name).into(), Json::String(of)));
        take(&example(cells.collect()), position(number), report)?;
    }
    Ok(())
}

/// Returns a row as an example, after decoding any cell that holds messages as text.
fn example(mut cells: Vec<(String, Json)>) -> Json {
    for (name, cell) in cells.iter_mut().filter(|(_, cell)| cell.as_str().is_some()) {
        let value = decoded(cell);
        if matches!(&*value, Json::List(items) if items.first().is_some_and(is_message))
            || messages::in_object(&value).is_some() && formats::is_prompt_key(&normalise_key(name))
        {
            *cell = value.into_owned();
        }
    }
    Json::Object(cells)
}

fn samples(text: &str) -> [Sample; 5] {
    SEPARATORS.map(|(separator, format)| {
        let rows = split(text, separator).map_while(Result::ok).take(SAMPLE_ROWS).collect();
        Sample { separator, format, rows }
    })
}

/// Returns the best header with known names under any separator.
fn named_header<'a>(
    samples: &'a [Sample],
    column: Option<&str>,
) -> Option<(&'a Sample, NamedHeader)> {
    let found = samples.iter().filter_map(|of| Some((of, header::by_names(&of.rows, column)?)));
    found.max_by_key(|(sample, found)| (found.score, sample.rows[found.index].cells.len()))
}

/// Returns the widest header that any separator gives to a table with unknown names.
fn shaped_header(samples: &[Sample]) -> Option<(&Sample, usize)> {
    let found = samples.iter().filter_map(|of| Some((of, header::by_shape(&of.rows)?)));
    found.max_by_key(|(sample, index)| sample.rows[*index].cells.len())
}

/// Splits a text with LF line endings into its non-blank rows.
fn split(text: &str, separator: u8) -> impl Iterator<Item = Result<TableRow>> {
    // Excel's `sep=` line is emptied rather than removed, so that line numbers stay correct.
    let hint = text.find('\n').filter(|end| *end == "sep=;".len() && text.starts_with("sep="));
    let bytes = &text.as_bytes()[hint.unwrap_or(0)..];
    let mut reader = csv::ReaderBuilder::new();
    reader.delimiter(separator).has_headers(false).flexible(true);
    let mut follows_blank_row = false;
    reader.from_reader(bytes).into_records().filter_map(move |record| {
        let record = match record {
            Ok(record) => record,
            Err(error) => return Some(Err(TextError::new(error))),
        };
        // A record's position is that of the empty lines before it.
        let (start, line) = record.position().map_or((0, 1), |at| (at.byte(), at.line()));
        let empty_lines = bytes[start as usize..].iter().take_while(|of| **of == b'\n').count();
        if record.as_slice().contains('\n')
            && has_unclosed_quote(&bytes[start as usize + empty_lines..], separator)
        {
            let error = TextError::new(
                "a cell begins with a quotation mark that is never closed, so it would swallow the \
                 following rows",
            );
            return Some(Err(error.at(ExamplePosition::Line(line as usize + empty_lines))));
        }
        let cells: Vec<String> = record.iter().map(str::to_owned).collect();
        let follows_gap = follows_blank_row || empty_lines > 0;
        follows_blank_row = is_blank(&cells);
        let row = TableRow { number: line as usize + empty_lines, cells, follows_gap };
        (!follows_blank_row).then_some(Ok(row))
    })
}

/// Whether the first row of `text` has a quoted cell that spans lines without ending as RFC 4180
/// requires. The CSV reader accepts such a cell, and merges the following rows into it.
fn has_unclosed_quote(mut text: &[u8], separator: u8) -> bool {
    let ends_cell = |byte: &u8| *byte == separator || *byte == b'\n';
    loop {
        if let [b'"', rest @ ..] = text {
            let mut length = 0;
            loop {
                match &rest[length..] {
                    [] => return true,
                    [b'"', b'"', ..] => length += 2,
                    [b'"', ..] => break,
                    _ => length += 1,
                }
            }
            text = &rest[length + 1..];
            let next = text.iter().find(|byte| **byte != b' ');
            if rest[..length].contains(&b'\n') && !next.is_none_or(ends_cell) {
                return true;
            }
        }
        match text.iter().position(ends_cell) {
            Some(end) if text[end] == separator => text = &text[end + 1..],
            Some(_) | None => return false,
        }
    }
}

fn is_blank(cells: &[String]) -> bool {
    cells.iter().all(|cell| cell.trim().is_empty())
}
