//! Rows and columns: the cells of a table under their names, before anybody asks what they mean.

mod layout;
mod separate;

use crate::{LabelPlace, TableFault, TableText, fault::listed, safe_cell, text::folded};
use layout::Layout;
use std::{borrow::Cow, ops::RangeInclusive};

/// Most columns of a table.
pub const COLUMNS_MAX: usize = 10_000;
/// Most cells of a table: as many as the largest data set has numbers.
pub const CELLS_MAX: usize = 1 << 26;

/// What a header is known by.
#[derive(Clone, Copy, Debug)]
enum Anchor<'a> {
    Label(&'a LabelPlace),
    /// Names that a model was trained on.
    Names(&'a [String]),
}

/// A table's cells, as they were written but for spaces around them.
#[derive(Clone, Debug, Default)]
pub struct Grid {
    names: Vec<String>,
    /// The label's column, of tables that were read for it.
    pub(crate) label: usize,
    text: String,
    /// Where each cell ends in `text`, row after row.
    ends: Vec<u32>,
    /// The line on which each row begins.
    lines: Vec<u32>,
    /// What separated the cells.
    pub(crate) separator: char,
    /// What was passed over, for people.
    pub(crate) notes: Vec<String>,
}

impl Grid {
    /// Reads a table of which the label's place is known.
    ///
    /// # Errors
    /// It is too large, has no such label, or a row has another number of cells.
    pub fn labelled(table: &TableText, label: &LabelPlace) -> Result<Self, TableFault> {
        if let LabelPlace::Named(name) = label
            && let Some(left) = table.left_out.iter().find(|left| folded(&left.column) == folded(name))
        {
            return Err(TableFault::at(0, &left.column, format!("{}: choose another label", left.why)));
        }
        Self::open(table, Anchor::Label(label))
    }

    /// Reads a table that has these columns among others. No row is dropped, not even one whose cells are all empty.
    ///
    /// # Errors
    /// It is too large, lacks one of them, or a row has another number of cells.
    pub fn with_columns(table: &TableText, names: &[String]) -> Result<Self, TableFault> {
        Self::open(table, Anchor::Names(names))
    }

    fn open(table: &TableText, anchor: Anchor<'_>) -> Result<Self, TableFault> {
        // The first sheet that has what is looked for.
        let mut refused = TableFault::whole("the workbook has no sheet");
        for (number, sheet) in table.sheets.iter().enumerate() {
            match Self::of_text(sheet, anchor, table.is_workbook) {
                Ok(mut grid) => {
                    if table.sheets.iter().filter(|sheet| !sheet.trim().is_empty()).count() > 1 {
                        let (number, all) = (number + 1, table.sheets.len());
                        grid.notes.push(format!("Only sheet {number} of the workbook's {all} sheets is read."));
                    }
                    return Ok(grid);
                }
                Err(fault) if number == 0 => refused = fault,
                Err(_) => {}
            }
        }
        Err(refused)
    }

    fn of_text(text: &str, anchor: Anchor<'_>, is_workbook: bool) -> Result<Self, TableFault> {
        if text.trim().is_empty() {
            return Err(TableFault::whole("the table is empty"));
        }
        let (separator, layout) = separate::find(text, anchor)?;
        let empty_rows = match anchor {
            Anchor::Label(_) => EmptyRows::Dropped,
            Anchor::Names(_) if is_workbook || layout.names.len() == 1 => EmptyRows::KeptWithBlankLines,
            Anchor::Names(_) => EmptyRows::Kept,
        };
        let mut filling = Filling::new(layout, separator.sign(), empty_rows);
        separate::read(text, separator, |lines, cells| filling.take(lines, cells))?;
        filling.finish()
    }

    /// Column names, each another one; empty where the table gives none.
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

    /// A cell by its row and column, both from 0.
    #[must_use]
    pub fn cell(&self, row: usize, column: usize) -> &str {
        let at = row * self.columns() + column;
        let from = if at == 0 { 0 } else { self.ends[at - 1] as usize };
        &self.text[from..self.ends[at] as usize]
    }

    /// All cells of a column from the first row on.
    pub(crate) fn column(&self, column: usize) -> impl Iterator<Item = &str> {
        (0..self.rows()).map(move |row| self.cell(row, column))
    }

    /// The line of the file on which a row begins.
    pub(crate) fn line(&self, row: usize) -> u64 {
        u64::from(self.lines[row])
    }

    /// The column of a name.
    #[must_use]
    pub fn find(&self, name: &str) -> Option<usize> {
        let name = folded(name);
        self.names.iter().position(|other| folded(other) == name)
    }

    /// The table as CSV with more columns at its end, and the number of cells that [`safe_cell`] changed.
    /// `cells_of` gives the additional cells of a row.
    #[must_use]
    pub fn csv_with(&self, names: &[String], cells_of: impl Fn(usize) -> Vec<String>) -> (String, usize) {
        let (mut csv, mut escaped) = (csv::Writer::from_writer(Vec::new()), 0);
        let mut write = |cells: &mut dyn Iterator<Item = &str>| {
            let cells: Vec<Cow<'_, str>> = cells.map(safe_cell).collect();
            escaped += cells.iter().filter(|cell| matches!(cell, Cow::Owned(_))).count();
            // Memory takes whatever is written.
            csv.write_record(cells.iter().map(|cell| cell.as_bytes())).unwrap_or_default();
        };
        write(&mut self.names.iter().chain(names).map(String::as_str));
        for row in 0..self.rows() {
            let more = cells_of(row);
            write(&mut (0..self.columns()).map(|column| self.cell(row, column)).chain(more.iter().map(String::as_str)));
        }
        (String::from_utf8(csv.into_inner().unwrap_or_default()).unwrap_or_default(), escaped)
    }

    /// Leaves the last row out.
    pub(crate) fn drop_last(&mut self) {
        let cells = self.ends.len() - self.columns();
        self.ends.truncate(cells);
        self.text.truncate(self.ends.last().map_or(0, |end| *end as usize));
        self.lines.pop();
    }
}

/// The treatment of rows whose cells are all empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EmptyRows {
    /// A training can learn nothing from them.
    Dropped,
    /// Each gets a prediction, so that the predictions line up with the rows. A blank line is no row, as in pandas.
    Kept,
    /// The same where a blank line is the usual way to write such a row: in a workbook, or in a table of one column.
    KeptWithBlankLines,
}

