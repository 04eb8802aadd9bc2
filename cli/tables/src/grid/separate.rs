//! What separates the cells of a text, and the cells that come of it.

use super::{Anchor, COLUMNS_MAX, layout::Layout};
use crate::TableFault;
use csv::{ReaderBuilder, StringRecord};
use std::ops::RangeInclusive;

/// How much of a table is looked at to find its separator and header.
const SAMPLE_ROWS: usize = 300;
const SAMPLE_BYTES: usize = 4 << 20;

/// One that a table may have; the first that fits best is taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Separator {
    Sign(u8),
    /// Any number of blanks, as R and many instruments write.
    Blanks,
}

const CANDIDATES: [Separator; 5] =
    [Separator::Sign(b','), Separator::Sign(b';'), Separator::Sign(b'\t'), Separator::Sign(b'|'), Separator::Blanks];

impl Separator {
    pub(super) fn sign(self) -> char {
        match self {
            Self::Sign(sign) => sign.into(),
            Self::Blanks => ' ',
        }
    }
}

/// The separator that makes the label a whole cell and gives most rows the same number of cells.
pub(super) fn find(text: &str, anchor: Anchor<'_>) -> Result<(Separator, Layout), TableFault> {
    // Cut at the end of a line, which is the end of a character, too.
    let end = text.as_bytes().iter().take(SAMPLE_BYTES).rposition(|byte| *byte == b'\n');
    let sample = if text.len() <= SAMPLE_BYTES { text } else { &text[..end.unwrap_or_default()] };
    let mut best: Option<(Separator, Layout)> = None;
    let mut refused: Option<(f64, TableFault)> = None;
    for separator in CANDIDATES {
        let mut rows: Vec<(u32, Vec<String>)> = Vec::new();
        let end = TableFault::default();
        let read = read(sample, separator, |lines, cells| {
            rows.push((*lines.start(), cells.iter().map(|cell| (*cell).to_owned()).collect()));
            if rows.len() < SAMPLE_ROWS { Ok(()) } else { Err(end.clone()) }
        });
        match read {
            Err(fault) if fault != end => return Err(fault),
            _ if rows.iter().any(|(_, cells)| cells.len() > COLUMNS_MAX) => {
                let what = format!("a row has more than {COLUMNS_MAX} cells: as many columns are not taken");
                refused.get_or_insert((0.0, TableFault::whole(what)));
                continue;
            }
            _ => {}
        }
        match Layout::find(&rows, anchor) {
            Ok(layout) if best.as_ref().is_none_or(|(_, best)| layout.fit > best.fit) => {
                best = Some((separator, layout))
            }
            Ok(_) => {}
            Err((fit, fault)) if refused.as_ref().is_none_or(|(best, _)| fit > *best) => refused = Some((fit, fault)),
            Err(_) => {}
        }
    }
    best.ok_or_else(|| refused.map_or_else(|| TableFault::whole("this is no table"), |(_, fault)| fault))
}

/// Hands over the cells of each row with the lines that it spans; empty lines have none.
pub(super) fn read(
    text: &str,
    separator: Separator,
    mut take: impl FnMut(RangeInclusive<u32>, &[&str]) -> Result<(), TableFault>,
) -> Result<(), TableFault> {
    let (text, sign) = match separator {
        Separator::Sign(sign) => (text.into(), sign),
        Separator::Blanks => (std::borrow::Cow::from(single_tabs(text)), b'\t'),
    };
    let mut reader =
        ReaderBuilder::new().delimiter(sign).has_headers(false).flexible(true).from_reader(text.as_bytes());
    let mut record = StringRecord::new();
    loop {
        match reader.read_record(&mut record) {
            Ok(false) => return Ok(()),
            Ok(true) => {}
            Err(error) => return Err(TableFault::whole(format!("this is no table: {error}"))),
        }
        // The reader passes over empty lines before a row, so the row's first line is counted back from its last.
        let within: usize = record.iter().map(|cell| cell.matches('\n').count()).sum();
        let ended = reader.position().line();
        let last =
            if reader.position().byte() as usize == text.len() && !text.ends_with('\n') { ended } else { ended - 1 };
        let line = u32::try_from(last).unwrap_or(u32::MAX).saturating_sub(within as u32).max(1);
        let cells: Vec<&str> = record.iter().map(bare).collect();
        take(line..=line.saturating_add(within as u32), &cells)?;
    }
}

/// A cell without outer spaces, nor quotation marks that stood behind such a space.
fn bare(cell: &str) -> &str {
    let cell = cell.trim();
    let quoted = cell.strip_prefix('"').and_then(|cell| cell.strip_suffix('"')).filter(|cell| !cell.contains('"'));
    quoted.map_or(cell, str::trim)
}

/// A tab for each run of blanks outside of quotation marks, and none at the ends of lines.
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
    fn rows_know_their_lines() {
        let text = "\n\na,b\n\n\"1\n1\", 2\n3,\" 4\"\n\n5, \"6\"";
        let lines: Vec<u32> = rows(text, Separator::Sign(b',')).iter().map(|(line, _)| *line).collect();
        assert_eq!(lines, [3, 5, 7, 9]);
        assert_eq!(rows(text, Separator::Sign(b','))[3].1, ["5", "6"]);
    }

    #[test]
    fn runs_of_blanks_separate() {
        assert_eq!(rows("  a   b \n 1\t \"2 3\"\n", Separator::Blanks)[1].1, ["1", "2 3"]);
    }
}
