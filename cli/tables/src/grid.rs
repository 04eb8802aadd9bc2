//! Splits a table's text into named columns and rows of uninterpreted cells.

mod layout;
mod separator;

use crate::{LabelColumn, TableError, TableText, error::join_limited, safe_cell, text::fold_case};
use layout::Layout;
use std::{borrow::Cow, ops::RangeInclusive};

/// The maximum number of columns in a table.
pub const COLUMNS_MAX: usize = 10_000;
/// The maximum number of cells in a table, which equals the number of values in the largest
/// dataset.
pub const CELLS_MAX: usize = 1 << 26;

/// The information used to recognise the header row.
#[derive(Clone, Copy, Debug)]
enum HeaderHint<'a> {
    Label(&'a LabelColumn),
    /// The column names that a model was trained on.
    Names(&'a [String]),
}

/// A table's cells as written, with surrounding white space trimmed.
#[derive(Clone, Debug, Default)]
pub struct Grid {
    names: Vec<String>,
    /// The index of the label column, if the table was read with a label.
    pub(crate) label: usize,
    text: String,
    /// The end offset of each cell in `text`, in row-major order.
    ends: Vec<u32>,
    /// The line of the file on which each row of the table begins.
    lines: Vec<u32>,
    /// The detected cell separator.
    pub(crate) separator: char,
    /// Notes for the user about the parts of the file that were skipped.
    pub(crate) notes: Vec<String>,
}

impl Grid {
    /// Reads a table with the given label column.
    ///
    /// # Errors
    /// Fails if the table is too large, has no such column, or has a row with the wrong number of
    /// cells.
    pub fn labelled(table: &TableText, label: &LabelColumn) -> Result<Self, TableError> {
        if let LabelColumn::Named(name) = label
            && let Some(left) =
                table.left_out.iter().find(|left| fold_case(&left.column) == fold_case(name))
        {
            return Err(TableError::at(
                0,
                &left.column,
                format!("{}: choose another label", left.why),
            ));
        }
        Self::open(table, HeaderHint::Label(label))
    }

    /// Reads a table that contains at least the named columns. No row is dropped, even if all its
    /// cells are empty.
    ///
    /// # Errors
    /// Fails if the table is too large, lacks one of the columns, or has a row with the wrong
    /// number of cells.
    pub fn with_columns(table: &TableText, names: &[String]) -> Result<Self, TableError> {
        Self::open(table, HeaderHint::Names(names))
    }

    fn open(table: &TableText, hint: HeaderHint<'_>) -> Result<Self, TableError> {
        // Use the first sheet that has the required columns.
        let mut first_error = TableError::general("the workbook has no sheet");
        for (number, sheet) in table.sheets.iter().enumerate() {
            match Self::of_text(sheet, hint, table.is_workbook) {
                Ok(mut grid) => {
                    if table.sheets.iter().filter(|sheet| !sheet.trim().is_empty()).count() > 1 {
                        let (number, all) = (number + 1, table.sheets.len());
                        grid.notes.push(format!(
                            "Only sheet {number} of the workbook's {all} sheets is read."
                        ));
                    }
                    return Ok(grid);
                }
                Err(error) if number == 0 => first_error = error,
                Err(_) => {}
            }
        }
        Err(first_error)
    }

    fn of_text(text: &str, hint: HeaderHint<'_>, is_workbook: bool) -> Result<Self, TableError> {
        if text.trim().is_empty() {
            return Err(TableError::general("the table is empty"));
        }
        let (separator, layout) = separator::find(text, hint)?;
        let empty_rows = match hint {
            HeaderHint::Label(_) => EmptyRows::Dropped,
            HeaderHint::Names(_) if is_workbook || layout.names.len() == 1 => {
                EmptyRows::KeptWithBlankLines
            }
            HeaderHint::Names(_) => EmptyRows::Kept,
        };
        let mut builder = GridBuilder::new(layout, separator.character(), empty_rows);
        separator::read(text, separator, |lines, cells| builder.add_record(lines, cells))?;
        builder.finish()
    }

    /// Returns the column names, which are distinct except that unnamed columns have an empty name.
    #[must_use]
    pub fn names(&self) -> &[String] {
        &self.names
    }

    #[must_use]
    pub fn rows(&self) -> usize {
        self.lines.len()
    }

    #[must_use]
    pub fn columns(&self) -> usize {
        self.names.len()
    }

    /// Returns the cell at a row and column, both counted from 0.
    #[must_use]
    pub fn cell(&self, row: usize, column: usize) -> &str {
        let index = row * self.columns() + column;
        let from = if index == 0 { 0 } else { self.ends[index - 1] as usize };
        &self.text[from..self.ends[index] as usize]
    }

    /// Iterates over the cells of a column.
    pub(crate) fn column(&self, column: usize) -> impl Iterator<Item = &str> {
        (0..self.rows()).map(move |row| self.cell(row, column))
    }

    /// Returns the line of the file on which a row begins.
    pub(crate) fn line(&self, row: usize) -> u64 {
        u64::from(self.lines[row])
    }

    /// Returns the index of the column with this name, ignoring case.
    #[must_use]
    pub fn find(&self, name: &str) -> Option<usize> {
        let name = fold_case(name);
        self.names.iter().position(|other| fold_case(other) == name)
    }

    /// Returns the table as CSV with additional columns at the end, and the number of cells that
    /// [`safe_cell`] changed. `cells_of` supplies the additional cells of a row.
    #[must_use]
    pub fn csv_with(
        &self,
        names: &[String],
        cells_of: impl Fn(usize) -> Vec<String>,
    ) -> (String, usize) {
        let (mut csv, mut escaped) = (csv::Writer::from_writer(Vec::new()), 0);
        let mut write = |cells: &mut dyn Iterator<Item = &str>| {
            let cells: Vec<Cow<'_, str>> = cells.map(safe_cell).collect();
            escaped += cells.iter().filter(|cell| matches!(cell, Cow::Owned(_))).count();
            // Writing to memory cannot fail.
            csv.write_record(cells.iter().map(|cell| cell.as_bytes())).unwrap_or_default();
        };
        write(&mut self.names.iter().chain(names).map(String::as_str));
        for row in 0..self.rows() {
            let more = cells_of(row);
            write(
                &mut (0..self.columns())
                    .map(|column| self.cell(row, column))
                    .chain(more.iter().map(String::as_str)),
            );
        }
        (String::from_utf8(csv.into_inner().unwrap_or_default()).unwrap_or_default(), escaped)
    }

    /// Removes the last row.
    pub(crate) fn drop_last(&mut self) {
        let cells = self.ends.len() - self.columns();
        self.ends.truncate(cells);
        self.text.truncate(self.ends.last().map_or(0, |end| *end as usize));
        self.lines.pop();
    }
}

/// The treatment of table rows whose cells are all empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EmptyRows {
    /// Empty rows are dropped, because they are useless for training.
    Dropped,
    /// Empty rows are kept, so that the predictions line up with the rows. A blank line is not a
    /// row, as in pandas.
    Kept,
    /// Blank lines also count as empty rows, which is how a workbook or a single-column table
    /// writes them.
    KeptWithBlankLines,
}

