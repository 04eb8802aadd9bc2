//! Converts the rows of a Parquet file or a workbook into JSON objects. Language model examples
//! need the nested lists, records and line breaks within cells that the CSV form drops.

use crate::{TableError, columnar, text::TEXT_BYTES_MAX, workbook};
use calamine::{Data, Reader as _, SheetType};
use parquet::{
    basic::Compression,
    file::reader::{FileReader as _, SerializedFileReader},
    record::{Field, Row},
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::io::Cursor;

/// The key of the object that replaces binary data. Its value is the number of bytes.
pub const BINARY_KEY: &str = "$binary";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct JsonRows {
    /// The rows in JSON Lines format, each on the line of its row number. A sheet's header and
    /// empty rows become empty lines.
    pub lines: String,
    /// The names of a workbook's non-empty sheets that were not read. Only the first non-empty
    /// sheet is read.
    pub other_sheets: Vec<String>,
    /// The number and the cells of a sheet's first non-empty row, which supplies the objects' keys.
    /// A Parquet file has none.
    #[serde(default)]
    pub first_row: Option<(usize, Vec<String>)>,
}

impl JsonRows {
    /// Decodes a file for which [`crate::TableText::is_binary`] holds.
    ///
    /// # Errors
    /// The file is damaged or too large.
    ///
    /// # Panics
    /// Damage can make the libraries panic or exhaust memory, as in [`crate::TableText::of`].
    pub fn of(bytes: &[u8]) -> Result<Self, TableError> {
        let mut rows = Self::default();
        if columnar::is_parquet(bytes) {
            rows.read_parquet(bytes)
        } else {
            rows.read_workbook(bytes)
        }
        .map(|()| rows)
    }

    fn read_parquet(&mut self, bytes: &[u8]) -> Result<(), TableError> {
        let file = SerializedFileReader::new(bytes::Bytes::copy_from_slice(bytes))
            .map_err(TableError::unreadable)?;
        let mut codecs = file
            .metadata()
            .row_groups()
            .iter()
            .flat_map(|group| group.columns())
            .map(|column| column.compression());
        if !codecs.all(|codec| {
            matches!(
                codec,
                Compression::UNCOMPRESSED
                    | Compression::SNAPPY
                    | Compression::GZIP(_)
                    | Compression::ZSTD(_)
            )
        }) {
            return Err(TableError::general(
                "the file's compression is not supported: write it with snappy, zstd or gzip",
            ));
        }
        for row in file.get_row_iter(None).map_err(TableError::unreadable)? {
            let row = row.map_err(TableError::unreadable)?;
            self.push(&object(
                row.get_column_iter().map(|(name, field)| (name.clone(), json(field))),
            ))?;
        }
        Ok(())
    }

    fn read_workbook(&mut self, bytes: &[u8]) -> Result<(), TableError> {
        let mut book = calamine::open_workbook_auto_from_rs(Cursor::new(bytes))
            .map_err(TableError::unreadable)?;
        for sheet in book
            .sheets_metadata()
            .to_vec()
            .into_iter()
            .filter(|sheet| sheet.typ == SheetType::WorkSheet)
        {
            let cells = book.worksheet_range(&sheet.name).map_err(TableError::unreadable)?;
            let is_empty =
                |row: &[Data]| row.iter().all(|cell| workbook::format_cell(cell).is_empty());
            let Some(first) = cells.rows().position(|row| !is_empty(row)) else { continue };
            if !self.lines.is_empty() {
                self.other_sheets.push(sheet.name);
                continue;
            }
            let mut rows = cells.rows().skip(first);
            let names: Vec<String> =
                rows.next().unwrap_or_default().iter().map(workbook::format_cell).collect();
            let header_line = cells.start().map_or(0, |(top, _)| top as usize) + first + 1;
            (0..header_line).try_for_each(|_| self.push(""))?;
            self.first_row = Some((header_line, names.clone()));
            for row in rows {
                let values = names
                    .iter()
                    .cloned()
                    .zip(row.iter().map(|cell| string(&workbook::format_cell(cell))));
                self.push(&if is_empty(row) { String::new() } else { object(values) })?;
            }
        }
        Ok(())
    }

    fn push(&mut self, line: &str) -> Result<(), TableError> {
        if (self.lines.len() + line.len()) as u64 >= TEXT_BYTES_MAX {
            return Err(TableError::too_large(format_args!(
                "{} MiB of text",
                TEXT_BYTES_MAX >> 20
            )));
        }
        self.lines.extend([line, "\n"]);
        Ok(())
    }
}

/// Formats a value as JSON. The text is written directly, because a `Value` may sort the fields
/// of a record.
fn json(field: &Field) -> String {
    match field {
        Field::Null => "null".to_owned(),
        Field::Bool(_)
        | Field::Byte(_)
        | Field::Short(_)
        | Field::Int(_)
        | Field::Long(_)
        | Field::UByte(_)
        | Field::UShort(_)
        | Field::UInt(_)
        | Field::ULong(_) => field.to_string(),
        Field::Float16(number) => float(number.is_finite(), number),
        Field::Float(number) => float(number.is_finite(), number),
        Field::Double(number) => float(number.is_finite(), number),
        Field::Str(text) => string(text),
        Field::Bytes(bytes) => bytes
            .as_utf8()
            .map_or_else(|_| object([(BINARY_KEY.to_owned(), bytes.len().to_string())]), string),
        Field::Decimal(_)
        | Field::Date(_)
        | Field::TimeMillis(_)
        | Field::TimeMicros(_)
        | Field::TimestampMillis(_)
        | Field::TimestampMicros(_) => string(&field.to_string()),
        Field::Group(row) => record(row),
        Field::ListInternal(list) => {
            format!("[{}]", list.elements().iter().map(json).collect::<Vec<_>>().join(","))
        }
        Field::MapInternal(map) => object(map.entries().iter().map(|(key, value)| match key {
            Field::Str(key) => (key.clone(), json(value)),
            key => (key.to_string(), json(value)),
        })),
    }
}

/// Formats a record as JSON. In Parquet, all records of a column share one set of fields, so a null
/// stands for an absent field and is omitted.
fn record(row: &Row) -> String {
    let present = row.get_column_iter().filter(|(_, field)| !matches!(field, Field::Null));
    object(present.map(|(name, field)| (name.clone(), json(field))))
}

/// Formats a float, writing `null` for non-finite values because pandas stores a missing number as
/// NaN.
fn float(is_finite: bool, number: &dyn std::fmt::Debug) -> String {
    if is_finite { format!("{number:?}") } else { "null".to_owned() }
}

fn string(text: &str) -> String {
    Value::from(text).to_string()
}

/// Formats a JSON object from keys and values that are already JSON text.
fn object(entries: impl IntoIterator<Item = (String, String)>) -> String {
    let entries: Vec<String> =
        entries.into_iter().map(|(name, value)| format!("{}:{value}", string(&name))).collect();
    format!("{{{}}}", entries.join(","))
}
