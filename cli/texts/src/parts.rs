//! Cuts a large text file into parts that consist of whole examples, so that they can be read separately.

use crate::{
    content::DataContent,
    error::{Result, TextError},
    rows, surrogates,
};
use serde::de::IgnoredAny;

/// The format of a file that can be read in parts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PartFormat {
    Text,
    JsonLines,
    /// A delimited table, whose header is repeated before each later part.
    Table {
        header: String,
        separator: u8,
    },
}

impl PartFormat {
    /// Recognises the format from the first lines of a file. It is `None` for a JSON document, and for a
    /// table whose first row is not its header.
    #[must_use]
    pub fn detect(start: &str, extension: &str) -> Option<Self> {
        match DataContent::detect(start.to_owned(), extension, None).ok()? {
            DataContent::Json(text) => {
                let mut lines = text.lines().filter(|line| !line.trim().is_empty()).take(2);
                lines
                    .all(|line| serde_json::from_str::<IgnoredAny>(line).is_ok())
                    .then_some(Self::JsonLines)
            }
            DataContent::Table(text) => Some(Self::Table {
                separator: rows::leading_header(&text)?,
                header: format!("{}\n", text.lines().next()?),
            }),
            DataContent::Text(_) => Some(Self::Text),
            DataContent::Rows(_) | DataContent::Files(_) => None,
        }
    }

    /// Returns the length of the whole examples at the start of some lines, after which the file continues.
    /// The length is 0 if the first example may be incomplete.
    #[must_use]
    pub fn cut(&self, lines: &str) -> usize {
        match self {
            Self::JsonLines => lines.len(),
            Self::Text => ["\n\n", "\n\r\n"]
                .iter()
                .filter_map(|gap| Some(lines.rfind(gap)? + gap.len()))
                .max()
                .unwrap_or(lines.len()),
            Self::Table { separator, .. } => {
                let mut builder = csv::ReaderBuilder::new();
                let reader = builder
                    .delimiter(*separator)
                    .has_headers(false)
                    .flexible(true)
                    .from_reader(lines.as_bytes());
                let last = reader.into_byte_records().map_while(std::result::Result::ok).last();
                last.and_then(|row| Some(row.position()?.byte() as usize)).map_or(0, |start| {
                    // The reader ends a row between the two characters of CR LF.
                    start + usize::from(start > 0 && lines[start - 1..].starts_with("\r\n"))
                })
            }
        }
    }

    /// Returns the content of a part that follows `lines_before` lines of its file, and the number that
    /// turns its line numbers into those of the file.
    #[must_use]
    pub fn content(&self, text: &str, lines_before: usize) -> (DataContent, usize) {
        let unix = || text.replace("\r\n", "\n");
        match self {
            Self::Text => (DataContent::Text(text.to_owned()), lines_before),
            Self::JsonLines => {
                (DataContent::Json(surrogates::replace_lone(text).into_owned()), lines_before)
            }
            Self::Table { .. } if lines_before == 0 => (DataContent::Table(unix()), 0),
            Self::Table { header, .. } => {
                (DataContent::Table(header.clone() + &unix()), lines_before - 1)
            }
        }
    }
}

/// Applies `read` to a part of a file whose lines or rows are numbered from `offset` + 1.
///
/// # Errors
/// Returns the error of `read`, with the position in the whole file.
pub fn read_part<T>(
    mut content: DataContent,
    offset: usize,
    mut read: impl FnMut(&DataContent) -> Result<T>,
) -> Result<T> {
    read(&content).map_err(|error: TextError| {
        // Positions are part of the messages, so the failure is repeated behind as many empty lines.
        match &mut content {
            DataContent::Text(text) | DataContent::Json(text) | DataContent::Table(text) => text,
            DataContent::Rows(rows) => &mut rows.lines,
            DataContent::Files(_) => return error,
        }
        .insert_str(0, &"\n".repeat(offset));
        read(&content).err().unwrap_or(error)
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::{datafile::DataFile, layout::DataLayout};

    #[test]
    fn a_cut_at_any_line_gives_the_examples_and_positions_of_the_whole_file() {
        let table = "prompt,completion\n".to_owned() + &"\"a\nb, \"\"c\"\"\",d\ne,f\n\n".repeat(4);
        for (text, extension) in [
            ("{\"text\": \"a\"}\n\n{\"text\": \"b\"}\r\n".repeat(4), "jsonl"),
            (table.replace('\n', "\r\n"), "csv"),
            (table, "csv"),
        ] {
            let read = |content: &DataContent, offset: usize| -> Vec<String> {
                let records = DataFile::of_part(content, &DataLayout::default()).unwrap().records;
                records
                    .iter()
                    .map(|of| format!("{} {:?}", of.position.shifted(offset, None), of.passage))
                    .collect()
            };
            let whole = read(&DataContent::detect(text.clone(), extension, None).unwrap(), 0);
            let format = PartFormat::detect(&text, extension).unwrap();
            for (end, _) in text.match_indices('\n') {
                let (first, rest) = text.split_at(format.cut(&text[..=end]));
                let (content, offset) = format.content(rest, first.lines().count());
                let before = if first.is_empty() {
                    Vec::new()
                } else {
                    read(&format.content(first, 0).0, 0)
                };
                assert_eq!([before, read(&content, offset)].concat(), whole, "{first:?}");
            }
        }
    }

    #[test]
    fn paragraphs_stay_whole_and_documents_are_not_cut() {
        assert_eq!(PartFormat::Text.cut("a\nb\n\nc\n"), 5);
        assert_eq!(PartFormat::Text.cut("a\nb\n"), 4);
        assert_eq!(PartFormat::detect("[\n{\"text\": \"a\"},\n", "json"), None);
    }

    #[test]
    fn an_error_names_the_line_of_the_file() {
        let (content, offset) =
            PartFormat::JsonLines.content("{\"text\": \"a\"}\n{\"text\": \n", 1000);
        let error = read_part(content, offset, |of| DataFile::of_part(of, &DataLayout::default()))
            .unwrap_err();
        assert!(error.to_string().starts_with("line 1002: "), "{error}");
    }
}