/// Builds a [`Grid`] row by row.
struct GridBuilder {
    grid: Grid,
    layout: Layout,
    empty_rows: EmptyRows,
    /// The line and cell count of a row that is too short or too long. Only a table's last row may
    /// be short.
    ragged_row: Option<(u32, usize)>,
    /// The number of the file's line on which the previous row or the header ended.
    previous_line: Option<u32>,
    /// The numbers of the blank lines that were skipped between rows.
    blank_lines: Vec<u32>,
}

impl GridBuilder {
    fn new(mut layout: Layout, separator: char, empty_rows: EmptyRows) -> Self {
        let names = std::mem::take(&mut layout.names);
        let grid = Grid { names, label: layout.label, separator, ..Grid::default() };
        Self {
            grid,
            layout,
            empty_rows,
            ragged_row: None,
            previous_line: None,
            blank_lines: Vec::new(),
        }
    }

    /// Adds the next record of the file, unless it precedes the first data row.
    fn add_record(&mut self, lines: RangeInclusive<u32>, cells: &[&str]) -> Result<(), TableError> {
        let (line, columns) = (*lines.start(), self.grid.names.len());
        if line < self.layout.first_line {
            self.previous_line = Some(*lines.end());
            return Ok(());
        }
        let is_empty = cells.iter().all(|cell| cell.is_empty());
        let is_blank_line = is_empty && cells.len() == 1 && columns > 1;
        if is_blank_line || (is_empty && self.empty_rows == EmptyRows::Dropped) {
            return Ok(());
        }
        if let Some((line, cells)) = self.ragged_row {
            return Err(self.ragged_row_error(line, cells));
        }
        let blank_lines =
            self.previous_line.replace(*lines.end()).map_or(line, |last| last.saturating_add(1))
                ..line;
        match self.empty_rows {
            EmptyRows::Dropped => {}
            EmptyRows::Kept => self.blank_lines.extend(blank_lines),
            EmptyRows::KeptWithBlankLines => {
                blank_lines.into_iter().try_for_each(|line| self.push(line, &[]))?
            }
        }
        // Trailing empty cells are ignored, because spreadsheets write them.
        let used = cells.iter().rposition(|cell| !cell.is_empty()).map_or(0, |last| last + 1);
        if !is_empty && (cells.len() < columns || used > columns) {
            self.ragged_row = Some((line, cells.len()));
            if self.empty_rows == EmptyRows::Dropped {
                return Ok(());
            }
        }
        self.push(line, cells)
    }

