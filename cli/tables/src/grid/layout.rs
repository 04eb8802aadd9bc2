//! Detects a table's layout: its header row, any title above it, the column names and the label
//! column.

use super::HeaderHint;
use crate::{
    DateOrder, LabelColumn, Setting, TableError, date,
    error::quoted,
    number::{self, Decimal},
    text::{fold_case, normalise},
};
use std::collections::BTreeMap;

/// The maximum number of column names listed in an error.
const LISTED_MAX: usize = 20;
/// The prefix of generated column names in a file without a header. It is followed by the column
/// number, counted from 1.
const NUMBERED: &str = "column ";
/// The label name that means the last column, unless a column has that name.
const LAST: &str = "last";

pub(super) type Row = (u32, Vec<String>);

/// The layout detected from a table's first rows.
#[derive(Clone, Debug)]
pub(super) struct Layout {
    /// The distinct names of all columns.
    pub(super) names: Vec<String>,
    /// The index of the label column. It defaults to the last named column.
    pub(super) label: usize,
    /// The line of the header. `first_line` is the line of the first data row.
    pub(super) header_line: u32,
    pub(super) first_line: u32,
    /// The number of title rows above the header.
    pub(super) titles: usize,
    /// A score based on the fraction of rows with the expected number of cells. Candidate
    /// separators are compared by this score.
    pub(super) fit: f64,
}

/// An error, with the score of the candidate layout that produced it.
type LayoutError = (f64, TableError);

impl Layout {
    /// Finds the header among a table's first rows, as split by one candidate separator.
    pub(super) fn find(rows: &[Row], hint: HeaderHint<'_>) -> Result<Self, LayoutError> {
        match hint {
            HeaderHint::Names(names) => Self::with_names(rows, names),
            HeaderHint::Label(LabelColumn::Number(number)) => {
                let mut layout = Self::by_shape(rows)?;
                if !(1..=layout.names.len()).contains(number) {
                    let description = format!(
                        "there is no column {number}: the table has {}",
                        layout.names.len()
                    );
                    return Err((layout.fit, TableError::general(description)));
                }
                layout.label = number - 1;
                Ok(layout)
            }
            HeaderHint::Label(LabelColumn::Named(name)) => match Self::with_label(rows, name)? {
                Some(layout) => Ok(layout),
                None if fold_case(name) == LAST => Self::by_shape(rows),
                None => Err(Self::by_shape(rows)?.unknown_label(name)),
            },
        }
    }

    /// Takes the first row that contains the label's name as the header.
    fn with_label(rows: &[Row], name: &str) -> Result<Option<Self>, LayoutError> {
        let name = fold_case(name);
        if name.is_empty() {
            // An empty name for the label column does not refer to an unnamed column.
            return Ok(None);
        }
        let positions = |cells: &[String]| -> Vec<usize> {
            (0..cells.len())
                .filter(|index| {
                    cells[*index].len() <= 4 * name.len() + 8 && fold_case(&cells[*index]) == name
                })
                .collect()
        };
        let header =
            rows.iter().position(|(_, cells)| cells.len() > 1 && !positions(cells).is_empty());
        let Some(header) = header else { return Ok(None) };
        let (line, cells) = &rows[header];
        let mut layout = Self::from(rows, Some(header), header + 1);
        let shift = layout.names.len().saturating_sub(cells.len());
        match positions(cells).as_slice() {
            [position] => layout.label = position + usize::from(shift > 0),
            positions => {
                let description =
                    format!("{} columns are called {}", positions.len(), quoted(&name));
                let error = TableError::at((*line).into(), "", description);
                let error = positions.iter().fold(error, |error, position| {
                    error.with_remedy(Setting::Label(LabelColumn::Number(position + 1)))
                });
                return Err((layout.fit, error));
            }
        }
        Ok(Some(layout))
    }

