//! Test fixtures: published tables, and ways to write them.

use flate2::read::GzDecoder;
use std::io::Read as _;

/// A table of named columns, whose label column is called `target`.
#[derive(Clone, Debug)]
pub(crate) struct Table {
    pub(crate) names: Vec<String>,
    pub(crate) rows: Vec<Vec<String>>,
}

/// Returns the iris, wine and breast cancer tables as pandas writes them.
pub(crate) fn tables() -> [(&'static str, Table); 3] {
    let read = |bytes: &[u8]| {
        let mut text = String::new();
        GzDecoder::new(bytes).read_to_string(&mut text).unwrap();
        let mut lines = text.lines().map(|line| line.split(',').map(str::to_owned).collect());
        Table { names: lines.next().unwrap(), rows: lines.collect() }
    };
    [
        ("iris", read(include_bytes!("../data/iris.csv.gz"))),
        ("wine", read(include_bytes!("../data/wine.csv.gz"))),
        ("cancer", read(include_bytes!("../data/cancer.csv.gz"))),
    ]
}

impl Table {
    pub(crate) fn csv(&self, separator: &str, end: &str) -> String {
        let line = |cells: &Vec<String>| cells.join(separator) + end;
        std::iter::once(&self.names).chain(&self.rows).map(line).collect()
    }

    fn map(
        &self,
        name: impl Fn(&str) -> String,
        cell: impl Fn(usize, usize, &str) -> String,
    ) -> Self {
        let cells = |(at, row): (usize, &Vec<String>)| {
            row.iter().enumerate().map(|(column, text)| cell(at, column, text)).collect()
        };
        Self {
            names: self.names.iter().map(|text| name(text)).collect(),
            rows: self.rows.iter().enumerate().map(cells).collect(),
        }
    }

    /// Moves the label from the last column to the column `to`.
    pub(crate) fn moved(&self, to: usize) -> Self {
        let mut table = self.clone();
        for row in std::iter::once(&mut table.names).chain(&mut table.rows) {
            let label = row.pop().unwrap();
            row.insert(to, label);
        }
        table
    }

    pub(crate) fn quoted(&self) -> Self {
        self.map(|name| format!("\"{name}\""), |_, _, cell| format!("\"{cell}\""))
    }

    /// Prepares the table for white space separators, by quoting cells that contain spaces and
    /// writing `NA` for empty cells.
    pub(crate) fn fit_for_blanks(&self) -> Self {
        let cell = |cell: &str| match cell {
            "" => "NA".to_owned(),
            cell if cell.contains(' ') => format!("\"{cell}\""),
            cell => cell.to_owned(),
        };
        self.map(|name| format!("\"{name}\""), |_, _, text| cell(text))
    }

    /// Replaces the numeric class labels of a test table with words.
    pub(crate) fn with_text_labels(&self) -> Self {
        let last = self.names.len() - 1;
        self.map(str::to_owned, |_, column, cell| {
            if column == last {
                format!("kind {}", cell.replace('0', "none"))
            } else {
                cell.to_owned()
            }
        })
    }

    /// Returns the test table with some of its values missing.
    pub(crate) fn with_gaps(&self) -> Self {
        let last = self.names.len() - 1;
        self.map(str::to_owned, |row, column, cell| {
            if column < last && (row * 7 + column * 3) % 23 == 0 {
                String::new()
            } else {
                cell.to_owned()
            }
        })
    }
}
