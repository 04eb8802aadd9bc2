//! What is wrong with a text or a model's settings, in words for who can mend it.

use std::fmt;

/// Longest quotation in a message, characters.
const QUOTED_MAX: usize = 120;

/// The caller puts the file's name in front.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TextFault(String);

pub(crate) type Result<T> = std::result::Result<T, TextFault>;

impl TextFault {
    pub(crate) fn new(what: impl fmt::Display) -> Self {
        Self(what.to_string())
    }

    /// The same fault with its place in front.
    pub(crate) fn at(self, place: ExamplePosition) -> Self {
        Self(format!("{place}: {self}"))
    }
}

/// A position in a data file. All numbers count from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExamplePosition {
    Line(usize),
    /// A row of a Parquet file or a spreadsheet.
    Row(usize),
    /// An item of a JSON list. The line alone does not identify it, because a whole list may be on one line.
    Item {
        line: usize,
        number: usize,
    },
}

impl fmt::Display for ExamplePosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Line(line) => write!(f, "line {line}"),
            Self::Row(row) => write!(f, "row {row}"),
            Self::Item { line, number } => write!(f, "line {line} (example {number})"),
        }
    }
}

impl fmt::Display for TextFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for TextFault {}

/// The beginning of something that a file says, without characters that control a terminal or the direction of text.
pub(crate) fn quoted(text: &str) -> String {
    let start =
        text.char_indices().nth(QUOTED_MAX).map_or_else(|| text.to_owned(), |(end, _)| format!("{}…", &text[..end]));
    start
        .replace(|c: char| c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}'), "\u{fffd}")
}
