//! Converts each sheet of a workbook (`.xlsx`, `.xls`, `.ods`) into the equivalent CSV, with
//! decimal points.

use crate::{COLUMNS_MAX, TableError, sheet::Sheet};
use calamine::{Data, Ods, Reader, SheetType, Xls, Xlsx};
use std::{fmt::Display, io::Cursor};

/// The maximum size of a workbook in bytes. Its text is several times as large.
const BYTES_MAX: usize = 128 << 20;
/// The magic bytes of `.xlsx` and `.ods` files.
const ZIP: &[u8] = b"PK\x03\x04";
/// The magic bytes of `.xls` files.
const COMPOUND_FILE: &[u8] = b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1";
/// The maximum number of rows in an Excel sheet.
const ROWS_MAX: usize = 1 << 20;

pub(crate) fn is_workbook(bytes: &[u8]) -> bool {
    bytes.starts_with(ZIP) || bytes.starts_with(COMPOUND_FILE)
}

/// Returns the CSV text of each sheet, in order. Each row is on the line of its row number.
pub(crate) fn sheets(bytes: &[u8]) -> Result<Vec<String>, TableError> {
    let limit = BYTES_MAX >> 20;
    if bytes.len() > BYTES_MAX {
        return Err(TableError::general(format!(
            "a workbook may have at most {limit} MiB: save the sheet as CSV"
        )));
    }
    if bytes.starts_with(COMPOUND_FILE) {
        return read_whole_sheets::<Xls<_>>(bytes);
    }
    // OpenDocument prescribes the name of the archive's first file, which follows a header of 30
    // bytes.
    if bytes.get(30..).is_some_and(|name| name.starts_with(b"mimetype")) {
        return read_whole_sheets::<Ods<_>>(bytes);
    }
    read_streaming(bytes)
}

/// Reads an `.xlsx` file cell by cell, since a sparse sheet may have a single cell very far from
/// the rest.
fn read_streaming(bytes: &[u8]) -> Result<Vec<String>, TableError> {
    let mut book = Xlsx::new(Cursor::new(bytes)).map_err(TableError::unreadable)?;
    let mut texts = Vec::new();
    for name in worksheets(book.sheets_metadata()) {
        let mut cells = book.worksheet_cells_reader(&name).map_err(TableError::unreadable)?;
        let mut sheet = Sheet::default();
        while let Some(cell) = cells.next_cell().map_err(TableError::unreadable)? {
            let (row, column) = cell.get_position();
            put(&mut sheet, row as usize, column as usize, &cell.get_value().clone().into())?;
        }
        texts.push(sheet.finish());
    }
    Ok(texts)
}

/// Reads a workbook format for which the calamine library can only load whole sheets.
fn read_whole_sheets<'a, Book: Reader<Cursor<&'a [u8]>, Error: Display>>(
    bytes: &'a [u8],
) -> Result<Vec<String>, TableError> {
    let mut book = Book::new(Cursor::new(bytes)).map_err(TableError::unreadable)?;
    let mut texts = Vec::new();
    for name in worksheets(book.sheets_metadata()) {
        let cells = book.worksheet_range(&name).map_err(TableError::unreadable)?;
        let (top, left) = cells.start().unwrap_or_default();
        let mut sheet = Sheet::default();
        for (row, column, value) in cells.used_cells() {
            put(&mut sheet, top as usize + row, left as usize + column, value)?;
        }
        texts.push(sheet.finish());
    }
    Ok(texts)
}

/// Returns the names of the worksheets, skipping chart sheets.
fn worksheets(all: &[calamine::Sheet]) -> Vec<String> {
    all.iter()
        .filter(|sheet| sheet.typ == SheetType::WorkSheet)
        .map(|sheet| sheet.name.clone())
        .collect()
}

fn put(sheet: &mut Sheet, row: usize, column: usize, value: &Data) -> Result<(), TableError> {
    let value = format_cell(value);
    if value.is_empty() {
        return Ok(());
    }
    if row >= ROWS_MAX || column >= COLUMNS_MAX {
        return Err(TableError::too_large(format_args!(
            "{ROWS_MAX} rows or {COLUMNS_MAX} columns"
        )));
    }
    sheet.put(row, column, &value)
}

/// Formats a cell for CSV, with dates in ISO 8601.
pub(crate) fn format_cell(value: &Data) -> String {
    match value {
        Data::Int(value) => value.to_string(),
        // Without an exponent, these values would be too long for the number parser.
        Data::Float(value) if value.is_normal() && !(1e-30..1e30).contains(&value.abs()) => {
            format!("{value:e}")
        }
        Data::Float(value) => value.to_string(),
        Data::String(text) | Data::DateTimeIso(text) | Data::DurationIso(text) => text.clone(),
        Data::Bool(value) => value.to_string(),
        Data::DateTime(time) if time.is_datetime() => {
            let (year, month, day, hour, minute, second, _) = time.to_ymd_hms_milli();
            format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}")
        }
        Data::DateTime(duration) => duration.as_f64().to_string(),
        Data::Error(_) | Data::Empty => String::new(),
    }
}