    /// Takes the first row that contains all of `names` as the header.
    fn with_names(rows: &[Row], names: &[String]) -> Result<Self, LayoutError> {
        if names.iter().all(|name| name.starts_with(NUMBERED)) {
            return Self::by_shape(rows);
        }
        let wanted: Vec<String> = names.iter().map(|name| fold_case(name)).collect();
        let lacks = |cells: &[String]| -> Vec<usize> {
            let present: std::collections::BTreeSet<String> =
                distinct(cells).iter().map(|name| fold_case(name)).collect();
            (0..wanted.len()).filter(|index| !present.contains(&wanted[*index])).collect()
        };
        let mut nearest: Option<(usize, Vec<usize>)> = None;
        for (index, (_, cells)) in
            rows.iter().enumerate().filter(|(_, (_, cells))| !cells.is_empty())
        {
            let missing = lacks(cells);
            if missing.is_empty() {
                return Ok(Self::from(rows, Some(index), index + 1));
            }
            if nearest.as_ref().is_none_or(|(_, least)| missing.len() < least.len()) {
                nearest = Some((index, missing));
            }
        }
        let (_, missing) = nearest.ok_or_else(no_table)?;
        let listed: Vec<String> =
            missing.iter().take(LISTED_MAX).map(|index| quoted(&names[*index])).collect();
        let found = 1.0 - missing.len() as f64 / wanted.len().max(1) as f64;
        Err((
            found,
            TableError::general(format!(
                "the table lacks columns of the model: {}",
                listed.join(", ")
            )),
        ))
    }

    /// Takes the first row of the most common length as the header, if it looks like one.
    fn by_shape(rows: &[Row]) -> Result<Self, LayoutError> {
        let usual = most_common_length(rows).filter(|length| *length > 1).ok_or_else(no_table)?;
        let fits = |index: usize| rows.get(index).is_some_and(|(_, cells)| cells.len() == usual);
        let first = (0..rows.len())
            .find(|index| fits(*index) || (rows[*index].1.len() + 1 == usual && fits(index + 1)));
        let first = first.ok_or_else(no_table)?;
        let header = Some(first).filter(|first| is_header(&rows[*first].1, &rows[first + 1..]));
        Ok(Self::from(rows, header, header.map_or(first, |header| header + 1)))
    }

    fn from(rows: &[Row], header: Option<usize>, first: usize) -> Self {
        let data = rows.get(first..).unwrap_or_default();
        let head = header.map(|header| rows[header].1.as_slice());
        let usual = most_common_length(data).or(head.map(<[String]>::len)).unwrap_or_default();
        let mut names = match head {
            Some(cells) => distinct(cells),
            None => (1..=usual).map(|number| format!("{NUMBERED}{number}")).collect(),
        };
        // The header may end with a separator even if the rows do not, and vice versa.
        while names.len() > usual && names.last().is_some_and(String::is_empty) {
            names.pop();
        }
        let last_is_empty =
            |(_, cells): &Row| cells.len() < usual || cells.last().is_none_or(String::is_empty);
        if names.len() + 1 == usual && !data.iter().all(last_is_empty) {
            // R omits the header of the first column, which holds row numbers or row names.
            names.insert(0, String::new());
        }
        let named = names.iter().rposition(|name| !name.is_empty());
        let fitting = data.iter().filter(|(_, cells)| cells.len() == usual).count();
        // A single column with decimal commas looks like row names and a column. R numbers its rows
        // from 1.
        let is_numbered =
            || data.iter().zip(1..).all(|((_, cells), row)| cells[0].parse() == Ok(row));
        let is_torn_column =
            head.is_some_and(|head| head.len() == 1) && usual == 2 && !is_numbered();
        let together = if names.len() <= usual && !is_torn_column { 1.0 } else { 0.5 };
        // Count the cells that were split wrongly, such as "1;0" when 0,1;0,9 is split at commas.
        let cells = || data.iter().flat_map(|(_, cells)| cells);
        let torn = cells().filter(|cell| has_separated_numbers(cell)).count() as f64
            / cells().count().max(1) as f64;
        Self {
            label: named.unwrap_or_default(),
            header_line: header.map_or(0, |header| rows[header].0),
            first_line: data.first().map_or(u32::MAX, |(line, _)| *line),
            titles: header.unwrap_or(first),
            fit: together * (1.0 - torn) * fitting as f64 / data.len().max(1) as f64,
            names,
        }
    }

