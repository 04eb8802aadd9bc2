//! What is wrong with a table, where, and the line of a job file that settles it.

use crate::{Setting, SettingStyle};
use serde::{Deserialize, Serialize};
use std::fmt;

/// A column that is not learnt from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeftOut {
    /// Empty where it has no name.
    pub column: String,
    pub why: String,
}

/// A table that cannot be used as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TableFault {
    /// Line of the file, from 1; 0 means the whole.
    pub line: u64,
    /// Name of the column; empty means all.
    pub column: String,
    pub what: String,
    /// Settings of which each resolves the fault in its own way.
    pub settled_by: Vec<Setting>,
}

impl TableFault {
    /// A binary file that cannot be decoded. A library's reason may quote the file, so it is cut and cleaned.
    pub fn unreadable(why: impl fmt::Display) -> Self {
        const CHARS_MAX: usize = 160;
        let why: String = why.to_string().chars().filter(|c| !c.is_control()).take(CHARS_MAX).collect();
        Self::whole(format!("the file cannot be read ({why}): export the table again, or save it as CSV"))
    }

    pub(crate) fn too_large(limit: fmt::Arguments<'_>) -> Self {
        Self::whole(format!("the table has more than {limit}: take a part of it"))
    }

    pub(crate) fn whole(what: impl Into<String>) -> Self {
        Self { what: what.into(), ..Self::default() }
    }

    pub(crate) fn at(line: u64, column: &str, what: impl Into<String>) -> Self {
        Self { line, column: column.to_owned(), what: what.into(), settled_by: Vec::new() }
    }

    pub(crate) fn or_add(mut self, setting: Setting) -> Self {
        self.settled_by.push(setting);
        self
    }

    /// The error message, with its remedies written as lines of a job file or as options.
    #[must_use]
    pub fn message(&self, style: SettingStyle) -> String {
        let place = match (self.line, self.column.as_str()) {
            (0, "") => String::new(),
            (0, column) => format!("column {column:?}: "),
            (line, "") => format!("line {line}: "),
            (line, column) => format!("line {line}, column {column:?}: "),
        };
        if self.settled_by.is_empty() {
            return format!("{place}{}", self.what);
        }
        let end = if self.what.ends_with('?') { "" } else { "." };
        let advice = match style {
            SettingStyle::JobFile => "Add to [data]:",
            SettingStyle::Options => "Run it again with",
        };
        let settings: Vec<String> = self.settled_by.iter().map(|setting| setting.written(style)).collect();
        format!("{place}{}{end} {advice} {}", self.what, settings.join("  or  "))
    }
}

impl fmt::Display for TableFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message(SettingStyle::JobFile))
    }
}

impl std::error::Error for TableFault {}

/// The first few items, and the number of the others.
pub(crate) fn listed(items: impl ExactSizeIterator<Item = String>, separator: &str) -> String {
    const ITEMS_MAX: usize = 8;
    let more = items.len().saturating_sub(ITEMS_MAX);
    let first = items.take(ITEMS_MAX).collect::<Vec<_>>().join(separator);
    if more == 0 { first } else { format!("{first} and {more} more") }
}

/// `1 row`, `2 rows`.
pub(crate) fn rows(count: usize) -> String {
    format!("{count} {}", if count == 1 { "row" } else { "rows" })
}

/// Text of a file in a message: short, and with every control character spelt out.
pub(crate) fn shown(text: &str) -> String {
    const CHARS_MAX: usize = 40;
    let mut start: String = text.chars().take(CHARS_MAX).collect();
    if start.len() < text.len() {
        start.push('…');
    }
    format!("{start:?}")
}