    /// Appends a row, padding it with empty cells.
    fn push(&mut self, line: u32, cells: &[&str]) -> Result<(), TableError> {
        let columns = self.grid.names.len();
        if self.grid.ends.len() + columns > CELLS_MAX {
            let description =
                format!("the table has more than {CELLS_MAX} cells: use a subset of its rows");
            return Err(TableError::general(description));
        }
        for column in 0..columns {
            self.grid.text.push_str(cells.get(column).unwrap_or(&""));
            self.grid.ends.push(self.grid.text.len() as u32);
        }
        self.grid.lines.push(line);
        Ok(())
    }

    fn ragged_row_error(&self, line: u32, cells: usize) -> TableError {
        let columns = self.grid.names.len();
        let description = format!(
            "this row has {cells} cells, but the table has {columns} columns (is a quotation mark \
             missing?)"
        );
        TableError::at(line.into(), "", description)
    }

    fn finish(mut self) -> Result<Grid, TableError> {
        let columns = self.grid.names.len();
        if let Some((line, cells)) = self.ragged_row {
            if cells > columns || self.grid.rows() == 0 {
                return Err(self.ragged_row_error(line, cells));
            }
            self.grid.notes.push(match self.empty_rows {
                EmptyRows::Dropped => {
                    format!(
                        "The last row (line {line}) is left out: it ends after {cells} of \
                         {columns} cells."
                    )
                }
                _ => format!(
                    "The last row (line {line}) ends after {cells} of {columns} cells. The others \
                     are read as missing."
                ),
            });
        }
        if self.layout.titles > 0 {
            let first = if self.layout.header_line == 0 {
                self.layout.first_line
            } else {
                self.layout.header_line
            };
            self.grid.notes.push(format!("The text above line {first} is treated as a title."));
        }
        if !self.blank_lines.is_empty() {
            let lines = join_limited(self.blank_lines.iter().map(u32::to_string), ", ");
            self.grid
                .notes
                .push(format!("Blank lines are not rows and get no prediction: line {lines}."));
        }
        if self.grid.rows() == 0 {
            return Err(TableError::general("the table has a header and no rows"));
        }
        Ok(self.grid)
    }
}
