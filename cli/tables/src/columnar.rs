//! Converts a Parquet file into the CSV that its writer would have produced for the same table.

mod notation;

use crate::{CELLS_MAX, COLUMNS_MAX, ExcludedColumn, TableError, sheet::Sheet, text::normalise};
use notation::Notation;
use parquet::{
    basic::Compression,
    column::reader::{ColumnReader, ColumnReaderImpl},
    data_type::DataType,
    errors::ParquetError,
    file::{
        metadata::FileMetaData,
        reader::{FileReader as _, RowGroupReader, SerializedFileReader},
    },
};
use serde_json::Value;

/// The number of rows decoded at once. With the maximum number of columns, a batch takes a few
/// hundred megabytes.
const BATCH_ROWS: usize = 512;
/// The column name prefix that pandas gives to an unnamed index.
const UNNAMED_INDEX: &str = "__index_level_";

/// A Parquet column of scalar values.
struct Column {
    /// The column's index among the leaves of the file's schema.
    leaf: usize,
    name: String,
    notation: Notation,
}

/// Whether the bytes are a Parquet file. A CSV may also start with a column called PAR1, but it has
/// no zero bytes.
pub(crate) fn is_parquet(bytes: &[u8]) -> bool {
    bytes.starts_with(b"PAR1") && bytes.contains(&0)
}

/// Returns the header and all rows as CSV. Columns that CSV cannot represent are added to
/// `left_out`.
pub(crate) fn to_csv(
    bytes: &[u8],
    left_out: &mut Vec<ExcludedColumn>,
) -> Result<String, TableError> {
    let file = SerializedFileReader::new(bytes::Bytes::copy_from_slice(bytes))
        .map_err(TableError::unreadable)?;
    let columns = columns(file.metadata().file_metadata(), left_out);
    if columns.is_empty() {
        return Err(TableError::general(
            "no column holds single numbers, texts or dates: flatten the table",
        ));
    }
    let rows = file.metadata().row_groups().iter().map(|group| group.num_rows() as usize);
    if columns.len() > COLUMNS_MAX
        || rows.fold(0, usize::saturating_add) > CELLS_MAX / columns.len()
    {
        return Err(TableError::too_large(format_args!(
            "{COLUMNS_MAX} columns or {CELLS_MAX} cells"
        )));
    }
    let mut sheet = Sheet::default();
    for (index, column) in columns.iter().enumerate() {
        sheet.put(
            0,
            index,
            if column.name.starts_with(UNNAMED_INDEX) { "" } else { &column.name },
        )?;
    }
    let mut row = 1;
    for group in 0..file.num_row_groups() {
        let group = file.get_row_group(group).map_err(TableError::unreadable)?;
        row += write_group(&*group, &columns, row, &mut sheet)?;
    }
    Ok(sheet.finish())
}

fn columns(file: &FileMetaData, left_out: &mut Vec<ExcludedColumn>) -> Vec<Column> {
    let pandas = file.key_value_metadata().into_iter().flatten().find(|pair| pair.key == "pandas");
    let pandas: Option<Value> =
        pandas.and_then(|pair| serde_json::from_str(pair.value.as_ref()?).ok());
    let schema = file.schema_descr();
    let mut columns = Vec::new();
    for (leaf, descriptor) in schema.columns().iter().enumerate() {
        let root = schema.get_column_root(leaf);
        let notation = if root.is_group() || descriptor.max_rep_level() > 0 {
            Err("it holds lists or records")
        } else {
            Notation::of(descriptor, pandas.is_some())
                .ok_or("it holds neither numbers, texts nor dates")
        };
        match notation {
            Ok(notation) => columns.push(Column { leaf, name: root.name().to_owned(), notation }),
            Err(reason) => left_out.push(ExcludedColumn {
                column: normalise(root.name()).into_owned(),
                why: reason.to_owned(),
            }),
        }
    }
    // A record has one leaf per field, so it may have been listed several times.
    left_out.dedup();
    // pandas stores its index last, where `label = "last"` would find it, and writes it first in a
    // CSV.
    if let Some(index) = pandas.as_ref().and_then(|pandas| pandas["index_columns"].as_array()) {
        columns.sort_by_key(|column| !index.iter().any(|name| *name == column.name));
    }
    columns
}

