//! Finds the header among the first rows of a table, below any title or metadata.

use crate::{fields::normalise_key, formats};

/// The number of non-blank rows at the start of a table in which the header is searched.
pub(crate) const SAMPLE_ROWS: usize = 64;
/// The maximum length of a column's name below a title, in characters.
const NAME_CHARS_MAX: usize = 64;
/// The maximum number of title rows above a single column. Such rows have the shape of its data.
const SINGLE_COLUMN_TITLES_MAX: usize = 3;

/// A row of a table that has at least one non-blank cell.
#[derive(Debug)]
pub(crate) struct TableRow {
    /// The number of the line or the sheet's row on which the row begins, from 1.
    pub(crate) number: usize,
    pub(crate) cells: Vec<String>,
    /// Whether a blank row precedes this one.
    pub(crate) follows_gap: bool,
}

/// A row that names a column of prompts or texts.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NamedHeader {
    pub(crate) index: usize,
    /// The number of known names in the row. A name that the user has chosen counts twice.
    pub(crate) known: usize,
    /// The rank among the candidates of all separators, of which the highest is the header.
    pub(crate) score: usize,
}

impl TableRow {
    fn filled(&self) -> impl Iterator<Item = &str> {
        self.cells.iter().map(|cell| cell.trim()).filter(|cell| !cell.is_empty())
    }

    /// Whether a space follows each separator, as it follows the commas of a sentence.
    pub(crate) fn is_spaced(&self) -> bool {
        self.cells.iter().skip(1).all(|cell| cell.starts_with(' '))
    }
}

/// Returns the row that names the `column`, or without one, a column that the readers know. A row
/// of data can contain such a word too, so any row but the first must also look like a header.
pub(crate) fn by_names(rows: &[TableRow], column: Option<&str>) -> Option<NamedHeader> {
    let candidate = |(index, row): (usize, &TableRow)| {
        let keys: Vec<String> = row.filled().map(normalise_key).collect();
        let has_prompts = match column {
            Some(column) => row.filled().any(|cell| is_same_name(cell, column)),
            None => keys.iter().any(|key| formats::is_example_key(key)),
        };
        let is_known = |key: &&String| {
            formats::is_known_key(key) || column.is_some_and(|column| is_same_name(key, column))
        };
        let known = keys.iter().filter(is_known).count() + usize::from(column.is_some());
        let stands_apart = row.follows_gap
            || rows[..index].iter().all(|above| above.filled().count() < keys.len())
            || keys.len() == 1 && index <= SINGLE_COLUMN_TITLES_MAX;
        let is_below_title = index + 1 < rows.len()
            && row.filled().all(is_name)
            && (known > 1 || stands_apart || keys.iter().any(|key| key == "prompt"));
        let bonus = if index == 0 { known >= keys.len() } else { row.follows_gap };
        let header = NamedHeader { index, known, score: 2 * known + usize::from(bonus) };
        (has_prompts && (index == 0 || is_below_title)).then_some(header)
    };
    // The rows are reversed, because the last of several equal maxima is returned.
    rows.iter().enumerate().rev().filter_map(candidate).max_by_key(|header| header.score)
}

/// Returns the header of a table with unknown names, if most rows have the same number of cells and
/// that number exceeds one.
pub(crate) fn by_shape(rows: &[TableRow]) -> Option<usize> {
    let is_usual = |row: &TableRow| {
        let alike = rows.iter().filter(|other| other.cells.len() == row.cells.len());
        row.cells.len() > 1 && 2 * alike.count() > rows.len()
    };
    let index = (rows.iter().position(|row| is_usual(row) && row.filled().count() > 1))
        .or_else(|| rows.iter().position(is_usual))?;
    let row = &rows[index];
    let is_sentence =
        row.is_spaced() && row.filled().last().is_some_and(|end| end.ends_with(['.', '?', '!']));
    (!is_sentence).then_some(index)
}

/// Returns the header of a single column, or `None` if its first row is a value like the others.
pub(crate) fn of_single_column(rows: &[TableRow]) -> Option<usize> {
    let cells: Vec<&str> = rows.iter().filter_map(|row| row.filled().next()).collect();
    let (first, others) = cells.split_first()?;
    let key = normalise_key(first);
    // A capitalised word may be a greeting, and a prompt that is asked in vain costs less than one
    // that is lost.
    let is_identifier = first.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        && (first.starts_with(|c: char| c.is_ascii_lowercase()) || first.contains('_'))
        && others.iter().any(|cell| cell.contains(char::is_whitespace));
    let is_known =
        formats::is_known_key(&key) || key.strip_suffix('s').is_some_and(formats::is_prompt_key);
    let ids = cells.iter().take(SINGLE_COLUMN_TITLES_MAX + 1).position(|of| is_id_name(of));
    ids.or((is_name(first) && (is_known || is_identifier)).then_some(0))
}

/// Whether a column has the name that the user gave, ignoring case and separators.
pub(crate) fn is_same_name(name: &str, wanted: &str) -> bool {
    let key = normalise_key(wanted);
    name == wanted || !key.is_empty() && normalise_key(name) == key
}

/// Whether a column with this name holds identifiers or row numbers.
pub(crate) fn is_id_name(name: &str) -> bool {
    const NAMES: &[&str] = &["id", "ids", "uid", "uuid", "index", "idx", "nr"];
    let words: Vec<&str> = name.trim().split([' ', '_', '-']).collect();
    let is_id = |word: &&str| NAMES.contains(&word.to_lowercase().as_str());
    formats::ID_KEYS.contains(&normalise_key(name).as_str())
        || words.len() <= 2 && words.last().is_some_and(is_id)
}

fn is_name(cell: &str) -> bool {
    cell.chars().count() <= NAME_CHARS_MAX
        && !cell.ends_with(['.', '!'])
        && cell.parse::<f64>().is_err()
}