/// A table whose rows come one after the other.
struct Filling {
    grid: Grid,
    layout: Layout,
    empty_rows: EmptyRows,
    /// A row that is too short or too long, by its line and cells: only the last one of a table may be short.
    odd: Option<(u32, usize)>,
    /// The last line of the previous row or of the header.
    previous_line: Option<u32>,
    /// Blank lines between rows that were skipped.
    blank_lines: Vec<u32>,
}

impl Filling {
    fn new(mut layout: Layout, separator: char, empty_rows: EmptyRows) -> Self {
        let names = std::mem::take(&mut layout.names);
        let grid = Grid { names, label: layout.label, separator, ..Grid::default() };
        Self { grid, layout, empty_rows, odd: None, previous_line: None, blank_lines: Vec::new() }
    }

    /// Takes the next record of the file, unless it stands above the first row.
    fn take(&mut self, lines: RangeInclusive<u32>, cells: &[&str]) -> Result<(), TableFault> {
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
        if let Some((line, cells)) = self.odd {
            return Err(self.refuse(line, cells));
        }
        let blank_lines = self.previous_line.replace(*lines.end()).map_or(line, |last| last.saturating_add(1))..line;
        match self.empty_rows {
            EmptyRows::Dropped => {}
            EmptyRows::Kept => self.blank_lines.extend(blank_lines),
            EmptyRows::KeptWithBlankLines => blank_lines.into_iter().try_for_each(|line| self.push(line, &[]))?,
        }
        // Spreadsheets write empty cells after the last one.
        let used = cells.iter().rposition(|cell| !cell.is_empty()).map_or(0, |last| last + 1);
        if !is_empty && (cells.len() < columns || used > columns) {
            self.odd = Some((line, cells.len()));
            if self.empty_rows == EmptyRows::Dropped {
                return Ok(());
            }
        }
        self.push(line, cells)
    }

    /// Appends a row, and fills it up with empty cells.
    fn push(&mut self, line: u32, cells: &[&str]) -> Result<(), TableFault> {
        let columns = self.grid.names.len();
        if self.grid.ends.len() + columns > CELLS_MAX {
            let what = format!("the table has more than {CELLS_MAX} cells: take a part of its rows");
            return Err(TableFault::whole(what));
        }
        for column in 0..columns {
            self.grid.text.push_str(cells.get(column).unwrap_or(&""));
            self.grid.ends.push(self.grid.text.len() as u32);
        }
        self.grid.lines.push(line);
        Ok(())
    }

    fn refuse(&self, line: u32, cells: usize) -> TableFault {
        let columns = self.grid.names.len();
        let what =
            format!("this row has {cells} cells, and the table {columns} columns (is a quotation mark missing?)");
        TableFault::at(line.into(), "", what)
    }

    fn finish(mut self) -> Result<Grid, TableFault> {
        let columns = self.grid.names.len();
        if let Some((line, cells)) = self.odd {
            if cells > columns || self.grid.rows() == 0 {
                return Err(self.refuse(line, cells));
            }
            self.grid.notes.push(match self.empty_rows {
                EmptyRows::Dropped => {
                    format!("The last row (line {line}) is left out: it ends after {cells} of {columns} cells.")
                }
                _ => format!(
                    "The last row (line {line}) ends after {cells} of {columns} cells. The others are read as missing."
                ),
            });
        }
        if self.layout.titles > 0 {
            let first = if self.layout.header_line == 0 { self.layout.first_line } else { self.layout.header_line };
            self.grid.notes.push(format!("What stands above line {first} is taken for a title."));
        }
        if !self.blank_lines.is_empty() {
            let lines = listed(self.blank_lines.iter().map(u32::to_string), ", ");
            self.grid.notes.push(format!("Blank lines are not rows and get no prediction: line {lines}."));
        }
        if self.grid.rows() == 0 {
            return Err(TableFault::whole("the table has a header and no rows"));
        }
        Ok(self.grid)
    }
}
