//! The error for an unusable table, with its location and the settings that would resolve it.

use crate::{Setting, SettingStyle};
use serde::{Deserialize, Serialize};
use std::fmt;

/// A column that is excluded from the features.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExcludedColumn {
    /// The column's name, which is empty if it has none.
    pub column: String,
    pub why: String,
}

/// The reason why a table cannot be used as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TableError {
    /// The line in the file, counted from 1. Zero means that the error concerns the whole file.
    pub line: u64,
    /// The column's name. It is empty if the error concerns all columns.
    pub column: String,
    pub description: String,
    /// Alternative settings for reading the table, each of which would resolve the error.
    pub remedies: Vec<Setting>,
}

impl TableError {
    /// Builds the error for a binary file that cannot be decoded. A library's message may quote the
    /// file, so it is truncated and stripped of control characters.
    pub fn unreadable(reason: impl fmt::Display) -> Self {
        const CHARS_MAX: usize = 160;
        let reason: String =
            reason.to_string().chars().filter(|c| !c.is_control()).take(CHARS_MAX).collect();
        Self::general(format!(
            "the file cannot be read ({reason}): export the table again, or save it as CSV"
        ))
    }

    pub(crate) fn too_large(limit: fmt::Arguments<'_>) -> Self {
        Self::general(format!("the table has more than {limit}: use a subset of it"))
    }

    pub(crate) fn general(description: impl Into<String>) -> Self {
        Self { description: description.into(), ..Self::default() }
    }

    pub(crate) fn at(line: u64, column: &str, description: impl Into<String>) -> Self {
        Self {
            line,
            column: column.to_owned(),
            description: description.into(),
            remedies: Vec::new(),
        }
    }

    pub(crate) fn with_remedy(mut self, setting: Setting) -> Self {
        self.remedies.push(setting);
        self
    }

    /// The error message, with its remedies written as lines of a job file or as options.
    #[must_use]
    pub fn message(&self, style: SettingStyle) -> String {
        let location = match (self.line, self.column.as_str()) {
            (0, "") => String::new(),
            (0, column) => format!("column {column:?}: "),
            (line, "") => format!("line {line}: "),
            (line, column) => format!("line {line}, column {column:?}: "),
        };
        if self.remedies.is_empty() {
            return format!("{location}{}", self.description);
        }
        let end = if self.description.ends_with('?') { "" } else { "." };
        let advice = match style {
            SettingStyle::JobFile => "Add to [data]:",
            SettingStyle::Options => "Run it again with",
        };
        let settings: Vec<String> =
            self.remedies.iter().map(|setting| setting.render(style)).collect();
        format!("{location}{}{end} {advice} {}", self.description, settings.join("  or  "))
    }
}

impl fmt::Display for TableError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message(SettingStyle::JobFile))
    }
}

impl std::error::Error for TableError {}

/// Joins the first few items and appends the number of remaining ones.
pub(crate) fn join_limited(
    items: impl ExactSizeIterator<Item = String>,
    separator: &str,
) -> String {
    const ITEMS_MAX: usize = 8;
    let more = items.len().saturating_sub(ITEMS_MAX);
    let first = items.take(ITEMS_MAX).collect::<Vec<_>>().join(separator);
    if more == 0 { first } else { format!("{first} and {more} more") }
}

/// Formats a row count, such as `1 row` or `2 rows`.
pub(crate) fn rows(count: usize) -> String {
    format!("{count} {}", if count == 1 { "row" } else { "rows" })
}

/// Quotes text from a file for a message, truncated and with control characters escaped.
pub(crate) fn quoted(text: &str) -> String {
    const CHARS_MAX: usize = 40;
    let mut start: String = text.chars().take(CHARS_MAX).collect();
    if start.len() < text.len() {
        start.push('…');
    }
    format!("{start:?}")
}
