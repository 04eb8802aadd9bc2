//! Where a table begins: its header, what stands above it, the names of its columns, and which of them is the label.

use super::Anchor;
use crate::{
    DateOrder, LabelPlace, Setting, TableFault, date,
    fault::shown,
    number::{self, Decimal},
    text::{folded, tidy},
};
use std::collections::BTreeMap;

/// Names that a refusal lists.
const LISTED_MAX: usize = 20;
/// What columns are called in a file without names, with their numbers from 1.
const NUMBERED: &str = "column ";
/// What means the last column, where none is called so.
const LAST: &str = "last";

pub(super) type Row = (u32, Vec<String>);

/// What the first rows say.
#[derive(Clone, Debug)]
pub(super) struct Layout {
    /// Names of all columns, each another one.
    pub(super) names: Vec<String>,
    /// The label's column; the last one where none was asked for.
    pub(super) label: usize,
    /// Line of the header, and of the first row that has values.
    pub(super) header_line: u32,
    pub(super) first_line: u32,
    /// Rows above the header.
    pub(super) titles: usize,
    /// Part of the rows that have as many cells as there are columns: by this separators are compared.
    pub(super) fit: f64,
}

/// A refusal, and how well the rows fit together that it is about.
type Misfit = (f64, TableFault);

impl Layout {
    /// Finds the header in the first rows of a table that were separated in one way.
    pub(super) fn find(rows: &[Row], anchor: Anchor<'_>) -> Result<Self, Misfit> {
        match anchor {
            Anchor::Names(names) => Self::with_names(rows, names),
            Anchor::Label(LabelPlace::Number(number)) => {
                let mut layout = Self::by_shape(rows)?;
                if !(1..=layout.names.len()).contains(number) {
                    let what = format!("there is no column {number}: the table has {}", layout.names.len());
                    return Err((layout.fit, TableFault::whole(what)));
                }
                layout.label = number - 1;
                Ok(layout)
            }
            Anchor::Label(LabelPlace::Named(name)) => match Self::with_label(rows, name)? {
                Some(layout) => Ok(layout),
                None if folded(name) == LAST => Self::by_shape(rows),
                None => Err(Self::by_shape(rows)?.without(name)),
            },
        }
    }

    /// The header is the first row with the label among its cells.
    fn with_label(rows: &[Row], name: &str) -> Result<Option<Self>, Misfit> {
        let name = folded(name);
        if name.is_empty() {
            // A column without a name is not meant by that.
            return Ok(None);
        }
        let places = |cells: &[String]| -> Vec<usize> {
            (0..cells.len())
                .filter(|at| cells[*at].len() <= 4 * name.len() + 8 && folded(&cells[*at]) == name)
                .collect()
        };
        let header = rows.iter().position(|(_, cells)| cells.len() > 1 && !places(cells).is_empty());
        let Some(header) = header else { return Ok(None) };
        let (line, cells) = &rows[header];
        let mut layout = Self::from(rows, Some(header), header + 1);
        let shift = layout.names.len().saturating_sub(cells.len());
        match places(cells).as_slice() {
            [place] => layout.label = place + usize::from(shift > 0),
            places => {
                let what = format!("{} columns are called {}", places.len(), shown(&name));
                let fault = TableFault::at((*line).into(), "", what);
                let fault = places
                    .iter()
                    .fold(fault, |fault, place| fault.or_add(Setting::Label(LabelPlace::Number(place + 1))));
                return Err((layout.fit, fault));
            }
        }
        Ok(Some(layout))
    }