    /// Builds the error for a missing label column. It lists the table's column names, most similar
    /// first.
    fn unknown_label(&self, name: &str) -> LayoutError {
        let label = |name: &str| Setting::Label(LabelColumn::Named(name.to_owned()));
        let name = fold_case(name);
        let mut names: Vec<&String> = self.names.iter().filter(|name| !name.is_empty()).collect();
        if names.iter().all(|name| name.starts_with(NUMBERED)) {
            let description = format!(
                "the {} columns have no names, so none is called {}",
                names.len(),
                quoted(&name)
            );
            let error = TableError::general(description)
                .with_remedy(label(LAST))
                .with_remedy(Setting::Label(LabelColumn::Number(1)));
            return (self.fit, error);
        }
        let more = match names.len().saturating_sub(LISTED_MAX) {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        if name.is_empty() {
            let error = TableError::general(format!(
                "which of its {} columns should the model predict?",
                names.len()
            ));
            let error = names
                .iter()
                .take(LISTED_MAX)
                .fold(error, |error, name| error.with_remedy(label(name)));
            return (self.fit, error);
        }
        names.sort_by_cached_key(|other| distance(&name, &fold_case(other)));
        let listed: Vec<String> = names.iter().take(LISTED_MAX).map(|name| quoted(name)).collect();
        let description =
            format!("no column is called {}; there are {}{more}", quoted(&name), listed.join(", "));
        let error = TableError::general(description);
        (self.fit, names.first().map_or(error.clone(), |nearest| error.with_remedy(label(nearest))))
    }
}

fn no_table() -> LayoutError {
    (
        0.0,
        TableError::general(
            "this is not a table: its rows have no cells separated by commas, semicolons, tabs, \
             vertical bars or spaces",
        ),
    )
}

/// Whether a cell consists of several numbers with a separator between them.
fn has_separated_numbers(cell: &str) -> bool {
    let is_number = |part: &str| number::parse(part.trim(), Decimal::Point).is_some();
    [';', '\t', '|'].iter().any(|sign| cell.contains(*sign) && cell.split(*sign).all(is_number))
}

/// Returns the most common row length, preferring the longer one in a tie.
fn most_common_length(rows: &[Row]) -> Option<usize> {
    let mut counts: BTreeMap<usize, usize> = BTreeMap::new();
    rows.iter().filter(|(_, cells)| cells.iter().any(|cell| !cell.is_empty())).for_each(
        |(_, cells)| {
            *counts.entry(cells.len()).or_default() += 1;
        },
    );
    counts.into_iter().max_by_key(|(length, count)| (*count, *length)).map(|(length, _)| length)
}

/// Whether a row looks like a header: it has no numbers or dates, and it differs from the rows
/// below.
fn is_header(cells: &[String], below: &[Row]) -> bool {
    let is_value = |cell: &str| {
        let number = [Decimal::Point, Decimal::Comma]
            .iter()
            .any(|decimal| number::parse(cell, *decimal).is_some());
        number
            || [DateOrder::DayFirst, DateOrder::MonthFirst]
                .iter()
                .any(|order| date::parse(cell, *order).is_some())
    };
    if cells.iter().any(|cell| is_value(cell)) || below.is_empty() {
        return false;
    }
    let has_values =
        below.iter().take(10).any(|(_, cells)| cells.iter().any(|cell| is_value(cell)));
    let repeated = |index: usize| {
        below.iter().any(|(_, row)| row.get(index).is_some_and(|cell| *cell == cells[index]))
    };
    has_values || !(0..cells.len()).any(repeated)
}

/// Makes names distinct by numbering duplicates, so the second "size" becomes "size 2".
fn distinct(names: &[String]) -> Vec<String> {
    let mut taken: BTreeMap<String, usize> = BTreeMap::new();
    let mut all = Vec::with_capacity(names.len());
    for name in names {
        let name = normalise(name).into_owned();
        let mut own = name.clone();
        while !own.is_empty() && taken.contains_key(&fold_case(&own)) {
            let number = taken.entry(fold_case(&name)).or_insert(1);
            *number += 1;
            own = format!("{name} {number}");
        }
        if !own.is_empty() {
            taken.insert(fold_case(&own), 1);
        }
        all.push(own);
    }
    all
}

/// Returns the Levenshtein distance between the first 40 characters of two names.
fn distance(one: &str, other: &str) -> usize {
    const CHARS_MAX: usize = 40;
    let other: Vec<char> = other.chars().take(CHARS_MAX).collect();
    let mut row: Vec<usize> = (0..=other.len()).collect();
    for (i, a) in one.chars().take(CHARS_MAX).enumerate() {
        let mut diagonal = std::mem::replace(&mut row[0], i + 1);
        for (j, b) in other.iter().enumerate() {
            let changed = diagonal + usize::from(a != *b);
            diagonal = row[j + 1];
            row[j + 1] = changed.min(diagonal + 1).min(row[j] + 1);
        }
    }
    row.last().copied().unwrap_or_default()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_names_are_numbered() {
        let names = ["Size", "size", "", "size 2", "", "SIZE"].map(str::to_owned);
        assert_eq!(distinct(&names), ["Size", "size 2", "", "size 2 2", "", "SIZE 3"]);
    }

    #[test]
    fn the_nearest_names_come_first() {
        assert_eq!(
            [distance("quality", "qualty"), distance("", "abc"), distance("a", "a")],
            [1, 3, 0]
        );
    }
}
