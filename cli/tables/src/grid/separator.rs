//! Detects a table's cell separator and splits its text into cells.

use super::{COLUMNS_MAX, HeaderHint, layout::Layout};
use crate::TableError;
use csv::{ReaderBuilder, StringRecord};
use std::ops::RangeInclusive;

/// The size of the sample from which the separator and the header are detected.
const SAMPLE_ROWS: usize = 300;
const SAMPLE_BYTES: usize = 4 << 20;

/// A candidate cell separator. The first candidate with the best score is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Separator {
    Character(u8),
    /// Any run of spaces or tabs, as written by R and many instruments.
    Whitespace,
}

const CANDIDATES: [Separator; 5] = [
    Separator::Character(b','),
    Separator::Character(b';'),
    Separator::Character(b'\t'),
    Separator::Character(b'|'),
    Separator::Whitespace,
];

impl Separator {
    pub(super) fn character(self) -> char {
        match self {
            Self::Character(sign) => sign.into(),
            Self::Whitespace => ' ',
        }
    }
}

/// Finds the separator under which the label is a whole cell and the most rows have the same number
/// of cells.
pub(super) fn find(text: &str, hint: HeaderHint<'_>) -> Result<(Separator, Layout), TableError> {
    // Cut the sample at a line end, which is also a character boundary.
    let end = text.as_bytes().iter().take(SAMPLE_BYTES).rposition(|byte| *byte == b'\n');
    let sample = if text.len() <= SAMPLE_BYTES { text } else { &text[..end.unwrap_or_default()] };
    let mut best: Option<(Separator, Layout)> = None;
    let mut best_error: Option<(f64, TableError)> = None;
    for separator in CANDIDATES {
        let mut rows: Vec<(u32, Vec<String>)> = Vec::new();
        let end = TableError::default();
        let read = read(sample, separator, |lines, cells| {
            rows.push((*lines.start(), cells.iter().map(|cell| (*cell).to_owned()).collect()));
            if rows.len() < SAMPLE_ROWS { Ok(()) } else { Err(end.clone()) }
        });
        match read {
            Err(error) if error != end => return Err(error),
            _ if rows.iter().any(|(_, cells)| cells.len() > COLUMNS_MAX) => {
                let description = format!(
                    "a row has more than {COLUMNS_MAX} cells, which is the maximum number of \
                     columns"
                );
                best_error.get_or_insert((0.0, TableError::general(description)));
                continue;
            }
            _ => {}
        }
        match Layout::find(&rows, hint) {
            Ok(layout) if best.as_ref().is_none_or(|(_, best)| layout.fit > best.fit) => {
                best = Some((separator, layout))
            }
            Ok(_) => {}
            Err((fit, error)) if best_error.as_ref().is_none_or(|(best, _)| fit > *best) => {
                best_error = Some((fit, error))
            }
            Err(_) => {}
        }
    }
    best.ok_or_else(|| {
        best_error.map_or_else(|| TableError::general("this is not a table"), |(_, error)| error)
    })
}

/// Calls `on_row` with the line range and cells of each row. Empty lines are skipped.
pub(super) fn read(
    text: &str,
    separator: Separator,
    mut on_row: impl FnMut(RangeInclusive<u32>, &[&str]) -> Result<(), TableError>,
) -> Result<(), TableError> {
    let (text, sign) = match separator {
        Separator::Character(sign) => (text.into(), sign),
        Separator::Whitespace => (std::borrow::Cow::from(single_tabs(text)), b'\t'),
    };
    let mut reader = ReaderBuilder::new()
        .delimiter(sign)
        .has_headers(false)
        .flexible(true)
        .from_reader(text.as_bytes());
    let mut record = StringRecord::new();
    loop {
        match reader.read_record(&mut record) {
            Ok(false) => return Ok(()),
            Ok(true) => {}
            Err(error) => return Err(TableError::general(format!("this is not a table: {error}"))),
        }
        // The reader skips empty lines before a row, so the row's first line is counted back from
        // its last.
        let within: usize = record.iter().map(|cell| cell.matches('\n').count()).sum();
        let ended = reader.position().line();
        let last = if reader.position().byte() as usize == text.len() && !text.ends_with('\n') {
            ended
        } else {
            ended - 1
        };
        let line = u32::try_from(last).unwrap_or(u32::MAX).saturating_sub(within as u32).max(1);
        let cells: Vec<&str> = record.iter().map(trim_cell).collect();
        on_row(line..=line.saturating_add(within as u32), &cells)?;
    }
}

/// Trims a cell and removes the quotation marks that the CSV reader kept because white space
/// preceded them.
fn trim_cell(cell: &str) -> &str {
    let cell = cell.trim();
    let quoted = cell
        .strip_prefix('"')
        .and_then(|cell| cell.strip_suffix('"'))
        .filter(|cell| !cell.contains('"'));
    quoted.map_or(cell, str::trim)
}

/// Replaces each run of blanks outside quotation marks with one tab, and drops blanks at the start
/// and end of lines.
fn single_tabs(text: &str) -> String {
    let mut single = String::with_capacity(text.len());
    let (mut quoted, mut pending) = (false, false);
    for c in text.chars() {
        match c {
            ' ' | '\t' if !quoted => pending = true,
            '\n' if !quoted => {
                pending = false;
                single.push(c);
            }
            _ => {
                if pending && !single.is_empty() && !single.ends_with('\n') {
                    single.push('\t');
                }
                pending = false;
                quoted ^= c == '"';
                single.push(c);
            }
        }
    }
    single
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn rows(text: &str, separator: Separator) -> Vec<(u32, Vec<String>)> {
        let mut rows = Vec::new();
        read(text, separator, |lines, cells| {
            rows.push((*lines.start(), cells.iter().map(|cell| (*cell).to_owned()).collect()));
            Ok(())
        })
        .unwrap();
        rows
    }

    #[test]
    fn rows_report_their_line_numbers() {
        let text = "\n\na,b\n\n\"1\n1\", 2\n3,\" 4\"\n\n5, \"6\"";
        let lines: Vec<u32> =
            rows(text, Separator::Character(b',')).iter().map(|(line, _)| *line).collect();
        assert_eq!(lines, [3, 5, 7, 9]);
        assert_eq!(rows(text, Separator::Character(b','))[3].1, ["5", "6"]);
    }

    #[test]
    fn runs_of_blanks_separate() {
        assert_eq!(rows("  a   b \n 1\t \"2 3\"\n", Separator::Whitespace)[1].1, ["1", "2 3"]);
    }
}