/// Writes the rows of a row group, starting at row `first`, and returns their number.
fn write_group(
    group: &dyn RowGroupReader,
    columns: &[Column],
    first: usize,
    sheet: &mut Sheet,
) -> Result<usize, TableError> {
    let mut readers = Vec::new();
    for column in columns {
        let codec = group.metadata().column(column.leaf).compression();
        if !matches!(
            codec,
            Compression::UNCOMPRESSED
                | Compression::SNAPPY
                | Compression::GZIP(_)
                | Compression::ZSTD(_)
        ) {
            return Err(TableError::general(
                "the file's compression is not supported: write it with snappy, zstd or gzip",
            ));
        }
        readers.push(group.get_column_reader(column.leaf).map_err(TableError::unreadable)?);
    }
    let rows = group.metadata().num_rows() as usize;
    for done in (0..rows).step_by(BATCH_ROWS) {
        let count = BATCH_ROWS.min(rows - done);
        let batch = readers
            .iter_mut()
            .zip(columns)
            .map(|(reader, column)| cells(reader, column.notation, count));
        let batch: Vec<Vec<String>> =
            batch.collect::<Result<_, _>>().map_err(TableError::unreadable)?;
        for row in 0..count {
            for (index, cells) in batch.iter().enumerate() {
                sheet.put(first + done + row, index, &cells[row])?;
            }
        }
    }
    Ok(rows)
}

/// Reads exactly `count` more cells of a column. Nulls become empty cells.
fn cells(
    reader: &mut ColumnReader,
    notation: Notation,
    count: usize,
) -> Result<Vec<String>, ParquetError> {
    match reader {
        ColumnReader::BoolColumnReader(reader) => {
            typed(reader, count, |value| notation.boolean(*value))
        }
        ColumnReader::Int32ColumnReader(reader) => {
            typed(reader, count, |value| notation.integer((*value).into(), 32))
        }
        ColumnReader::Int64ColumnReader(reader) => {
            typed(reader, count, |value| notation.integer((*value).into(), 64))
        }
        // Spark stores timestamps as INT96.
        ColumnReader::Int96ColumnReader(reader) => {
            typed(reader, count, |value| notation::instant(value.to_micros().into(), 6))
        }
        // Floats use the shortest digits that round-trip, as in a CSV: 0.1 rather than
        // 0.10000000149.
        ColumnReader::FloatColumnReader(reader) => {
            typed(reader, count, |value| format!("{value:?}"))
        }
        ColumnReader::DoubleColumnReader(reader) => {
            typed(reader, count, |value| format!("{value:?}"))
        }
        ColumnReader::ByteArrayColumnReader(reader) => {
            typed(reader, count, |value| notation.bytes(value.data()))
        }
        ColumnReader::FixedLenByteArrayColumnReader(reader) => {
            typed(reader, count, |value| notation.bytes(value.data()))
        }
    }
}

fn typed<Stored: DataType>(
    reader: &mut ColumnReaderImpl<Stored>,
    count: usize,
    write: impl Fn(&Stored::T) -> String,
) -> Result<Vec<String>, ParquetError> {
    let (mut levels, mut values) = (Vec::new(), Vec::new());
    let (rows, ..) = reader.read_records(count, Some(&mut levels), None, &mut values)?;
    // Definition level 0 marks a null. A column that is not nullable has no levels.
    levels.resize(rows, 1);
    let mut values = values.iter().map(write);
    let cells: Vec<String> = levels
        .iter()
        .map_while(|level| if *level == 0 { Some(String::new()) } else { values.next() })
        .collect();
    if cells.len() == count {
        Ok(cells)
    } else {
        Err(ParquetError::EOF("a column lacks rows".to_owned()))
    }
}