    /// The header is the first row that has all these names.
    fn with_names(rows: &[Row], names: &[String]) -> Result<Self, Misfit> {
        if names.iter().all(|name| name.starts_with(NUMBERED)) {
            return Self::by_shape(rows);
        }
        let wanted: Vec<String> = names.iter().map(|name| folded(name)).collect();
        let lacks = |cells: &[String]| -> Vec<usize> {
            let there: std::collections::BTreeSet<String> = distinct(cells).iter().map(|name| folded(name)).collect();
            (0..wanted.len()).filter(|at| !there.contains(&wanted[*at])).collect()
        };
        let mut nearest: Option<(usize, Vec<usize>)> = None;
        for (at, (_, cells)) in rows.iter().enumerate().filter(|(_, (_, cells))| !cells.is_empty()) {
            let missing = lacks(cells);
            if missing.is_empty() {
                return Ok(Self::from(rows, Some(at), at + 1));
            }
            if nearest.as_ref().is_none_or(|(_, least)| missing.len() < least.len()) {
                nearest = Some((at, missing));
            }
        }
        let (_, missing) = nearest.ok_or_else(no_table)?;
        let listed: Vec<String> = missing.iter().take(LISTED_MAX).map(|at| shown(&names[*at])).collect();
        let found = 1.0 - missing.len() as f64 / wanted.len().max(1) as f64;
        Err((found, TableFault::whole(format!("the table lacks columns of the model: {}", listed.join(", ")))))
    }

    /// The header is the first row as long as most, if it looks like one.
    fn by_shape(rows: &[Row]) -> Result<Self, Misfit> {
        let usual = usual_length(rows).filter(|length| *length > 1).ok_or_else(no_table)?;
        let fits = |at: usize| rows.get(at).is_some_and(|(_, cells)| cells.len() == usual);
        let first = (0..rows.len()).find(|at| fits(*at) || (rows[*at].1.len() + 1 == usual && fits(at + 1)));
        let first = first.ok_or_else(no_table)?;
        let header = Some(first).filter(|first| is_header(&rows[*first].1, &rows[first + 1..]));
        Ok(Self::from(rows, header, header.map_or(first, |header| header + 1)))
    }

    fn from(rows: &[Row], header: Option<usize>, first: usize) -> Self {
        let data = rows.get(first..).unwrap_or_default();
        let head = header.map(|header| rows[header].1.as_slice());
        let usual = usual_length(data).or(head.map(<[String]>::len)).unwrap_or_default();
        let mut names = match head {
            Some(cells) => distinct(cells),
            None => (1..=usual).map(|number| format!("{NUMBERED}{number}")).collect(),
        };
        // Names and rows may end with a separator, and not both.
        while names.len() > usual && names.last().is_some_and(String::is_empty) {
            names.pop();
        }
        let last_is_empty = |(_, cells): &Row| cells.len() < usual || cells.last().is_none_or(String::is_empty);
        if names.len() + 1 == usual && !data.iter().all(last_is_empty) {
            // R gives no name to the first column, which counts or names the rows.
            names.insert(0, String::new());
        }
        let named = names.iter().rposition(|name| !name.is_empty());
        let fitting = data.iter().filter(|(_, cells)| cells.len() == usual).count();
        // A single column with decimal commas looks like row names and a column. R numbers its rows from 1.
        let is_numbered = || data.iter().zip(1..).all(|((_, cells), row)| cells[0].parse() == Ok(row));
        let is_torn_column = head.is_some_and(|head| head.len() == 1) && usual == 2 && !is_numbered();
        let together = if names.len() <= usual && !is_torn_column { 1.0 } else { 0.5 };
        // As in 0,1;0,9 if a comma separated it.
        let cells = || data.iter().flat_map(|(_, cells)| cells);
        let torn = cells().filter(|cell| has_numbers_apart(cell)).count() as f64 / cells().count().max(1) as f64;
        Self {
            label: named.unwrap_or_default(),
            header_line: header.map_or(0, |header| rows[header].0),
            first_line: data.first().map_or(u32::MAX, |(line, _)| *line),
            titles: header.unwrap_or(first),
            fit: together * (1.0 - torn) * fitting as f64 / data.len().max(1) as f64,
            names,
        }
    }

