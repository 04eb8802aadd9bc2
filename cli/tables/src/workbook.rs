//! Workbooks (`.xlsx`, `.xls`, `.ods`), sheet by sheet as the CSV that they would be saved as, with points before fractions.

use crate::{COLUMNS_MAX, TableFault, sheet::Sheet};
use calamine::{Data, Ods, Reader, SheetType, Xls, Xlsx};
use std::{fmt::Display, io::Cursor};

/// Largest workbook, bytes: its text is several times as long.
const BYTES_MAX: usize = 128 << 20;
/// How `.xlsx` and `.ods` begin.
const ZIP: &[u8] = b"PK\x03\x04";
/// How `.xls` begins.
const COMPOUND_FILE: &[u8] = b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1";
/// Excel has no more rows.
const ROWS_MAX: usize = 1 << 20;

pub(crate) fn is_one(bytes: &[u8]) -> bool {
    bytes.starts_with(ZIP) || bytes.starts_with(COMPOUND_FILE)
}

/// The text of each sheet in their order. A row stands on the line of its number.
pub(crate) fn sheets(bytes: &[u8]) -> Result<Vec<String>, TableFault> {
    let most = BYTES_MAX >> 20;
    if bytes.len() > BYTES_MAX {
        return Err(TableFault::whole(format!(
            "a workbook of more than {most} MiB is not taken: save the sheet as CSV"
        )));
    }
    if bytes.starts_with(COMPOUND_FILE) {
        return loaded::<Xls<_>>(bytes);
    }
    // OpenDocument prescribes the name of the archive's first file, which follows a header of 30 bytes.
    if bytes.get(30..).is_some_and(|name| name.starts_with(b"mimetype")) {
        return loaded::<Ods<_>>(bytes);
    }
    streamed(bytes)
}

/// Cell by cell, since a sheet may have one far out and nothing between.
fn streamed(bytes: &[u8]) -> Result<Vec<String>, TableFault> {
    let mut book = Xlsx::new(Cursor::new(bytes)).map_err(TableFault::unreadable)?;
    let mut texts = Vec::new();
    for name in worksheets(book.sheets_metadata()) {
        let mut cells = book.worksheet_cells_reader(&name).map_err(TableFault::unreadable)?;
        let mut sheet = Sheet::default();
        while let Some(cell) = cells.next_cell().map_err(TableFault::unreadable)? {
            let (row, column) = cell.get_position();
            put(&mut sheet, row as usize, column as usize, &cell.get_value().clone().into())?;
        }
        texts.push(sheet.finish());
    }
    Ok(texts)
}

/// The formats of which calamine reads only whole sheets.
fn loaded<'a, Book: Reader<Cursor<&'a [u8]>, Error: Display>>(bytes: &'a [u8]) -> Result<Vec<String>, TableFault> {
    let mut book = Book::new(Cursor::new(bytes)).map_err(TableFault::unreadable)?;
    let mut texts = Vec::new();
    for name in worksheets(book.sheets_metadata()) {
        let cells = book.worksheet_range(&name).map_err(TableFault::unreadable)?;
        let (top, left) = cells.start().unwrap_or_default();
        let mut sheet = Sheet::default();
        for (row, column, value) in cells.used_cells() {
            put(&mut sheet, top as usize + row, left as usize + column, value)?;
        }
        texts.push(sheet.finish());
    }
    Ok(texts)
}

/// Names of the sheets that have cells, as those of charts have not.
fn worksheets(all: &[calamine::Sheet]) -> Vec<String> {
    all.iter().filter(|sheet| sheet.typ == SheetType::WorkSheet).map(|sheet| sheet.name.clone()).collect()
}

fn put(sheet: &mut Sheet, row: usize, column: usize, value: &Data) -> Result<(), TableFault> {
    let value = written(value);
    if value.is_empty() {
        return Ok(());
    }
    if row >= ROWS_MAX || column >= COLUMNS_MAX {
        return Err(TableFault::too_large(format_args!("{ROWS_MAX} rows or {COLUMNS_MAX} columns")));
    }
    sheet.put(row, column, &value)
}

/// A cell as a CSV file has it; dates as ISO has them.
pub(crate) fn written(value: &Data) -> String {
    match value {
        Data::Int(value) => value.to_string(),
        // Written out, these would have more digits than a number may have.
        Data::Float(value) if value.is_normal() && !(1e-30..1e30).contains(&value.abs()) => format!("{value:e}"),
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
