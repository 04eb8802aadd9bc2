//! Notes on the two guesses that can change the classes or categories of a column: a word is read
//! as a missing value, or several spellings are read as one value. Each note names the setting that
//! undoes the guess.

use crate::{
    Grid, Setting, SettingStyle,
    error::{join_limited, quoted, rows},
    values::CellParser,
};
use std::collections::{BTreeMap, BTreeSet};

/// Returns the notes for one column. `value_of` gives the class or category of a row, or `None` if
/// it is missing.
pub(super) fn notes(
    grid: &Grid,
    column: usize,
    parser: &CellParser,
    style: SettingStyle,
    value_of: impl Fn(usize) -> Option<u32>,
) -> Vec<String> {
    let (mut words, mut rows_with_words) = (BTreeSet::new(), 0);
    let mut spellings: BTreeMap<u32, BTreeSet<&str>> = BTreeMap::new();
    for (row, cell) in grid.column(column).enumerate() {
        match value_of(row) {
            Some(value) => _ = spellings.entry(value).or_default().insert(cell),
            None if cell.is_empty() || parser.is_declared_missing(cell) => {}
            None => {
                words.insert(cell);
                rows_with_words += 1;
            }
        }
    }
    let name = &grid.names()[column];
    let (setting, name) = (Setting::Verbatim(name.clone()).render(style), quoted(name));
    let mut notes = Vec::new();
    if !words.is_empty() {
        let (words, rows) =
            (join_limited(words.into_iter().map(quoted), ", "), rows(rows_with_words));
        notes.push(format!(
            "{name}: {words} is read as a missing value in {rows}. To keep it as a value, add \
             {setting}"
        ));
    }
    let merged = spellings.into_values().filter(|group| group.len() > 1);
    let merged: BTreeSet<String> =
        merged.map(|group| join_limited(group.into_iter().map(quoted), " = ")).collect();
    if !merged.is_empty() {
        let merged = join_limited(merged.into_iter(), ", ");
        notes.push(format!(
            "{name}: different spellings are merged ({merged}). To keep them apart, add {setting}"
        ));
    }
    notes
}