    /// The refusal of a table that has no column of that name, with the names that it has, the nearest first.
    fn without(&self, name: &str) -> Misfit {
        let label = |name: &str| Setting::Label(LabelPlace::Named(name.to_owned()));
        let name = folded(name);
        let mut names: Vec<&String> = self.names.iter().filter(|name| !name.is_empty()).collect();
        if names.iter().all(|name| name.starts_with(NUMBERED)) {
            let what = format!("the {} columns have no names, so none is called {}", names.len(), shown(&name));
            let fault = TableFault::whole(what).or_add(label(LAST)).or_add(Setting::Label(LabelPlace::Number(1)));
            return (self.fit, fault);
        }
        let more = match names.len().saturating_sub(LISTED_MAX) {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        if name.is_empty() {
            let fault = TableFault::whole(format!("which of its {} columns is to be learnt?", names.len()));
            let fault = names.iter().take(LISTED_MAX).fold(fault, |fault, name| fault.or_add(label(name)));
            return (self.fit, fault);
        }
        names.sort_by_cached_key(|other| distance(&name, &folded(other)));
        let listed: Vec<String> = names.iter().take(LISTED_MAX).map(|name| shown(name)).collect();
        let what = format!("no column is called {}; there are {}{more}", shown(&name), listed.join(", "));
        let fault = TableFault::whole(what);
        (self.fit, names.first().map_or(fault.clone(), |nearest| fault.or_add(label(nearest))))
    }
}

fn no_table() -> Misfit {
    (
        0.0,
        TableFault::whole(
            "this is no table: its rows have no cells that a comma, a semicolon, a tab, a bar or blanks separate",
        ),
    )
}

/// Whether a cell is several numbers with a separator between them.
fn has_numbers_apart(cell: &str) -> bool {
    let is_number = |part: &str| number::read(part.trim(), Decimal::Point).is_some();
    [';', '\t', '|'].iter().any(|sign| cell.contains(*sign) && cell.split(*sign).all(is_number))
}

/// The length that most rows have; of equals the longest.
fn usual_length(rows: &[Row]) -> Option<usize> {
    let mut counts: BTreeMap<usize, usize> = BTreeMap::new();
    rows.iter().filter(|(_, cells)| cells.iter().any(|cell| !cell.is_empty())).for_each(|(_, cells)| {
        *counts.entry(cells.len()).or_default() += 1;
    });
    counts.into_iter().max_by_key(|(length, count)| (*count, *length)).map(|(length, _)| length)
}

/// Whether a row names the columns of those below: it has words alone, and they differ from what is below.
fn is_header(cells: &[String], below: &[Row]) -> bool {
    let is_value = |cell: &str| {
        let number = [Decimal::Point, Decimal::Comma].iter().any(|decimal| number::read(cell, *decimal).is_some());
        number || [DateOrder::DayFirst, DateOrder::MonthFirst].iter().any(|order| date::read(cell, *order).is_some())
    };
    if cells.iter().any(|cell| is_value(cell)) || below.is_empty() {
        return false;
    }
    let has_values = below.iter().take(10).any(|(_, cells)| cells.iter().any(|cell| is_value(cell)));
    let repeated = |at: usize| below.iter().any(|(_, row)| row.get(at).is_some_and(|cell| *cell == cells[at]));
    has_values || !(0..cells.len()).any(repeated)
}

/// Names that differ from each other: the second "size" is called "size 2".
fn distinct(names: &[String]) -> Vec<String> {
    let mut taken: BTreeMap<String, usize> = BTreeMap::new();
    let mut all = Vec::with_capacity(names.len());
    for name in names {
        let name = tidy(name).into_owned();
        let mut own = name.clone();
        while !own.is_empty() && taken.contains_key(&folded(&own)) {
            let number = taken.entry(folded(&name)).or_insert(1);
            *number += 1;
            own = format!("{name} {number}");
        }
        if !own.is_empty() {
            taken.insert(folded(&own), 1);
        }
        all.push(own);
    }
    all
}

/// Characters to change, insert or remove until one name is the other (Levenshtein), of their first ones.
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
    fn names_are_told_apart() {
        let names = ["Size", "size", "", "size 2", "", "SIZE"].map(str::to_owned);
        assert_eq!(distinct(&names), ["Size", "size 2", "", "size 2 2", "", "SIZE 3"]);
    }

    #[test]
    fn the_nearest_names_come_first() {
        assert_eq!([distance("quality", "qualty"), distance("", "abc"), distance("a", "a")], [1, 3, 0]);
    }
}
