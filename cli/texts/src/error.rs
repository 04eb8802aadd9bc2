//! The error type for problems in a data file or a model's config, worded for the user who can fix
//! them.

use matrixai_model::ModelLoadError;
use std::fmt;

/// The maximum length of a quotation from the input in an error message, in characters.
const QUOTED_MAX: usize = 120;

/// A problem in a data file or config. The caller prefixes the message with the file's name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TextError(String);

pub(crate) type Result<T> = std::result::Result<T, TextError>;

impl TextError {
    /// Creates an error with this description.
    pub fn new(description: impl fmt::Display) -> Self {
        Self(description.to_string())
    }

    /// Prefixes the error with its position in the file.
    pub(crate) fn at(self, position: ExamplePosition) -> Self {
        Self(format!("{position}: {self}"))
    }

    /// Prefixes the error with the name of one of several files.
    pub(crate) fn in_file(self, name: &str) -> Self {
        Self(format!("{}: {self}", name.replace(char::is_control, "\u{fffd}")))
    }
}

/// A position in a data file. All numbers count from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum ExamplePosition {
    Line(usize),
    /// A row of a Parquet file or a spreadsheet.
    Row(usize),
    /// An item of a JSON list. The line alone does not identify it, because a whole list may be on
    /// one line.
    Item {
        line: usize,
        number: usize,
    },
    /// A line, a row or an example in one of several files.
    InFile {
        file: usize,
        #[serde(skip)]
        unit: &'static str,
        number: usize,
    },
}

impl ExamplePosition {
    /// Returns the position in a whole file, and in the file with this number, given the one in a part of it.
    pub(crate) fn shifted(self, offset: usize, file: Option<usize>) -> Self {
        let position = match self {
            Self::Line(line) => Self::Line(line + offset),
            Self::Row(row) => Self::Row(row + offset),
            Self::Item { line, number } => Self::Item { line: line + offset, number },
            Self::InFile { .. } => self,
        };
        file.map_or(position, |file| position.in_file(file))
    }

    /// Returns the same position in the file with this number.
    pub(crate) const fn in_file(self, file: usize) -> Self {
        let (unit, number) = match self {
            Self::Line(number) => ("line", number),
            Self::Row(number) => ("row", number),
            Self::Item { number, .. } => ("example", number),
            Self::InFile { unit, number, .. } => (unit, number),
        };
        Self::InFile { file, unit, number }
    }
}

impl fmt::Display for ExamplePosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Line(line) => write!(f, "line {line}"),
            Self::Row(row) => write!(f, "row {row}"),
            Self::Item { line, number } => write!(f, "line {line} (example {number})"),
            Self::InFile { file, unit, number } => write!(f, "{unit} {number} of file {file}"),
        }
    }
}

impl fmt::Display for TextError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for TextError {}

impl From<ModelLoadError> for TextError {
    fn from(error: ModelLoadError) -> Self {
        Self::new(error)
    }
}

/// Truncates text from a file for use in a message, and replaces terminal control characters and
/// bidirectional overrides.
pub(crate) fn quoted(text: &str) -> String {
    let start = text
        .char_indices()
        .nth(QUOTED_MAX)
        .map_or_else(|| text.to_owned(), |(end, _)| format!("{}…", &text[..end]));
    start.replace(
        |c: char| c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}'),
        "\u{fffd}",
    )
}
