//! Writes the cells of a binary table format as CSV of bounded size.

use crate::{TableError, text::TEXT_BYTES_MAX};
use std::iter::repeat_n;

/// A CSV writer that puts each row on the line of its row number.
#[derive(Debug, Default)]
pub(crate) struct Sheet {
    text: String,
    /// The row of the last cell written. Rows and columns are counted from 0.
    row: usize,
    column: usize,
    /// The highest column index that any row of the sheet has used so far.
    column_last: usize,
}

impl Sheet {
    /// Writes a cell, which must come after all earlier ones. Empty cells may be skipped.
    pub(crate) fn put(&mut self, row: usize, column: usize, value: &str) -> Result<(), TableError> {
        if (row, column) < (self.row, self.column) {
            return Err(TableError::unreadable("its cells are out of order"));
        }
        if (self.text.len() + value.len()) as u64 > TEXT_BYTES_MAX {
            return Err(TableError::too_large(format_args!(
                "{} MiB of text",
                TEXT_BYTES_MAX >> 20
            )));
        }
        if row > self.row {
            self.end_rows(row - self.row);
        }
        self.text.extend(repeat_n(',', column - self.column));
        (self.column, self.column_last) = (column, self.column_last.max(column));
        // Without quotation marks, a null in a table of one column would be an empty line.
        if value.contains([',', '"', '\n', '\r']) || (value.is_empty() && column == 0) {
            // Line breaks are replaced, because they would split a row over two lines.
            self.text.extend(["\"", &value.replace(['\n', '\r'], " ").replace('"', "\"\""), "\""]);
        } else {
            self.text.push_str(value);
        }
        Ok(())
    }

    pub(crate) fn finish(mut self) -> String {
        self.end_rows(1);
        self.text
    }

    /// Ends the current row and advances by `rows` rows. A short row is padded, because the parser
    /// would otherwise reject it.
    fn end_rows(&mut self, rows: usize) {
        self.text.extend(repeat_n(',', self.column_last - self.column).chain(repeat_n('\n', rows)));
        (self.row, self.column) = (self.row + rows, 0);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::{Grid, TableText};

    fn rows(cells: &[(usize, usize, &str)], is_workbook: bool) -> usize {
        let mut sheet = Sheet::default();
        cells.iter().for_each(|(row, column, value)| sheet.put(*row, *column, value).unwrap());
        let table = TableText { sheets: vec![sheet.finish()], is_workbook, ..TableText::default() };
        Grid::with_columns(&table, &["a".to_owned()]).unwrap().rows()
    }

    #[test]
    fn rows_without_values_are_rows_for_a_prediction() {
        assert_eq!(
            rows(&[(0, 0, "a"), (1, 0, ""), (2, 0, "1"), (3, 0, "")], false),
            3,
            "nulls of Parquet"
        );
        assert_eq!(
            rows(&[(0, 0, "a"), (0, 1, "b"), (1, 0, "1"), (4, 1, "2")], true),
            4,
            "gaps of a workbook"
        );
    }
}
